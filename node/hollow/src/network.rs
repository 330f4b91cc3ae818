//! Fake pod network that assigns each pod an address from each of the node's pod CIDRs.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use corten_agent::ports::{HostPort, Network, PodRange, PortError};
use parking_lot::Mutex;
use tokio::sync::watch;

/// How long to wait for a pod CIDR, as in the real network.
const POD_CIDR_TIMEOUT: Duration = Duration::from_secs(30);

/// In-memory pod network.
#[derive(Default)]
pub struct FakeNetwork {
    ranges: watch::Sender<Vec<PodRange>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The offset of each pod in the pod CIDRs, and its addresses.
    links: BTreeMap<String, (u8, Vec<IpAddr>)>,
    host_ports: BTreeMap<String, Vec<HostPort>>,
    attach_error: Option<String>,
}

impl FakeNetwork {
    /// Makes subsequent attaches fail with the given message; `None` clears the fault.
    pub fn set_attach_error(&self, why: Option<&str>) {
        self.state.lock().attach_error = why.map(str::to_owned);
    }

    /// Returns the UIDs of the attached pods.
    #[must_use]
    pub fn links(&self) -> Vec<String> {
        self.state.lock().links.keys().cloned().collect()
    }

    /// Returns the host port mappings, formatted as `TCP 8080 -> 80`.
    #[must_use]
    pub fn host_ports(&self) -> Vec<String> {
        let state = self.state.lock();
        let ports = state.host_ports.values().flatten();
        ports.map(|port| format!("{} {} -> {}", port.protocol, port.port, port.target)).collect()
    }

    /// Simulates a power loss.
    pub(crate) fn lose_power(&self) {
        self.state.lock().links.clear();
        self.ranges.send_replace(Vec::new());
    }
}

fn failed(message: &str) -> PortError {
    PortError { reason: "NetworkError", message: message.to_owned() }
}

#[async_trait]
impl Network for FakeNetwork {
    async fn attach(&self, pod_uid: &str, _netns: &Path) -> Result<Vec<IpAddr>, PortError> {
        if let Some(why) = self.state.lock().attach_error.clone() {
            return Err(failed(&why));
        }
        if !self.state.lock().links.contains_key(pod_uid) {
            let mut ranges = self.ranges.subscribe();
            let known = tokio::time::timeout(POD_CIDR_TIMEOUT, ranges.wait_for(|ranges| !ranges.is_empty())).await;
            known.map_err(|_| failed("the node has no pod range yet")).map(drop)?;
        }
        let links = &mut self.state.lock().links;
        let free = || (2..255).find(|offset| links.values().all(|(assigned, _)| assigned != offset));
        let offset = links.get(pod_uid).map(|(offset, _)| *offset).or_else(free);
        let offset = offset.ok_or_else(|| failed("the node's pod range is used up"))?;
        let (_, addresses) = links.entry(pod_uid.to_owned()).or_insert((offset, Vec::new()));
        let ranges = self.ranges.borrow();
        addresses.extend(ranges.iter().skip(addresses.len()).map(|(network, _)| match network {
            IpAddr::V4(network) => IpAddr::V4(Ipv4Addr::from_bits(network.to_bits() + u32::from(offset))),
            IpAddr::V6(network) => IpAddr::V6(Ipv6Addr::from_bits(network.to_bits() + u128::from(offset))),
        }));
        Ok(addresses.clone())
    }

    async fn expose(&self, pod_uid: &str, ports: &[HostPort]) -> Result<(), PortError> {
        self.state.lock().host_ports.insert(pod_uid.to_owned(), ports.to_vec());
        Ok(())
    }

    async fn detach(&self, pod_uid: &str) -> Result<(), PortError> {
        self.state.lock().links.remove(pod_uid);
        self.state.lock().host_ports.remove(pod_uid);
        Ok(())
    }

    async fn retain(&self, pod_uids: &[String]) -> Result<(), PortError> {
        self.state.lock().links.retain(|uid, _| pod_uids.contains(uid));
        Ok(())
    }

    async fn set_pod_ranges(&self, ranges: Vec<PodRange>) -> Result<(), PortError> {
        self.ranges.send_replace(ranges);
        Ok(())
    }

    fn pod_ranges(&self) -> watch::Receiver<Vec<PodRange>> {
        self.ranges.subscribe()
    }
}
