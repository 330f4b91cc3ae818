//! Refuses to add IPv6 while a machine could not follow. Pure.

use std::sync::Arc;

use anyhow::{bail, ensure};
use corten_api::api::core::v1::Node;
use corten_config::network::Ranges;
use corten_store::cluster_version::DUAL_STACK;
use kube::ResourceExt;

use crate::overlay::runs_old_release;

pub(crate) fn check_change(old: Ranges, new: Ranges, cluster_version: u32, nodes: &[Arc<Node>]) -> anyhow::Result<()> {
    if old.ipv6.is_some() || new.ipv6.is_none() {
        return Ok(());
    }
    if let Some(node) = nodes.iter().find(|node| runs_old_release(node)) {
        bail!("node {} runs a release without dual stack: upgrade or remove it first", node.name_any());
    }
    ensure!(
        cluster_version >= DUAL_STACK,
        "a server can still return to a release without dual stack: finalize the upgrade first"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use corten_api::pod_options::NODE_LABEL;
    use serde_json::json;

    use super::*;

    #[test]
    fn ipv6_waits_for_the_upgrade_of_every_machine() {
        let ipv4 = Ranges::default();
        let dual =
            Ranges::parse(&["10.42.0.0/16,fd00:42::/56".into()], &["10.43.0.0/16,fd00:43::/112".into()]).unwrap();
        let allows = |old, new, version, labels| {
            let node = json!({"metadata": {"labels": labels}, "status": {"daemonEndpoints": {}}});
            check_change(old, new, version, &[serde_json::from_value(node).unwrap()]).is_ok()
        };
        assert!(allows(ipv4, dual, DUAL_STACK, json!({NODE_LABEL: "true"})));
        assert!(!allows(ipv4, dual, DUAL_STACK - 1, json!({NODE_LABEL: "true"})));
        assert!(!allows(ipv4, dual, DUAL_STACK, json!({})));
        assert!(allows(ipv4, ipv4, DUAL_STACK - 1, json!({})) && allows(dual, dual, DUAL_STACK, json!({})));
    }
}
