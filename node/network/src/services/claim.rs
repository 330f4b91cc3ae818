//! A frontend's forwarding behaviour, and the set elements that implement it. Pure.

use super::tables::{Element, Frontend, SetId, Tables, Target, TrafficClass};
use crate::Range;

/// The origin of a frontend, in order of precedence. Assigned addresses come before those that a user can choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Dns,
    ClusterIp,
    LoadBalancer,
    /// A load balancer on the address of another node. It applies only to this node's pods.
    OtherNode,
    NodePort,
    HostPort,
    ExternalIp,
}

/// The behaviour that a Service or pod requests for a frontend. If several do, only one claim takes effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) kind: Kind,
    /// Creation time of the Service, in seconds. Among claims of one kind, the oldest wins.
    pub(super) created: i64,
    pub(super) targets: Vec<Target>,
    /// The endpoints for clients outside the cluster, if their address is preserved.
    pub(super) local: Option<Vec<Target>>,
    /// The endpoints for loopback clients, if some of `targets` are on other nodes. The kernel routes a packet from
    /// 127.0.0.0/8 only to links with `route_localnet`.
    pub(super) loopback: Option<Vec<Target>>,
    /// Session affinity timeout in seconds.
    pub(super) affinity: Option<u32>,
    /// The allowed source ranges; `None` if unrestricted.
    pub(super) clients: Option<Vec<Range>>,
}

impl Claim {
    pub(super) fn new(kind: Kind, targets: Vec<Target>) -> Self {
        Self { kind, created: 0, targets, local: None, loopback: None, affinity: None, clients: None }
    }

    /// Adds the elements whose key contains the frontend.
    pub(super) fn write(&self, frontend: Frontend, tables: &mut Tables) {
        if matches!(self.kind, Kind::Dns | Kind::ClusterIp) {
            // Without endpoints nothing is added: traffic to the service CIDR that is not redirected is rejected.
            let class = if frontend.is_all_ports() { TrafficClass::AllPorts } else { TrafficClass::Internal };
            return self.write_slots(class, frontend, &self.targets, tables);
        }
        if self.local.is_some() && !self.targets.is_empty() && self.kind != Kind::HostPort {
            self.write_slots(TrafficClass::Pods, frontend, &self.targets, tables);
        }
        if self.kind == Kind::OtherNode {
            return;
        }
        if self.kind == Kind::LoadBalancer && !frontend.address.is_unspecified() {
            tables.add(SetId::Balancers, Element::Frontend(frontend), None);
        }
        if let Some(clients) = &self.clients {
            tables.add(SetId::Guarded, Element::Frontend(frontend), None);
            clients.iter().for_each(|range| tables.add(SetId::Allowed, Element::Clients(*range, frontend), None));
        }
        if self.targets.is_empty() {
            return tables.add(SetId::Refused, Element::Frontend(frontend), None);
        }
        self.write_slots(TrafficClass::External, frontend, &self.targets, tables);
        match self.local.as_deref() {
            Some([]) => tables.add(SetId::Dropped, Element::Frontend(frontend), None),
            Some(local) => self.write_slots(TrafficClass::ExternalLocal, frontend, local, tables),
            None => {}
        }
        if let Some(targets) = self.loopback.as_ref().filter(|_| frontend.address.is_unspecified()) {
            self.write_slots(TrafficClass::Loopback, frontend, targets, tables);
        }
    }

    /// Every endpoint that some client can reach, possibly more than once.
    pub(super) fn all_targets(&self) -> impl Iterator<Item = &Target> {
        self.targets.iter().chain([&self.local, &self.loopback].into_iter().flatten().flatten())
    }

    /// The endpoints that loopback clients reach.
    pub(super) fn loopback_targets(&self) -> &[Target] {
        self.loopback.as_ref().unwrap_or(&self.targets)
    }

    fn write_slots(&self, class: TrafficClass, frontend: Frontend, targets: &[Target], tables: &mut Tables) {
        let set = SetId::Slots { class, count: targets.len() as u32, affinity: self.affinity };
        for (slot, target) in (0..).zip(targets) {
            tables.add(set, Element::Slot(frontend, slot), Some(*target));
            if let Some(affinity) = self.affinity {
                tables.add(SetId::Sticky { class, affinity }, Element::Sticky(frontend, target.tag()), Some(*target));
            }
        }
    }
}
