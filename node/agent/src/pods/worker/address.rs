//! Keeps a pod's addresses in line with the node's pod CIDRs, which change when the node registers again or gains a family.

use std::net::IpAddr;
use std::time::Duration;

use corten_api::ip_family::{IpFamily, in_range};

use super::Worker;
use crate::pods::admission::host_ports;
use crate::pods::model::Sandbox;
use crate::ports::{PodRange, PortError};

/// Time for rewriting `/etc/hosts`, which waits behind other work on the pod's volumes.
const HOSTS_TIMEOUT: Duration = Duration::from_secs(10);

impl Worker {
    /// Checks once for each state of the CIDRs, because a host without IPv6 never gives an address of that family.
    pub(super) async fn check_addresses(&mut self) {
        if self.observed.sandbox != Sandbox::Ready || *self.pod_ranges.borrow() == self.checked_ranges {
            return;
        }
        self.checked_ranges.clone_from(&self.pod_ranges.borrow());
        let Some(spec) = &self.pod.spec else { return };
        let ips = &self.observed.ips;
        if self.is_ending() || spec.host_network == Some(true) || ips.is_empty() || self.checked_ranges.is_empty() {
            return;
        }
        // The old address is routed to another node, or to none, although the pod's probes still succeed.
        if let Some((network, prefix)) =
            self.checked_ranges.iter().find(|range| ips.iter().any(|ip| is_outside(*ip, **range)))
        {
            let message = format!("The node's pod CIDR is now {network}/{prefix}, so the pod gets a new address.");
            self.events.normal(None, "SandboxChanged", message);
            // Programs may have read their address at startup, but those that run to completion must not run twice.
            self.observed.restarting_all |= spec.restart_policy.as_deref().is_none_or(|policy| policy == "Always");
            self.observed.sandbox = Sandbox::Failed { until: self.now() };
            self.reattach_network = true;
        } else if ips.len() != self.checked_ranges.len()
            && let Err(error) = Box::pin(self.update_families()).await
        {
            tracing::debug!(%error, "cannot update the pod's addresses; setting up its sandbox again");
            // That has the same steps, with events and a backoff, and leaves the containers running.
            self.observed.sandbox = Sandbox::Failed { until: self.now() };
        }
    }

    /// Gives the running pod an address in each of the node's families.
    async fn update_families(&mut self) -> Result<(), PortError> {
        let network = &self.shared.config.network;
        let Some(netns) = &self.netns else { return Ok(()) };
        let ips = network.attach(&self.uid, netns).await?;
        if ips == self.observed.ips {
            return Ok(());
        }
        network.expose(&self.uid, &host_ports(&self.pod)).await?;
        if let Some(volumes) = &self.volumes {
            let ips = ips.clone();
            volumes.run_blocking(HOSTS_TIMEOUT, move |volumes| volumes.set_ips(ips)).await?;
        }
        self.observed.ips = ips;
        self.save(None);
        Ok(())
    }
}

/// Whether the address is of the range's family, but not in it.
fn is_outside(address: IpAddr, range: PodRange) -> bool {
    IpFamily::of(range.0).contains(address) && !in_range(range, address)
}
