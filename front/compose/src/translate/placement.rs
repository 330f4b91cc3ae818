//! The node on which a service runs. A volume stays on its first node, so services that share volumes are placed together.

use std::net::IpAddr;

use corten_api::well_known::HOSTNAME_LABEL;
use serde_json::{Value, json};

use super::{Service, Translator, names};
use crate::load::{Node, network_owner, volume_sources};

/// How much a service needs the node that is this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Placement {
    Anywhere,
    /// It publishes ports, and localhost reaches only the pods of this node.
    Preferred,
    /// It has a bind mount, a device or a port on localhost.
    Required,
}

impl Placement {
    pub(super) fn of(service: &Node) -> Self {
        let ports = if service.text("network_mode") == Some("host") { &[] } else { service.items("ports") };
        let addresses = || ports.iter().filter_map(|port| port.text("host_ip").unwrap_or("0.0.0.0").parse().ok());
        if service.items("volumes").iter().any(|mount| mount.text("type") == Some("bind"))
            || !service.items("devices").is_empty()
            || addresses().any(|address: IpAddr| address.is_ipv4() && address.is_loopback())
        {
            Self::Required
        } else if addresses().any(|address| address.is_ipv4()) {
            Self::Preferred
        } else {
            Self::Anywhere
        }
    }

    /// Adds the constraint to a pod's spec.
    pub(crate) fn apply(self, node: &str, spec: &mut Value) {
        match self {
            Self::Anywhere => {}
            Self::Preferred => {
                let preference =
                    json!({"matchExpressions": [{"key": HOSTNAME_LABEL, "operator": "In", "values": [node]}]});
                spec["affinity"]["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"] =
                    json!([{"weight": 100, "preference": preference}]);
            }
            Self::Required => spec["nodeSelector"][HOSTNAME_LABEL] = json!(node),
        }
    }
}

/// The services that share volumes or a network namespace, directly or through others. They need not be selected.
#[derive(Clone)]
pub(crate) struct VolumeGroup {
    pub(crate) services: Vec<String>,
    /// The strictest of their placements.
    pub(crate) placement: Placement,
}

impl Translator<'_> {
    pub(super) fn volume_group(&self, service: &Service<'_>) -> VolumeGroup {
        let mut group = VolumeGroup { services: vec![service.name.to_owned()], placement: Placement::Anywhere };
        let defined = &self.project.defined;
        let refers_to = |service: &Node, other: &str| {
            let sources = volume_sources(service, defined).unwrap_or_default();
            network_owner(service, defined) == Some(other) || sources.iter().any(|(source, _)| *source == other)
        };
        let mut unvisited = vec![(service.name, service.node)];
        while let Some((name, member)) = unvisited.pop() {
            group.placement = group.placement.max(Placement::of(member));
            for (other_name, other) in defined.iter().filter(|(other, _)| *other != name) {
                let shares = named_volumes(member).any(|volume| named_volumes(other).any(|source| source == volume));
                let is_tied = shares || refers_to(member, other_name) || refers_to(other, name);
                if is_tied && !group.services.contains(other_name) {
                    group.services.push(other_name.clone());
                    unvisited.push((other_name, other));
                }
            }
        }
        group
    }

    /// Returns how much a service needs this machine, for itself or for those that use its network.
    pub(super) fn placement(&self, service: &Service<'_>) -> Placement {
        let followers = self
            .project
            .defined
            .values()
            .filter(|it| self.network_owner(it).is_some_and(|(name, _)| name == service.name));
        followers.map(Placement::of).fold(Placement::of(service.node), Ord::max)
    }
}

fn named_volumes(service: &Node) -> impl Iterator<Item = &str> {
    let volumes = service.items("volumes").iter().filter(|mount| mount.text("type") == Some("volume"));
    volumes.filter_map(|mount| mount.text("source"))
}

/// Returns Kubernetes' name of a CPU architecture.
pub(super) fn architecture(name: &str) -> &str {
    match name {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        name => name,
    }
}

/// Returns the architecture in a service's `platform`.
pub(crate) fn required_architecture<'a>(name: &str, service: &'a Node) -> anyhow::Result<Option<&'a str>> {
    match service.text("platform").unwrap_or_default().split('/').collect::<Vec<_>>()[..] {
        ["" | "linux"] => Ok(None),
        ["linux", name, ..] | [name @ ("amd64" | "arm64" | "x86_64" | "aarch64")] => Ok(Some(architecture(name))),
        _ => {
            let location = service.get("platform").unwrap_or(service);
            Err(location.error(format!("services.{name}.platform: only Linux images are supported")))
        }
    }
}

/// Keeps a pod off the node of its predecessor, and so off their volumes, until that has stopped. A ReplicaSet or Job
/// replaces a deleted or evicted pod at once.
pub(super) fn exclude_predecessor(service: &Service<'_>, metadata: &mut Value, spec: &mut Value) {
    // Without this label, the pod would also block a later version that starts first.
    metadata["labels"][names::EXCLUSIVE] = json!("true");
    let labels = json!({names::SERVICE: service.id, names::EXCLUSIVE: "true"});
    spec["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
        json!([{"labelSelector": {"matchLabels": labels}, "topologyKey": HOSTNAME_LABEL}]);
}
