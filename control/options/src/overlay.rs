//! Refuses an overlay mode that would cut a node off. Pure.

use std::sync::Arc;

use anyhow::bail;
use corten_admin_api::config::Value;
use corten_api::api::core::v1::Node;
use corten_api::ip_family::IpFamily;
use corten_api::overlay::Overlay;
use corten_api::well_known::HOLLOW_NODE_LABEL;
use corten_api::{node_network, pod_options};
use corten_config::cluster::Document;
use kube::ResourceExt;

pub(crate) fn check_change(old: &Document, new: &Document, nodes: &[Arc<Node>]) -> anyhow::Result<()> {
    let mode = |document: &Document| match document.value("overlay") {
        Some(Value::Text(text)) => Overlay::ALL.into_iter().find(|mode| mode.name() == text).unwrap_or_default(),
        _ => Overlay::default(),
    };
    if mode(old) == mode(new) {
        return Ok(());
    }
    nodes.iter().try_for_each(|node| check_node(mode(new), node))?;
    check_families(mode(new), nodes)
}

/// The releases without WireGuard and dual stack do not set this label either.
pub(crate) fn runs_old_release(node: &Node) -> bool {
    node.status.as_ref().is_some_and(|status| status.daemon_endpoints.is_some())
        && ![pod_options::NODE_LABEL, HOLLOW_NODE_LABEL].iter().any(|label| node.labels().contains_key(*label))
}

fn check_families(mode: Overlay, nodes: &[Arc<Node>]) -> anyhow::Result<()> {
    let machines = nodes.iter().filter(|node| !node.labels().contains_key(HOLLOW_NODE_LABEL));
    let first = |family: IpFamily| {
        machines.clone().find(|node| node_network::internal_ip(node).is_some_and(|address| family.contains(address)))
    };
    if let (true, [Some(ipv4), Some(ipv6)]) = (mode != Overlay::Wireguard, IpFamily::ALL.map(first)) {
        bail!(
            "the overlay {} needs node IPs of one family, but that of {} is IPv4 and that of {} is IPv6: keep wireguard, \
             or remove the nodes of one family first",
            mode.name(),
            ipv4.name_any(),
            ipv6.name_any()
        );
    }
    Ok(())
}

fn check_node(mode: Overlay, node: &Node) -> anyhow::Result<()> {
    let name = node.name_any();
    let site = node_network::site(node);
    if mode == Overlay::Wireguard && runs_old_release(node) {
        bail!("node {name} runs a release without WireGuard: upgrade or remove it first");
    }
    if !site.is_empty() && !mode.connects_sites(node_network::public_ip(node).is_some()) {
        bail!("the overlay {} cannot reach node {name} at the site {site:?}: remove that node first", mode.name());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_mode_must_suit_every_node() {
        let allowed = |labels, address| {
            let status = json!({"addresses": [{"type": "InternalIP", "address": address}], "daemonEndpoints": {}});
            let node = serde_json::from_value(json!({"metadata": {"labels": labels}, "status": status})).unwrap();
            let modes = Overlay::ALL.into_iter().filter(|mode| check_node(*mode, &node).is_ok());
            modes.map(Overlay::name).collect::<Vec<_>>().join(" ")
        };
        let at = |site| json!({pod_options::NODE_LABEL: "true", node_network::SITE_LABEL: site});
        assert_eq!(allowed(at(""), "10.0.0.1"), "vxlan host-gw wireguard");
        assert_eq!(allowed(at("b"), "203.0.113.1"), "vxlan wireguard");
        assert_eq!(allowed(at("b"), "10.0.0.1"), "wireguard");
        assert_eq!(allowed(json!({}), "10.0.0.1"), "vxlan host-gw");
    }

    #[test]
    fn only_wireguard_connects_node_ips_of_both_families() {
        let node =
            |address| json!({"metadata": {}, "status": {"addresses": [{"type": "InternalIP", "address": address}]}});
        let nodes = ["10.0.0.1", "fd00::1", "fd00::2"].map(|address| serde_json::from_value(node(address)).unwrap());
        for mode in Overlay::ALL {
            assert_eq!(check_families(mode, &nodes).is_ok(), mode == Overlay::Wireguard);
            check_families(mode, &nodes[1..]).unwrap();
        }
    }
}
