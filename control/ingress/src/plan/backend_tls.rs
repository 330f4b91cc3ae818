//! TLS to backends, by annotations or by a BackendTLSPolicy.

use std::collections::HashSet;
use std::sync::Arc;

use corten_api::well_known::INGRESS_CONTROLLER;
use corten_client::Key;
use corten_routes::{BackendTls, Protocol};
use serde_json::{Value, json};

use super::conditions::{Conditions, merge_entries};
use super::{Planner, Problem, Problems, problem};
use crate::annotations::TlsOptions;
use crate::inputs::{Inputs, Port};
use crate::metadata::{GATEWAY_GROUP, Kind};
use crate::object::{Fields, Object};
use crate::secret::config_map_key;
use crate::size::encoded_length;

/// The limit of the policy's schema.
const MAX_ANCESTORS: usize = 16;

impl<'a> Planner<'a> {
    /// Returns the key of a backend's TLS settings in the table, if it has any. A policy also turns TLS on.
    pub(super) fn backend_tls(
        &mut self,
        route: &Object,
        service: &Key,
        port: &Port,
        protocol: &mut Protocol,
    ) -> Result<Option<String>, String> {
        let policy = policies(self.inputs, service, port).into_iter().next();
        let (source, settings) = match (policy, &route.options().backend_tls) {
            (Some(policy), _) if matches!(route.kind, Kind::HTTPRoute | Kind::GRPCRoute) => {
                protocol.tls = true;
                let invalid = |it: Problem| format!("BackendTLSPolicy {}: {}", policy.metadata.name, it.message);
                (&**policy, self.policy_settings(policy).map_err(invalid)?)
            }
            (_, Some(options)) if protocol.tls => (route, self.annotated_settings(route, service, options)?),
            _ => return Ok(None),
        };
        let owner = source.metadata.key();
        let name = format!("{:?}/{owner}/{}", source.kind, settings.server_name);
        if !self.plan.table.backend_tls.contains_key(&*name) {
            self.charge(&owner, encoded_length(&settings))?;
            self.plan.table.backend_tls.insert(name.as_str().into(), Arc::new(settings));
        }
        Ok(Some(name))
    }

    fn annotated_settings(
        &mut self,
        route: &Object,
        service: &Key,
        options: &TlsOptions,
    ) -> Result<BackendTls, String> {
        let default_name = || format!("{}.{}.svc", service.name, service.namespace);
        let server_name = options.server_name.clone().unwrap_or_else(default_name);
        let mut settings = BackendTls { server_name, verifies: options.verifies, ..BackendTls::default() };
        if let Some(name) = &options.secret {
            let key = Key::new(route.namespace(), name);
            let unusable = |why: &str| format!("cannot use Secret {key}: {why}");
            let secret = self.secret(&key)?.ok_or_else(|| unusable("it does not exist"))?;
            settings.ca = options.verifies.then(|| secret.authorities()).transpose().map_err(|why| unusable(&why))?;
            let client = secret.get("tls.key").map(|_| secret.tls()).transpose().map_err(|why| unusable(why))?;
            settings.client = client.map(|tls| (*tls.certificate).clone());
        }
        Ok(settings)
    }

    fn policy_settings(&mut self, policy: &Object) -> Result<BackendTls, Problem> {
        let validation = &policy.spec["validation"];
        let has_options = policy.spec["options"].as_object().is_some_and(|options| !options.is_empty());
        if has_options || !validation.list("subjectAltNames").is_empty() {
            return Err(problem("Invalid", "options and subjectAltNames are not supported; remove them"));
        }
        let references = validation.list("caCertificateRefs");
        if references.is_empty() && validation["wellKnownCACertificates"] != "System" {
            return Err(problem("Invalid", "wellKnownCACertificates must be System"));
        }
        let bundles: Result<Vec<_>, _> = references.iter().map(|it| self.authorities(policy, it)).collect();
        let ca = Some(bundles?.join("\n")).filter(|ca| !ca.is_empty());
        Ok(BackendTls { server_name: validation.text("hostname").to_owned(), verifies: true, ca, client: None })
    }

    fn authorities(&mut self, policy: &Object, reference: &Value) -> Result<String, Problem> {
        let (kind, name) = (reference.text("kind"), reference.text("name"));
        let key = match (reference.text("group"), kind) {
            ("", "ConfigMap") => config_map_key(policy.namespace(), name),
            ("", "Secret") if corten_api::names::is_object_name(name) => Key::new(policy.namespace(), name),
            _ => return Err(problem("InvalidKind", format!("{name} must be a ConfigMap or a Secret"))),
        };
        let found = self.secret(&key).and_then(|found| found.ok_or("it does not exist")?.authorities());
        found.map_err(|why| problem("InvalidCACertificateRef", format!("cannot use {kind} {name}: {why}")))
    }
}

/// Returns the policies of a port, the one that applies first.
pub(super) fn policies<'a>(inputs: &'a Inputs, service: &Key, port: &Port) -> Vec<&'a Arc<Object>> {
    let ranked = inputs.in_namespace(Kind::BackendTLSPolicy, &service.namespace).filter_map(|policy| {
        let sections = targets(policy).filter(|(name, _)| *name == service.name).map(|(_, section)| section);
        let is_general = sections.filter(|it| it.is_empty() || *it == port.name).map(str::is_empty).min()?;
        Some(((is_general, policy.metadata.creation_timestamp), policy))
    });
    let mut ranked = Vec::from_iter(ranked);
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, policy)| policy).collect()
}

/// Returns the name and the port's name of each Service that a policy is for.
fn targets(policy: &Object) -> impl Iterator<Item = (&str, &str)> {
    let services = policy.spec.list("targetRefs").iter().filter(|it| it["kind"] == "Service" && it["group"] == "");
    services.map(|target| (target.text("name"), target.text("sectionName")))
}

/// Reports the state of each policy to the Gateways that use its Services.
pub(super) fn report(planner: &mut Planner<'_>) {
    let mut claimed = HashSet::new();
    for policy in planner.inputs.oldest_first(Kind::BackendTLSPolicy) {
        let first_claims = targets(policy).filter(|target| claimed.insert((policy.namespace(), *target))).count();
        let gateways = planner.policy_users.remove(&policy.metadata.key()).unwrap_or_default();
        let old = policy.status.list("ancestors");
        if gateways.is_empty() && old.iter().all(|it| it["controllerName"] != INGRESS_CONTROLLER) {
            continue;
        }
        let failure = (!gateways.is_empty()).then(|| planner.policy_settings(policy).err()).flatten();
        let unresolved = failure.clone().filter(|failure| failure.reason != "Invalid");
        let rejection = match (&unresolved, first_claims) {
            (_, 0) => Some(problem("Conflicted", "an older policy has the same targets")),
            (Some(unresolved), _) => Some(problem("NoValidCACertificate", &unresolved.message)),
            (None, _) => failure,
        };
        let others = old.iter().filter(|it| it["controllerName"] != INGRESS_CONTROLLER).count();
        let ancestors = gateways.iter().take(MAX_ANCESTORS.saturating_sub(others)).map(|Key { namespace, name }| {
            let reference = json!({"group": GATEWAY_GROUP, "kind": "Gateway", "namespace": namespace, "name": name});
            let known =
                old.iter().find(|it| it["ancestorRef"] == reference && it["controllerName"] == INGRESS_CONTROLLER);
            let mut conditions = Conditions::new(policy, known, planner.now);
            conditions.unless("Accepted", rejection.as_ref());
            conditions.unless("ResolvedRefs", unresolved.as_ref());
            json!({"ancestorRef": reference, "controllerName": INGRESS_CONTROLLER, "conditions": conditions.list})
        });
        let status = json!({"ancestors": merge_entries(old, ancestors.collect())});
        planner.report(policy, status, Problems::new());
    }
}
