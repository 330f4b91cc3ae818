//! Objects that configure the DNS server of other clusters, and that the built-in one does not read.

use super::finding;
use crate::object::Object;
use crate::report::Finding;
use crate::rules::{CONFIG_MAP, Context, SERVICE};

const NAMESPACE: &str = "kube-system";
const DNS_SERVICE: &str = "kube-dns";
const CONFIG_MAPS: [&str; 3] = ["coredns", "coredns-custom", "kube-dns"];

/// Returns the findings of all such objects in the cluster.
pub(in crate::rules) fn all(cx: &Context<'_>) -> Vec<Finding> {
    let names = CONFIG_MAPS.map(|name| (CONFIG_MAP, name)).into_iter().chain([(SERVICE, DNS_SERVICE)]);
    cx.optionally(|| names.filter_map(|(kind, name)| ignored(cx.get(kind, NAMESPACE, name).found()?)).collect())
}

/// Returns the finding of an object, if it is one of them.
pub(super) fn ignored(object: &Object) -> Option<Finding> {
    let finding = match (object.kind(), object.namespace.as_str(), object.name.as_str()) {
        (CONFIG_MAP, NAMESPACE, name) if CONFIG_MAPS.contains(&name) => {
            let summary = "Cluster DNS is built into the nodes, and does not read this ConfigMap.";
            finding(object, summary, format!("the name {name} is that of a DNS server's configuration"))
        }
        (SERVICE, NAMESPACE, DNS_SERVICE) if !object.as_service().selector().is_empty() => finding(
            object,
            "Each node answers DNS queries itself, in place of this Service's pods.",
            "spec.selector is set",
        ),
        _ => return None,
    };
    Some(
        finding
            .next("Set stub domains, host entries and rewrites with the options dns-forward, dns-host and dns-rewrite.")
            .next("To use a server of your own, give it another Service, and run `corten config set dns-forward .=ADDRESS`."),
    )
}
