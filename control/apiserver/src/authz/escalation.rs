//! RBAC privilege escalation prevention: users cannot grant permissions that they do not hold.
//!
//! The `escalate` verb on a role allows writing any rules to it; `bind` allows binding it to any subject.
//!
//! Spec:
//! <https://kubernetes.io/docs/reference/access-authn-authz/rbac/#privilege-escalation-prevention-and-bootstrapping>

use corten_api::names::Names;
use corten_api::status::Status;
use serde::Deserialize;
use serde_json::{Value, json};

use super::rules::{Rule, missing, quoted};
use super::{Attributes, Authorizer, MASTERS, Resource, RoleRef, forbidden};
use crate::identity::Identity;

const GROUP: &str = "rbac.authorization.k8s.io";

/// Checks a write of a role or binding for escalation; other kinds pass. `old` is the stored object, if any.
/// `path_name` is the name in the request's path, which is empty for a POST.
pub(crate) fn check(
    authorizer: &Authorizer,
    user: &Identity,
    names: &Names,
    path_name: &str,
    old: Option<&Value>,
    new: &Value,
) -> Result<(), Status> {
    if names.group != GROUP || user.is_in(MASTERS) || old.is_some_and(|old| only_changes_gc_fields(old, new)) {
        return Ok(());
    }
    let write = RbacWrite {
        authorizer,
        user,
        resource: names.plural,
        namespace: new["metadata"]["namespace"].as_str().unwrap_or_default(),
        name: new["metadata"]["name"].as_str().unwrap_or_default(),
    };
    match names.kind {
        "Role" | "ClusterRole" => write.check_role(path_name, old, new),
        "RoleBinding" | "ClusterRoleBinding" => write.check_binding(new),
        _ => Ok(()),
    }
}

/// Returns whether an update changes nothing but owner references and finalizers. It grants nothing, and garbage
/// collection needs it.
fn only_changes_gc_fields(old: &Value, new: &Value) -> bool {
    let without_gc_fields = |object: &Value| {
        let mut object = object.clone();
        if let Some(metadata) = object["metadata"].as_object_mut() {
            for field in ["ownerReferences", "finalizers", "managedFields", "resourceVersion"] {
                metadata.shift_remove(field);
            }
        }
        object
    };
    without_gc_fields(old) == without_gc_fields(new)
}

/// A write of a role or a binding.
struct RbacWrite<'a> {
    authorizer: &'a Authorizer,
    user: &'a Identity,
    resource: &'a str,
    namespace: &'a str,
    name: &'a str,
}

impl RbacWrite<'_> {
    fn check_role(&self, path_name: &str, old: Option<&Value>, new: &Value) -> Result<(), Status> {
        if self.is_allowed("escalate", self.resource, path_name) {
            return Ok(());
        }
        self.require_held(&rules(new)?)?;
        let aggregates = |role: &Value| !role["aggregationRule"].is_null();
        if aggregates(new) || old.is_some_and(aggregates) {
            // Aggregation can later pull in arbitrary rules, so it requires full privileges.
            let everything = || vec!["*".to_owned()];
            let all = [
                Rule { verbs: everything(), api_groups: everything(), resources: everything(), ..Rule::default() },
                Rule { verbs: everything(), paths: everything(), ..Rule::default() },
            ];
            if !self.missing(&all).0.is_empty() {
                return Err(self.denial_status("must have cluster-admin privileges to use the aggregationRule"));
            }
        }
        Ok(())
    }

    fn check_binding(&self, new: &Value) -> Result<(), Status> {
        let role = RoleRef::deserialize(&new["roleRef"]).map_err(Status::internal)?;
        let resource = if role.kind == "ClusterRole" { "clusterroles" } else { "roles" };
        if self.is_allowed("bind", resource, &role.name) {
            return Ok(());
        }
        let namespace = Some(self.namespace).filter(|namespace| !namespace.is_empty());
        let found = self.authorizer.policy(|policy| policy.role(&role, namespace).cloned());
        match found {
            Ok(rules) => self.require_held(&rules),
            Err(why) => {
                let mut status = Status::failure(404, "NotFound", why);
                let kind = resource.trim_end_matches('s');
                status.details = Some(json!({"name": role.name, "group": GROUP, "kind": kind}));
                Err(status)
            }
        }
    }

    fn is_allowed(&self, verb: &str, resource: &str, name: &str) -> bool {
        let resource = Resource::new(GROUP, resource, self.namespace, name);
        self.authorizer.allows(self.user, &Attributes::for_resource(verb, resource))
    }

    /// Returns the requested permissions that the user lacks, and errors for the user's unresolved roles.
    fn missing(&self, requested: &[Rule]) -> (Vec<String>, Vec<String>) {
        let (held, unresolved) = self.authorizer.policy(|policy| policy.rules_of(self.user, self.namespace));
        (missing(&held, requested), unresolved)
    }

    fn require_held(&self, requested: &[Rule]) -> Result<(), Status> {
        let (missing, unresolved) = self.missing(requested);
        if missing.is_empty() {
            return Ok(());
        }
        let (user, groups) = (&self.user.name, quoted(&self.user.groups));
        let mut why = format!(
            "user {user:?} (groups={groups}) is attempting to grant RBAC permissions not currently held:\n{}",
            missing.join("\n")
        );
        if !unresolved.is_empty() {
            why.push_str(&format!("; resolution errors: [{}]", unresolved.join(", ")));
        }
        Err(self.denial_status(&why))
    }

    fn denial_status(&self, why: &str) -> Status {
        forbidden(GROUP, self.resource, self.name, why)
    }
}

fn rules(role: &Value) -> Result<Vec<Rule>, Status> {
    match &role["rules"] {
        Value::Null => Ok(Vec::new()),
        rules => Vec::deserialize(rules).map_err(Status::internal),
    }
}
