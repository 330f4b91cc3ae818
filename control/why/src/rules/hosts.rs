//! Host names and addresses in a failed connection that cannot work in this cluster.

use std::net::Ipv4Addr;

use corten_api::well_known::COMPOSE_PROJECT_LABEL;

use super::log_causes::Explanation;
use super::{Context, POD, SERVICE, text};
use crate::messages::Code;
use crate::messages::connections::FailedConnection;
use crate::messages::logs::{self, Symptom};
use crate::object::Object;
use crate::optional::OrEmpty;

/// Explains a failure by the form of the host alone.
pub(super) fn malformed(pod: &Object, connection: &FailedConnection, line: &str) -> Option<Explanation> {
    let host = connection.host.as_str();
    let (problem, step) = match () {
        () if host == "127.0.0.11" && !pod.labels.contains_key(COMPOSE_PROJECT_LABEL) => (
            "it asks Docker's DNS server, which a pod does not have",
            "Use the nameserver in the pod's /etc/resolv.conf, and full names.",
        ),
        () if !connection.is_lookup => return None,
        () if logs::has_scheme_or_port(line, host) => {
            ("its host name includes a scheme or a port", "Configure only the name as the host.")
        }
        () if host.ends_with(".docker.internal") => (
            "it looks up a name that only Docker provides",
            "Use the name of a Service, or the node's address from the field status.hostIP.",
        ),
        () if host.ends_with(".svc.cluster.local") && host.matches('.').count() == 3 => {
            ("the name of the Service lacks its namespace", "Use SERVICE.NAMESPACE.svc.cluster.local.")
        }
        () if host.ends_with(".cluster.local") && !host.contains(".svc.") && !host.contains(".pod.") => {
            ("the name of the Service lacks its svc label", "Use SERVICE.NAMESPACE.svc.cluster.local.")
        }
        () => return None,
    };
    Some(Explanation::new(problem, step))
}

/// Explains why the name of a Service that exists does not resolve.
pub(super) fn unresolved(pod: &Object, service: &Object, host: &str, line: &str) -> Option<Explanation> {
    let policy = pod.as_pod().spec.dns_policy.or_empty();
    let needed = if pod.uses_host_network() { "ClusterFirstWithHostNet" } else { "ClusterFirst" };
    let domain = host.split_once(".svc.").map(|(_, domain)| domain);
    let mut options = pod.as_pod().spec.dns_config.or_empty().options.or_empty().iter();
    let full_name = format!("Use {}.{}.svc.cluster.local.", service.name, service.namespace);
    let (reason, step) = match () {
        () if ["Default", "ClusterFirst", "None"].contains(&policy) && policy != needed => {
            let used = if policy == "None" { "only its dnsConfig" } else { "the node's DNS" };
            (&*format!("with dnsPolicy {policy} it uses {used}"), text::edit(pod, format!("Set dnsPolicy to {needed}")))
        }
        () if domain.is_some_and(|domain| domain != "cluster.local") => {
            ("the name does not end in the cluster's domain, cluster.local", full_name)
        }
        () if domain.is_none() && Symptom::NginxResolver.is_in(line) => {
            ("nginx's resolver ignores search domains and needs the full name", full_name)
        }
        () if domain.is_none() && options.any(|option| option.name.or_empty() == "ndots") => {
            ("its ndots option may keep search domains from applying", full_name)
        }
        () => return None,
    };
    Some(Explanation::new(format!("it cannot resolve Service {:?}, because {reason}", service.name), step))
}

/// Explains an address next to those of Services or pods, if none has it.
pub(super) fn vacant(cx: &Context<'_>, pod: &Object, host: &str) -> Option<Explanation> {
    let address: Ipv4Addr = host.parse().ok().filter(|_| cx.is_targeted)?;
    let is_near = |other: &Ipv4Addr| other.octets()[..2] == address.octets()[..2];
    let is_pod = !pod.uses_host_network() && pod.pod.address.as_ref().is_some_and(is_near);
    let kind = if is_pod { POD } else { SERVICE };
    let objects = cx.optionally(|| cx.list(kind, ""))?.into_iter();
    let used: Vec<Ipv4Addr> =
        objects.filter_map(|it| it.pod.address.or_else(|| it.as_service().cluster_ip().parse().ok())).collect();
    (used.iter().any(is_near) && !used.contains(&address)).then(|| {
        Explanation::new(
            format!("it connects to an address that no {} has, probably that of a deleted one", kind.1),
            "Configure the name of a Service. If it has one, restart it, so that it resolves the name again.",
        )
    })
}
