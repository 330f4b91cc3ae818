//! NetworkPolicies that leave a Service without clients, or a failing pod without DNS or its server.

use corten_api::IntOrString;
use corten_api::api::networking::v1::{NetworkPolicyPeer as Peer, NetworkPolicyPort};
use corten_api::meta::LabelSelector;
use corten_api::selector::Labels;

use super::text::{self, edit_object};
use super::{CRON_JOB, Context, NAMESPACE, POD};
use crate::log::has_any;
use crate::object::Object;
use crate::optional::OrEmpty;
use crate::report::{Cause, Finding, Source};
use crate::snapshot::Kind;

pub(super) const POLICY: Kind<'_> = ("networking.k8s.io", "NetworkPolicy");
/// The number of a Service's pods that are checked.
const MAX_BACKENDS: usize = 20;
/// The most namespaces that are searched for the pods of a peer.
const MAX_NAMESPACES: usize = 5;
pub(super) const CORRECT_PEER: &str =
    "Label the pods, or correct the selectors. The name of a namespace is in its label kubernetes.io/metadata.name";

/// A type of policy. Its name is that in `policyTypes`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Direction {
    Ingress,
    Egress,
}

/// A rule of either direction.
pub(super) struct Rule<'a> {
    pub(super) peers: &'a [Peer],
    ports: &'a [NetworkPolicyPort],
}

impl Direction {
    pub(super) fn is_type_of(self, policy: &Object) -> bool {
        policy.as_policy().policy_types.or_empty().contains(&format!("{self:?}"))
    }

    pub(super) fn rules<'a>(self, policy: &'a Object) -> Vec<Rule<'a>> {
        let rule = |peers: &'a Option<Vec<_>>, ports: &'a Option<Vec<_>>| Rule {
            peers: peers.or_empty(),
            ports: ports.or_empty(),
        };
        match self {
            Self::Ingress => policy.as_policy().ingress.iter().flatten().map(|it| rule(&it.from, &it.ports)).collect(),
            Self::Egress => policy.as_policy().egress.iter().flatten().map(|it| rule(&it.to, &it.ports)).collect(),
        }
    }
}

/// Reports a port that no client may reach on any of these pods.
pub(super) fn blocked_ingress(cx: &Context<'_>, backends: &[(&Object, i32)], protocol: &str) -> Option<Finding> {
    let mut first = None;
    for (pod, port) in backends.iter().take(MAX_BACKENDS) {
        let policies = isolating(cx, pod, Direction::Ingress)?;
        let rules =
            policies.iter().flat_map(|policy| Direction::Ingress.rules(policy).into_iter().map(|rule| (*policy, rule)));
        let open: Vec<(&Object, Rule<'_>)> =
            rules.filter(|(_, rule)| allows(rule, Some(pod), *port, protocol)).collect();
        if open.iter().any(|(_, rule)| has_peers(cx, &pod.namespace, rule.peers)) {
            return None;
        }
        first.get_or_insert_with(|| match open.first() {
            None => finding(
                &policies,
                policies[0],
                format!("No NetworkPolicy allows traffic to port {port}/{protocol} of the pods."),
            )
            .next(edit_object(policies[0], "Add an ingress rule for the port")),
            Some((policy, rule)) => {
                finding(&policies, policy, format!("Port {port}/{protocol} is open only to pods that do not exist."))
                    .warning()
                    .with(Source::Spec, format!("from: {}", text::json(&rule.peers)))
                    .next(edit_object(policy, CORRECT_PEER))
            }
        });
    }
    first
}

/// Reports that a pod may not send DNS queries, which is a likely reason for its failure.
pub(super) fn blocked_dns(cx: &Context<'_>, pod: &Object) -> Option<Finding> {
    let policies = isolating(cx, pod, Direction::Egress).filter(|_| !pod.uses_host_network())?;
    let rules = Vec::from_iter(policies.iter().flat_map(|policy| Direction::Egress.rules(policy)));
    let others = if rules.is_empty() {
        "no other egress is allowed either, not even to the API server"
    } else {
        "no egress rule covers UDP port 53 in namespace kube-system"
    };
    (!rules.iter().any(|rule| allows(rule, None, 53, "UDP") && may_reach_dns(cx, pod, rule.peers))).then(|| {
        finding(&policies, policies[0], "No NetworkPolicy allows the pod to send DNS queries.".to_owned())
            .warning()
            .with(Source::Spec, others)
            .next(edit_object(policies[0], "Add egress rules for its servers, and for port 53, UDP and TCP"))
    })
}

fn may_reach_dns(cx: &Context<'_>, pod: &Object, peers: &[Peer]) -> bool {
    let includes = |peer: &Peer| match &peer.namespace_selector {
        None => peer.ip_block.is_some() || pod.namespace == "kube-system",
        Some(scope) => {
            let system = cx.optionally(|| cx.get(NAMESPACE, "", "kube-system")).found();
            system.is_none_or(|system| parse(scope).matches(&system.labels))
        }
    };
    peers.is_empty() || peers.iter().any(includes)
}

/// Reports that a pod may not connect to a TCP port of anything but pods.
pub(super) fn blocked_outside(cx: &Context<'_>, pod: &Object, port: i32) -> Option<Finding> {
    let policies = isolating(cx, pod, Direction::Egress).filter(|_| !pod.uses_host_network())?;
    let admits = |rule: Rule<'_>| {
        allows(&rule, None, port, "TCP")
            && (rule.peers.is_empty() || rule.peers.iter().any(|peer| peer.ip_block.is_some()))
    };
    (!policies.iter().flat_map(|policy| Direction::Egress.rules(policy)).any(admits)).then(|| {
        let summary = format!("No NetworkPolicy allows egress to port {port} of a server that is not a pod.");
        finding(&policies, policies[0], summary).next(edit_object(policies[0], "Add an egress rule with an ipBlock"))
    })
}

/// Reports that a pod may not connect to a TCP port of another.
pub(super) fn blocked_between(cx: &Context<'_>, client: &Object, server: &Object, port: i32) -> Option<Finding> {
    let sides = [(client, server, Direction::Egress), (server, client, Direction::Ingress)];
    sides.into_iter().filter(|_| !client.uses_host_network()).find_map(|(pod, other, direction)| {
        let policies = isolating(cx, pod, direction)?;

        let admits = |rule: Rule<'_>| {
            allows(&rule, Some(server), port, "TCP")
                && (rule.peers.is_empty() || rule.peers.iter().any(|peer| may_include(cx, peer, &pod.namespace, other)))
        };
        (!policies.iter().flat_map(|policy| direction.rules(policy)).any(admits)).then(|| {
            let direction = format!("{direction:?}").to_lowercase();
            let [client, server] = [client, server].map(text::workload);
            let summary = format!("No NetworkPolicy allows {direction} from {client} to port {port} of {server}.");
            finding(&policies, policies[0], summary)
                .next(edit_object(policies[0], &format!("Add an {direction} rule for it")))
        })
    })
}

/// Whether a peer of a policy in `namespace` includes a pod. An address range is assumed to.
fn may_include(cx: &Context<'_>, peer: &Peer, namespace: &str, pod: &Object) -> bool {
    let is_in_scope = || match &peer.namespace_selector {
        None => pod.namespace == namespace,
        Some(selector) => {
            cx.get(NAMESPACE, "", &pod.namespace).found().is_none_or(|its| parse(selector).matches(&its.labels))
        }
    };
    peer.ip_block.is_some() || parse(peer.pod_selector.or_empty()).matches(&pod.labels) && is_in_scope()
}

/// Returns the policies that select a pod in one direction, if there are any.
fn isolating<'a>(cx: &Context<'a>, pod: &Object, direction: Direction) -> Option<Vec<&'a Object>> {
    let mut policies = cx.list(POLICY, &pod.namespace)?;
    policies.retain(|policy| {
        direction.is_type_of(policy) && parse(policy.as_policy().pod_selector.or_empty()).matches(&pod.labels)
    });
    (!policies.is_empty()).then_some(policies)
}

fn parse(selector: &LabelSelector) -> Labels {
    Labels::from_selector(selector).unwrap_or_else(|_| Labels::nothing())
}

/// Whether a rule includes a port. A named port may be any port if the destination is not known.
fn allows(rule: &Rule<'_>, destination: Option<&Object>, number: i32, protocol: &str) -> bool {
    let includes = |entry: &NetworkPolicyPort| match &entry.port {
        None => true,
        Some(IntOrString::String(name)) => destination
            .is_none_or(|pod| pod.pod.ports.iter().any(|port| port.name == *name && port.container_port == number)),
        Some(IntOrString::Int(first)) => (*first..=entry.end_port.unwrap_or(*first)).contains(&number),
    };
    rule.ports.is_empty()
        || rule.ports.iter().any(|entry| entry.protocol.as_deref().unwrap_or("TCP") == protocol && includes(entry))
}

fn has_peers(cx: &Context<'_>, namespace: &str, peers: &[Peer]) -> bool {
    peers.is_empty() || peers.iter().any(|peer| has_peer(cx, namespace, peer))
}

/// Whether a peer may include a pod. Other namespaces are looked at only for a named object.
pub(super) fn has_peer(cx: &Context<'_>, namespace: &str, peer: &Peer) -> bool {
    let selector = parse(peer.pod_selector.or_empty());
    let has_pod = |namespace: &str| {
        cx.list(POD, namespace).is_none_or(|pods| pods.iter().any(|pod| selector.matches(&pod.labels)))
            || cx
                .list(CRON_JOB, namespace)
                .is_none_or(|all| all.iter().any(|cron| selector.matches(cron.as_workload().pod_labels())))
    };
    let Some(scope) = &peer.namespace_selector else { return peer.ip_block.is_some() || has_pod(namespace) };
    // The ingress proxy and DNS are built in, so the pods that a rule names for them do not exist.
    if !cx.is_targeted
        || *scope == LabelSelector::default()
        || has_any(&text::json(peer), &["ingress", "kube-system", "dns"])
    {
        return true;
    }
    cx.optionally(|| {
        let Some(mut namespaces) = cx.list(NAMESPACE, "") else { return true };
        namespaces.retain(|namespace| parse(scope).matches(&namespace.labels));
        namespaces.len() > MAX_NAMESPACES || namespaces.iter().any(|namespace| has_pod(&namespace.name))
    })
}

fn finding(policies: &[&Object], policy: &Object, summary: String) -> Finding {
    let names = text::list(policies.iter().map(|policy| &policy.name));
    let finding =
        Finding { path: vec![policy.reference()], ..Finding::new(Cause::NetworkPolicyBlocked, policy, summary) };
    finding.with(Source::Spec, format!("policies that select the pods: {names}"))
}
