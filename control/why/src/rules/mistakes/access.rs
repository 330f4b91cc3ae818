//! NetworkPolicies and role bindings that have no effect.

use corten_api::api::networking::v1::NetworkPolicyPeer;

use super::{Mistake, finding};
use crate::object::Object;
use crate::rules::network_policies::Direction;
use crate::rules::permissions::{RBAC, accounts};
use crate::rules::{Context, network_policies, text};
use crate::snapshot::Lookup;

const MAX_SUBJECTS: usize = 20;

pub(super) fn policy(cx: &Context<'_>, policy: &Object) -> Option<Mistake> {
    let report = |summary: String, setting: String, change: &str| {
        finding(policy, summary, setting).next(text::edit_object(policy, change))
    };
    let spec = policy.as_policy();
    let own_pods = NetworkPolicyPeer { pod_selector: spec.pod_selector.clone(), ..Default::default() };
    if !network_policies::has_peer(cx, &policy.namespace, &own_pods) {
        let setting = format!("podSelector: {}", text::json(&spec.pod_selector));
        return Some(Mistake::Likely(report("The policy selects no pod.".to_owned(), setting, "Correct podSelector")));
    }
    let directions = [(Direction::Ingress, "ingress", "from"), (Direction::Egress, "egress", "to")];
    directions.into_iter().find_map(|(direction, field, side)| {
        let rules = direction.rules(policy);
        if !rules.is_empty() && !direction.is_type_of(policy) {
            let types = text::json(&spec.policy_types);
            let summary = format!("Its {field} rules have no effect, because policyTypes lacks {direction:?}.");
            return Some(Mistake::Likely(report(summary, format!("policyTypes: {types}"), "Add it")));
        }
        let mut peers = rules.iter().flat_map(|rule| rule.peers);
        let peer = text::json(peers.find(|peer| !network_policies::has_peer(cx, &policy.namespace, peer))?);
        let summary = format!("An {field} rule names pods that do not exist.");
        Some(Mistake::Likely(report(summary, format!("{side}: {peer}"), network_policies::CORRECT_PEER)))
    })
}

pub(super) fn binding(cx: &Context<'_>, binding: &Object) -> Option<Mistake> {
    let is_missing = |kind, namespace: Option<&str>, name| {
        matches!(cx.get(kind, namespace.unwrap_or(&binding.namespace), name), Lookup::Missing)
    };
    let role = &binding.as_binding().role_ref;
    let (kind, name, reference) = if is_missing((RBAC, &role.kind), None, &role.name) {
        (&role.kind, &role.name, text::json(role))
    } else {
        let mut accounts = accounts(binding).take(MAX_SUBJECTS);
        let account =
            accounts.find(|account| is_missing(("", &account.kind), account.namespace.as_deref(), &account.name))?;
        (&account.kind, &account.name, text::json(account))
    };
    let finding = finding(binding, format!("Its {kind} {name:?} does not exist."), reference);
    Some(Mistake::Likely(finding.next("Create it, or recreate the binding with the right kind, name and namespace.")))
}
