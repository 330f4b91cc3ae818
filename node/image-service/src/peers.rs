//! The other nodes with which this one shares imported images.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use corten_agent::SHARED_IMAGES_PATH;
use corten_api::api::core::v1::Node;
use corten_api::node_network::kubelet_endpoint;
use corten_api::node_state::{has_image_store, is_up};
use corten_client::Informer;
use corten_image::{Peer, PeerClient};

/// Time to wait for the list of nodes after a start. A worker may be unable to reach its server.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// The cluster's nodes, and the client for their images.
pub struct Peers {
    own_name: String,
    own_ips: Vec<IpAddr>,
    pub(crate) client: PeerClient,
    nodes: Informer<Node>,
}

impl Peers {
    /// Creates the peers of the node with this name and these addresses.
    #[must_use]
    pub fn new(own_name: String, own_ips: Vec<IpAddr>, nodes: Informer<Node>, tls: Arc<rustls::ClientConfig>) -> Self {
        Self { own_name, own_ips, client: PeerClient::new(tls), nodes }
    }

    /// Whether a Node with this name exists. A deleted node keeps a valid certificate.
    pub(crate) async fn contains(&self, name: &str) -> bool {
        self.is_synced().await && self.nodes.get("", name).is_some()
    }

    /// Returns the Ready peers; `None` if the cluster has no peer in any state.
    pub(crate) async fn ready(&self) -> Option<Vec<Peer>> {
        if !self.is_synced().await {
            return Some(Vec::new());
        }
        let peers = self.nodes.find(|node| is_peer(node, &self.own_name));
        (!peers.is_empty()).then(|| peers.iter().filter_map(|node| ready_peer(node, &self.own_ips)).collect())
    }

    async fn is_synced(&self) -> bool {
        tokio::time::timeout(SYNC_TIMEOUT, self.nodes.synced()).await.is_ok()
    }
}

fn is_peer(node: &Node, own_name: &str) -> bool {
    node.metadata.name.as_deref() != Some(own_name) && has_image_store(node)
}

/// Asking a node that is down would delay the pods that replace its own.
fn ready_peer(node: &Node, own_ips: &[IpAddr]) -> Option<Peer> {
    let address = kubelet_endpoint(node, own_ips).filter(|_| is_up(node))?;
    Some(Peer { name: node.metadata.name.clone()?, url: format!("https://{address}{SHARED_IMAGES_PATH}") })
}

#[cfg(test)]
mod tests {
    use corten_api::api::core::v1::{
        DaemonEndpoint, NodeAddress, NodeCondition, NodeDaemonEndpoints, NodeStatus, NodeSystemInfo,
    };
    use corten_api::well_known::{HOLLOW_NODE_LABEL, UNREACHABLE_TAINT};

    use super::*;

    fn node(name: &str, runtime: &str, ready: &str) -> Node {
        let condition = NodeCondition { type_: "Ready".into(), status: ready.into(), ..NodeCondition::default() };
        let status = NodeStatus {
            addresses: Some(vec![NodeAddress { type_: "InternalIP".into(), address: "192.0.2.1".into() }]),
            conditions: Some(vec![condition]),
            daemon_endpoints: Some(NodeDaemonEndpoints { kubelet_endpoint: Some(DaemonEndpoint { port: 10250 }) }),
            node_info: Some(NodeSystemInfo { container_runtime_version: runtime.into(), ..NodeSystemInfo::default() }),
            ..NodeStatus::default()
        };
        let mut node = Node { status: Some(status), ..Node::default() };
        node.metadata.name = Some(name.into());
        node
    }

    #[test]
    fn only_ready_machines_with_an_image_store_are_asked() {
        let runtime = corten_agent::Versions::default().runtime;
        let mut hollow = node("hollow", &runtime, "True");
        hollow.metadata.labels = Some([(HOLLOW_NODE_LABEL.into(), "true".into())].into());
        for other in [hollow, node("own", &runtime, "True"), node("external", "containerd://2.0.0", "True")] {
            assert!(!is_peer(&other, "own"), "{:?}", other.metadata.name);
        }
        let (ready, dead) = (node("ready", &runtime, "True"), node("dead", &runtime, "Unknown"));
        assert!(is_peer(&ready, "own") && is_peer(&dead, "own"));
        let ready_peer = |node: &Node| ready_peer(node, &[[192, 0, 2, 9].into()]);
        assert_eq!(ready_peer(&dead), None);
        let spec = serde_json::json!({"taints": [{"key": UNREACHABLE_TAINT, "effect": "NoSchedule"}]});
        assert_eq!(ready_peer(&Node { spec: serde_json::from_value(spec).unwrap(), ..ready.clone() }), None);
        assert_eq!(ready_peer(&ready).expect("a peer").url, "https://192.0.2.1:10250/corten/images");
    }

    #[test]
    fn a_peer_is_asked_in_a_family_that_both_have() {
        let own = ["2001:db8::9".parse().unwrap()];
        let mut peer = node("peer", "", "True");
        assert_eq!(ready_peer(&peer, &own), None);
        let second = NodeAddress { type_: "InternalIP".into(), address: "2001:db8::1".into() };
        peer.status.as_mut().unwrap().addresses.as_mut().unwrap().push(second);
        assert_eq!(ready_peer(&peer, &own).expect("a peer").url, "https://[2001:db8::1]:10250/corten/images");
    }
}
