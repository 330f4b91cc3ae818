//! User identities.

use std::collections::BTreeMap;

use corten_kinds::Requester;
use serde_json::{Value, json};

pub(crate) const AUTHENTICATED: &str = "system:authenticated";
const SERVICE_ACCOUNTS_GROUP: &str = "system:serviceaccounts";
pub(crate) const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";
/// Key in the `extra` of an impersonated session's user that names the real user, for the audit log.
pub(crate) const IMPERSONATOR_KEY: &str = "corten.dev/impersonator";

/// An authenticated user.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
pub struct Identity {
    /// User name, such as `kubernetes-admin`.
    pub name: String,
    /// Distinguishes users with the same name; may be empty.
    pub uid: String,
    /// Groups, such as `system:masters`.
    pub groups: Vec<String>,
    /// Extra attributes from the authenticator.
    pub extra: BTreeMap<String, Vec<String>>,
}

impl Identity {
    /// A user in `system:authenticated` and these groups.
    #[must_use]
    pub fn new(name: impl Into<String>, groups: &[&str]) -> Self {
        let groups = groups.iter().chain(&[AUTHENTICATED]).map(|&group| group.to_owned()).collect();
        Self { name: name.into(), groups, ..Self::default() }
    }

    /// The unauthenticated user.
    #[must_use]
    pub fn anonymous() -> Self {
        let groups = vec!["system:unauthenticated".to_owned()];
        Self { name: "system:anonymous".to_owned(), groups, ..Self::default() }
    }

    /// The cluster administrator.
    #[must_use]
    pub fn admin() -> Self {
        Self::new("kubernetes-admin", &["system:masters"])
    }

    /// The controller manager.
    #[must_use]
    pub fn controller_manager() -> Self {
        Self::new("system:kube-controller-manager", &[])
    }

    /// The scheduler.
    #[must_use]
    pub fn scheduler() -> Self {
        Self::new("system:kube-scheduler", &[])
    }

    /// kube-proxy, which the default policy allows to read Services, EndpointSlices and Nodes.
    #[must_use]
    pub fn proxy() -> Self {
        Self::new("system:kube-proxy", &[])
    }

    /// The kubelet of a node.
    #[must_use]
    pub fn node(name: &str) -> Self {
        Self::new(format!("system:node:{name}"), &["system:nodes"])
    }

    /// A service account.
    #[must_use]
    pub fn service_account(namespace: &str, name: &str) -> Self {
        let [all, namespace_group] = account_groups(namespace);
        Self::new(account_name(namespace, name), &[&all, &namespace_group])
    }

    /// Returns the user info for kinds that record the requesting user.
    pub(crate) fn requester(&self) -> Requester<'_> {
        Requester { name: &self.name, uid: &self.uid, groups: &self.groups, extra: &self.extra }
    }

    /// Whether the user is in the group.
    #[must_use]
    pub fn is_in(&self, group: &str) -> bool {
        self.groups.iter().any(|existing| existing == group)
    }

    /// Returns the first value of an extra attribute.
    pub(crate) fn first_extra(&self, key: &str) -> Option<&str> {
        self.extra.get(key)?.first().map(String::as_str)
    }

    /// Returns the identity as `UserInfo` JSON.
    pub(crate) fn to_json(&self) -> Value {
        let mut info = json!({"username": self.name});
        if !self.uid.is_empty() {
            info["uid"] = self.uid.as_str().into();
        }
        if !self.groups.is_empty() {
            info["groups"] = self.groups.clone().into();
        }
        if !self.extra.is_empty() {
            info["extra"] = json!(self.extra);
        }
        info
    }
}

/// The user name of a service account.
pub(crate) fn account_name(namespace: &str, name: &str) -> String {
    format!("{SERVICE_ACCOUNT_PREFIX}{namespace}:{name}")
}

/// The groups of all service accounts of a namespace.
pub(crate) fn account_groups(namespace: &str) -> [String; 2] {
    [SERVICE_ACCOUNTS_GROUP.to_owned(), format!("{SERVICE_ACCOUNTS_GROUP}:{namespace}")]
}

/// Parses a service account user name into namespace and name.
pub(crate) fn parse_account_name(user: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user.strip_prefix(SERVICE_ACCOUNT_PREFIX)?.split_once(':')?;
    let is_name = |text: &str| {
        !text.is_empty() && text.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '.')
    };
    (is_name(namespace) && is_name(name)).then_some((namespace, name))
}
