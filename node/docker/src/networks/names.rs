//! The DNS records of one container: the names on its user-defined networks.

use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

use super::attachments::Attachment;
use super::definition::BRIDGE;
use super::registry::Registry;

pub(super) struct ContainerNames {
    pub(super) registry: Arc<Mutex<Registry>>,
    pub(super) container: String,
    /// `HostConfig.Dns`.
    pub(super) servers: Vec<IpAddr>,
}

impl ContainerNames {
    fn endpoints<'a>(&self, registry: &'a Registry) -> &'a [Attachment] {
        registry.members.get(&self.container).map_or(&[], |member| &member.endpoints)
    }
}

impl corten_network::Names for ContainerNames {
    /// The first network that has the name decides.
    fn addresses(&self, name: &str) -> Vec<IpAddr> {
        let registry = self.registry.lock();
        let on_network = |endpoint: &Attachment| {
            let link = endpoint.settings.links().into_iter().find(|link| link.alias.eq_ignore_ascii_case(name));
            let name = link.as_ref().map_or(name, |link| &link.container);
            let unqualified = name.strip_suffix(&endpoint.network.to_lowercase()).and_then(|it| it.strip_suffix('.'));
            let has_name = |known: &String| {
                [Some(name), unqualified]
                    .iter()
                    .flatten()
                    .any(|name| known.trim_end_matches('.').eq_ignore_ascii_case(name))
            };
            let peers = registry.endpoints(&endpoint.network_id);
            let peers = peers.filter(|(id, _, peer)| *id == name || peer.dns_names.iter().any(has_name));
            Some(Vec::from_iter(peers.flat_map(|(.., peer)| peer.addresses()))).filter(|found| !found.is_empty())
        };
        self.endpoints(&registry).iter().filter(|it| it.network != BRIDGE).find_map(on_network).unwrap_or_default()
    }

    fn name(&self, address: IpAddr) -> Option<String> {
        let registry = self.registry.lock();
        self.endpoints(&registry).iter().filter(|it| it.network != BRIDGE).find_map(|endpoint| {
            let found =
                registry.endpoints(&endpoint.network_id).find(|(.., peer)| peer.addresses().any(|it| it == address));
            found.map(|(_, member, _)| format!("{}.{}", member.name, endpoint.network))
        })
    }

    /// Queries must not carry data out of an internal network.
    fn may_forward(&self) -> bool {
        let registry = self.registry.lock();
        let interfaces = || self.endpoints(&registry).iter().filter_map(|endpoint| endpoint.interface.as_ref());
        let is_reachable = |server: &IpAddr| match server {
            IpAddr::V4(server) if interfaces().any(|interface| interface.address.contains(server)) => true,
            server => server.is_loopback(),
        };
        interfaces().any(|it| !it.internal) || (!self.servers.is_empty() && self.servers.iter().all(is_reachable))
    }
}
