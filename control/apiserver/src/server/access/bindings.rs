//! The role bindings of users, and the caller's right to manage them.

use std::fmt;

use corten_admin_api::users::Grant;
use corten_api::json::label;
use corten_api::status::Status;
use corten_api::well_known::{CONFINED_LABEL, POD_SECURITY_LABEL};
use corten_store::Snapshot;
use serde_json::{Value, json};

use super::{Operation, name_of, names, not_found, objects};
use crate::authz::escalation;

const GROUP: &str = "rbac.authorization.k8s.io";

/// A RoleBinding or a ClusterRoleBinding.
pub(super) struct Binding(pub(super) Value);

/// Returns the bindings that name a user.
pub(super) fn all(snapshot: &Snapshot) -> Vec<Binding> {
    let read = |resource| objects(snapshot, resource, None, |binding| users(binding).next().is_some());
    ["clusterrolebindings", "rolebindings"].into_iter().flat_map(read).map(Binding).collect()
}

fn users(binding: &Value) -> impl Iterator<Item = &str> {
    let subjects = binding["subjects"].as_array().into_iter().flatten();
    subjects.filter(|subject| subject["kind"] == "User").filter_map(|subject| subject["name"].as_str())
}

fn managed_name(user: &str, role: &str) -> String {
    format!("corten:user:{user}:{role}")
}

pub(super) fn describe(bindings: &[Binding]) -> String {
    bindings.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

impl Binding {
    pub(super) fn has_user(&self, name: &str) -> bool {
        users(&self.0).any(|user| user == name)
    }

    pub(super) fn grant(&self) -> Grant {
        let role = self.0["roleRef"]["name"].as_str().unwrap_or_default().to_owned();
        Grant { namespace: self.namespace().map(str::to_owned), role }
    }

    pub(super) fn name(&self) -> &str {
        name_of(&self.0)
    }

    pub(super) fn collection(&self) -> String {
        let namespace = self.namespace().map(|name| format!("/namespaces/{name}")).unwrap_or_default();
        format!("/apis/{GROUP}/v1{namespace}/{}s", self.kind().to_lowercase())
    }

    fn namespace(&self) -> Option<&str> {
        self.0["metadata"]["namespace"].as_str()
    }

    fn kind(&self) -> &'static str {
        if self.namespace().is_some() { "RoleBinding" } else { "ClusterRoleBinding" }
    }

    fn is_managed(&self, user: &str) -> bool {
        self.name() == managed_name(user, &self.grant().role) && self.0["subjects"][1].is_null()
    }
}

impl fmt::Display for Binding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let namespace = self.namespace().map(|name| format!("{name}/")).unwrap_or_default();
        write!(formatter, "{} {namespace}{}", self.kind(), self.name())
    }
}

/// The bindings of one name.
pub(super) struct Bound {
    /// Those that `corten user add` created.
    pub(super) managed: Vec<Binding>,
    pub(super) others: Vec<Binding>,
}

impl Operation {
    /// Returns the bindings of a name, if the caller may impersonate it or could have added it with all of them.
    pub(super) fn manageable_bindings(&self, name: &str) -> Result<Bound, Status> {
        let bindings = all(&self.snapshot).into_iter().filter(|binding| binding.has_user(name));
        let (managed, others): (Vec<_>, Vec<_>) = bindings.partition(|binding| binding.is_managed(name));
        if !others.is_empty() || managed.iter().any(|binding| self.authorize_binding(binding).is_err()) {
            self.authorize_impersonation(name, "has roles that you have not granted")?;
        }
        Ok(Bound { managed, others })
    }

    pub(super) fn may_impersonate(&self, name: &str) -> bool {
        self.authorize("impersonate", ("", "users"), "", name).is_ok()
    }

    pub(super) fn authorize_impersonation(&self, name: &str, because: &str) -> Result<(), Status> {
        self.may_impersonate(name).then_some(()).ok_or_else(|| {
            let message = format!("the user {name} {because}, so you need the permission to impersonate it");
            Status::failure(403, "Forbidden", message)
        })
    }

    /// Returns the binding of a grant, if the caller may create it.
    pub(super) fn plan_binding(&self, user: &str, Grant { namespace, role }: &Grant) -> Result<Binding, Status> {
        let namespace = namespace.as_deref();
        if let Some(invalid) = namespace.filter(|name| !names::is_object_name(name, 63) || name.contains('.')) {
            return Err(Status::bad_request(format!("{invalid:?} is not the name of a namespace")));
        }
        let kind = if self.find("clusterroles", None, role)?.is_some() {
            "ClusterRole"
        } else if namespace.is_some() && self.find("roles", namespace, role)?.is_some() {
            "Role"
        } else {
            let usual = "use view, edit, admin, cluster-admin, or another of `kubectl get clusterroles`";
            return Err(not_found(format!("there is no role {role:?}: {usual}")));
        };
        let mut binding = Binding(json!({
            "apiVersion": format!("{GROUP}/v1"),
            "metadata": {"name": managed_name(user, role)},
            "roleRef": {"apiGroup": GROUP, "kind": kind, "name": role},
            "subjects": [{"apiGroup": GROUP, "kind": "User", "name": user}],
        }));
        if let Some(namespace) = namespace {
            binding.0["metadata"]["namespace"] = namespace.into();
        }
        binding.0["kind"] = binding.kind().into();
        self.authorize_binding(&binding).map(|()| binding)
    }

    fn authorize_binding(&self, binding: &Binding) -> Result<(), Status> {
        let kind = corten_kinds::builtin(GROUP, binding.kind()).ok_or_else(Status::no_such_path)?;
        self.authorize("create", (GROUP, kind.names().plural), binding.namespace().unwrap_or_default(), "")?;
        escalation::check(&self.server.handlers.authorizer, &self.caller, kind.names(), "", None, &binding.0)
    }

    /// Creates the namespace of a binding unless it exists.
    pub(super) async fn ensure_namespace(&mut self, binding: &Binding) -> Result<(), Status> {
        let Some(name) = binding.namespace() else { return Ok(()) };
        if self.storage().snapshot().get(&crate::storage::key("namespaces", None, name)).is_none() {
            let metadata = json!({"name": name, "labels": {POD_SECURITY_LABEL: "baseline", CONFINED_LABEL: "true"}});
            self.create("/api/v1/namespaces", &json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}))
                .await?;
            self.outcome.notes.push(format!("Created the namespace {name}, with the Pod Security level baseline."));
        }
        Ok(())
    }

    /// Warns of the namespaces in which a user can create pods that are privileged, or that displace all others.
    pub(super) fn warn_of_root_access(&mut self, name: &str) {
        let user = self.server.caller(crate::identity::Identity::new(name, &[]));
        if user.authorize("*", "*", "*", "", "").is_ok() {
            return;
        }
        let has_level = |namespace: &Value| matches!(label(namespace, POD_SECURITY_LABEL), "baseline" | "restricted");
        let open = objects(&self.snapshot, "namespaces", None, |namespace| {
            let may_create =
                |(group, resource)| user.authorize("create", group, resource, name_of(namespace), "").is_ok();
            (!has_level(namespace) || label(namespace, CONFINED_LABEL).is_empty())
                && [("", "pods"), ("apps", "deployments"), ("batch", "jobs")].into_iter().any(may_create)
        });
        let (unconfined, privileged): (Vec<_>, Vec<_>) = open.iter().partition(|namespace| has_level(namespace));
        for (namespaces, risk, level) in [
            (
                privileged,
                "become root on the nodes through a privileged pod",
                format!("{POD_SECURITY_LABEL}=baseline "),
            ),
            (unconfined, "displace all other pods through a system priority class", String::new()),
        ] {
            let namespaces = Vec::from_iter(namespaces.into_iter().map(name_of)).join(" ");
            self.outcome.warnings.extend((!namespaces.is_empty()).then(|| {
                format!(
                    "{name} can {risk}; to prevent that, run `kubectl label --overwrite namespace {namespaces} \
                     {level}{CONFINED_LABEL}=true`"
                )
            }));
        }
    }
}
