//! Gives a pod a new address when its node has registered again and received another pod CIDR.

use std::net::{IpAddr, Ipv4Addr};

use super::Worker;
use crate::pods::model::{Sandbox, final_phase};

impl Worker {
    /// The old address is routed to another node, or to none, although the pod's probes still succeed.
    pub(super) fn check_address(&mut self) {
        let current = *self.pod_range.borrow();
        let Some((range, spec)) = current.zip(self.pod.spec.as_ref()) else { return };
        if self.observed.sandbox != Sandbox::Ready || self.checked_range.replace(range) == Some(range) {
            return;
        }
        let is_ending = self.observed.stop_deadline().is_some() || final_phase(&self.pod, &self.observed).is_some();
        if is_ending || spec.host_network == Some(true) || !self.observed.ips.iter().any(|ip| is_outside(*ip, range)) {
            return;
        }
        let (network, prefix) = range;
        let message = format!("The node's pod CIDR is now {network}/{prefix}, so the pod gets a new address.");
        self.events.normal(None, "SandboxChanged", message);
        // Programs may have read their address at startup, but those that run to completion must not run twice.
        self.observed.restarting_all |= spec.restart_policy.as_deref().is_none_or(|policy| policy == "Always");
        self.observed.sandbox = Sandbox::Failed { until: self.now() };
        self.reattach_network = true;
    }
}

fn is_outside(address: IpAddr, (network, prefix): (Ipv4Addr, u8)) -> bool {
    let IpAddr::V4(address) = address else { return false };
    (address.to_bits() ^ network.to_bits()).leading_zeros() < u32::from(prefix)
}
