//! `/sockets/NAMESPACE/POD`: the addresses on which a pod listens. Unlike a test connection, its programs notice nothing.

use std::net::SocketAddr;

use http::StatusCode;
use serde_json::json;

use super::{HttpResponse, Node, json_response, pod_not_found, text};
use crate::api_pod::is_terminal;
use crate::lookup::PodView;
use crate::ports::Sockets;

/// For each protocol. A longer list is omitted, since a part of it would make open ports look closed.
const MAX_SOCKETS: usize = 1000;

pub(super) async fn handle(node: &Node, namespace: &str, name: &str) -> HttpResponse {
    let Some(pod) = node.lookup.pod(namespace, name) else { return pod_not_found(namespace, name) };
    let bounded = |sockets: Option<Vec<SocketAddr>>| sockets.filter(|sockets| sockets.len() <= MAX_SOCKETS);
    match list(node, &pod).await {
        Some(Sockets { tcp, udp }) => json_response(&json!({"tcp": bounded(tcp), "udp": bounded(udp)})),
        None => text(StatusCode::SERVICE_UNAVAILABLE, "the node cannot see the pod's sockets"),
    }
}

async fn list(node: &Node, pod: &PodView) -> Option<Sockets> {
    let network = &node.config.network;
    let spec = pod.pod.spec.as_ref()?;
    if spec.host_network == Some(true) {
        // What else listens on the node's loopback interface is not for the users of this pod.
        let ports = spec.containers.iter().flat_map(|container| container.ports.iter().flatten());
        let declared: Vec<i32> = ports.map(|port| port.container_port).collect();
        let mut sockets = network.sockets(None).await?;
        for list in sockets.tcp.iter_mut().chain(&mut sockets.udp) {
            list.retain(|socket| !socket.ip().is_loopback() || declared.contains(&socket.port().into()));
        }
        return Some(sockets);
    }
    for owner in node.lookup.pods().iter().filter(|owner| shares_network(pod, owner)) {
        if let Some(sockets) = network.sockets(Some(&owner.uid)).await {
            // A sandboxed runtime has a network stack of its own.
            let is_hidden = spec.runtime_class_name.is_some() && sockets.tcp.as_ref().is_none_or(Vec::is_empty);
            return (!is_hidden).then_some(sockets);
        }
    }
    None
}

/// A pod that uses the network of another has that pod's address. One that has lost its sandbox still lists its old
/// address, which any pod may have by now.
fn shares_network(pod: &PodView, owner: &PodView) -> bool {
    !pod.ips.is_empty()
        && owner.ips == pod.ips
        && owner.pod.metadata.namespace == pod.pod.metadata.namespace
        && !is_terminal(&pod.pod)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::pod;

    #[test]
    fn a_reused_address_does_not_reveal_the_sockets_of_another_pod() {
        let view = |namespace: &str, phase: &str| PodView {
            uid: String::new(),
            pod: pod(json!({"metadata": {"namespace": namespace}, "status": {"phase": phase}})).into(),
            ips: vec![[10, 42, 0, 5].into()],
            containers: Vec::new(),
        };
        let pods = [view("a", "Running"), view("b", "Running"), view("a", "Succeeded")];
        assert_eq!(pods.map(|pod| shares_network(&pod, &view("a", "Running"))), [true, false, false]);
    }
}
