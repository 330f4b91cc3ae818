//! Readiness of a pod without probes: it waits briefly until its program listens on a port of its Services.
//!
//! Otherwise it would be an endpoint within milliseconds of its start, and refuse the first connections.

use std::sync::Arc;
use std::time::Duration;

use corten_api::IntOrString;
use corten_api::api::core::v1::{Pod, Service};
use corten_base::Backoff;

use super::prober::resolve_port;
use crate::ports::Network;

/// After this time the container is ready in any case.
const TIMEOUT: Duration = Duration::from_secs(2);
const MIN_INTERVAL: Duration = Duration::from_millis(5);
const MAX_INTERVAL: Duration = Duration::from_millis(40);

/// Returns the ports that a pod waits for, given the Services that select it.
pub(crate) fn awaited_ports(pod: &Pod, services: &[Arc<Service>]) -> Vec<u16> {
    let Some(spec) = pod.spec.as_ref().filter(|spec| spec.host_network != Some(true)) else { return Vec::new() };
    if spec.containers.iter().any(|container| container.readiness_probe.is_some() || container.startup_probe.is_some())
    {
        return Vec::new();
    }
    let ports = services.iter().filter_map(|service| service.spec.as_ref()?.ports.as_ref()).flatten();
    let tcp = ports.filter(|port| port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP"));
    let targets = tcp.map(|port| port.target_port.clone().unwrap_or(IntOrString::Int(port.port)));
    targets.filter_map(|target| spec.containers.iter().find_map(|it| resolve_port(&target, it).ok())).collect()
}

/// Returns when the pod listens on one of the ports, or after the timeout.
pub(crate) async fn wait_for_listener(network: &dyn Network, pod_uid: &str, ports: &[u16]) {
    if !ports.is_empty() {
        poll(network, pod_uid, ports, TIMEOUT).await;
    }
}

/// Returns when the pod listens on one of the ports, or on any if there are none, or after `timeout`.
pub(crate) async fn poll(network: &dyn Network, pod_uid: &str, ports: &[u16], timeout: Duration) {
    let mut backoff = Backoff::new(MIN_INTERVAL, 2, MAX_INTERVAL);
    let poll = async {
        while network.is_listening(pod_uid, ports).await == Some(false) {
            tokio::time::sleep(backoff.next_delay()).await;
        }
    };
    let _ = tokio::time::timeout(timeout, poll).await;
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_a_pod_without_probes_waits_for_the_tcp_ports_of_its_services() {
        let ports = json!([{"port": 80, "targetPort": "http"}, {"port": 81}, {"port": 53, "protocol": "UDP"}]);
        let services = [Arc::new(serde_json::from_value(json!({"spec": {"ports": ports}})).expect("a service"))];
        let awaited = |second: Value, host_network: bool| {
            let first = json!({"name": "a", "ports": [{"name": "http", "containerPort": 8080}]});
            let pod = json!({"spec": {"hostNetwork": host_network, "containers": [first, second]}});
            awaited_ports(&serde_json::from_value(pod).expect("a pod"), &services)
        };
        assert_eq!(awaited(json!({"name": "b"}), false), [8080, 81]);
        assert_eq!(awaited(json!({"name": "b"}), true), [0; 0]);
        assert_eq!(awaited(json!({"name": "b", "readinessProbe": {}}), false), [0; 0]);
    }
}
