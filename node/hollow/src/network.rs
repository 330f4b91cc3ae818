//! Fake pod network that assigns each pod an address from the node's pod CIDR.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use corten_agent::ports::{HostPort, Network, PortError};
use parking_lot::Mutex;
use tokio::sync::watch;

/// How long to wait for a pod CIDR, as in the real network.
const POD_CIDR_TIMEOUT: Duration = Duration::from_secs(30);

/// In-memory pod network.
#[derive(Default)]
pub struct FakeNetwork {
    range: watch::Sender<Option<(Ipv4Addr, u8)>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    links: BTreeMap<String, Ipv4Addr>,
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
        self.range.send_replace(None);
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
        if let Some(address) = self.state.lock().links.get(pod_uid) {
            return Ok(vec![IpAddr::V4(*address)]);
        }
        let mut range = self.range.subscribe();
        let base = match tokio::time::timeout(POD_CIDR_TIMEOUT, range.wait_for(Option::is_some)).await {
            Ok(Ok(range)) => range.map(|(base, _)| base),
            _ => None,
        };
        let base = u32::from(base.ok_or_else(|| failed("the node has no pod range yet"))?);
        let mut state = self.state.lock();
        let free = (2..255).map(|number| Ipv4Addr::from(base + number));
        let address = free.into_iter().find(|address| !state.links.values().any(|assigned| assigned == address));
        let address = address.ok_or_else(|| failed("the node's pod range is used up"))?;
        state.links.insert(pod_uid.to_owned(), address);
        Ok(vec![IpAddr::V4(address)])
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

    async fn set_pod_range(&self, range: (Ipv4Addr, u8)) -> Result<(), PortError> {
        self.range.send_replace(Some(range));
        Ok(())
    }

    fn pod_range(&self) -> watch::Receiver<Option<(Ipv4Addr, u8)>> {
        self.range.subscribe()
    }
}
