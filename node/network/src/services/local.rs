//! Serves ports on all of the node's addresses, including loopback, without hiding the host's own listeners. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use super::claim::{Claim, Kind};
use super::tables::Frontend;
use crate::IpFamily;

/// The claims that can apply to one port on every address of the node.
pub(super) struct LocalPort<'a> {
    /// The claim for any address: a node port or a host port.
    any: Option<&'a Arc<Claim>>,
    /// The load balancer on the node's primary address.
    balancer: Option<(IpAddr, &'a Arc<Claim>)>,
}

impl<'a> LocalPort<'a> {
    /// Takes the winning claims for any address and for the primary one.
    pub(super) fn new(any: Option<&'a Arc<Claim>>, primary: Option<(IpAddr, &'a Arc<Claim>)>) -> Self {
        // Without endpoints the kernel refuses connections by itself.
        let balancer = primary.filter(|(_, claim)| claim.kind == Kind::LoadBalancer && !claim.targets.is_empty());
        Self { any, balancer }
    }

    /// The claim in effect for any address. A load balancer extends to the node's other addresses.
    pub(super) fn on_any_address(&self, frontend: Frontend, listeners: &BTreeSet<Frontend>) -> Option<&'a Arc<Claim>> {
        let is_free = !listeners.contains(&frontend.on_any_address());
        self.any.or(self.balancer.map(|(_, claim)| claim)).filter(|_| is_free)
    }

    /// Whether a claim for one of the node's addresses takes effect. Its rule would hide the claim for any address.
    pub(super) fn admits(&self, frontend: Frontend, claim: &Claim, listeners: &BTreeSet<Frontend>) -> bool {
        let is_free = !listeners.contains(&frontend) && !listeners.contains(&frontend.on_any_address());
        let hides_balancer = claim.kind == Kind::ExternalIp
            && self.balancer.is_some_and(|(_, balancer)| balancer.targets != claim.targets);
        is_free && !hides_balancer && self.any.is_none_or(|any| claim.kind <= any.kind)
    }

    /// Whether the claim for any address must not apply to this frontend.
    pub(super) fn excludes(&self, frontend: Frontend, listeners: &BTreeSet<Frontend>) -> bool {
        let claim = self.on_any_address(frontend, listeners);
        let extended_from = self.balancer.filter(|_| self.any.is_none() && claim.is_some()).map(|(address, _)| address);
        let is_only_remote = claim.is_some_and(|claim| claim.loopback.as_ref().is_some_and(Vec::is_empty));
        match frontend.address {
            address if address.is_unspecified() => false,
            address if address == IpFamily::V4.localhost() && is_only_remote => true,
            // The primary address has its own entry; a packet that passed it is meant for a host program.
            address if extended_from == Some(address) => true,
            _ => claim.is_some() && listeners.contains(&frontend),
        }
    }
}
