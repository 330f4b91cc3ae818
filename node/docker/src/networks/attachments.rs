//! The network settings and endpoints of a container, as stored and as the API shows them. Pure.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use corten_network::PublishedPort;
use ipnet::{Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::Mode;
use super::definition::{BRIDGE, HOST, PREDEFINED};
use super::files::Dns;
use super::ports::{self, Binding, Port};
use super::settings::EndpointSettings;

/// The network settings and endpoints of one container. Part of the container's record.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Attachments {
    pub(super) mode: String,
    /// In the order in which they were connected.
    pub(super) endpoints: Vec<Attachment>,
    pub(super) exposed: BTreeSet<Port>,
    pub(super) bindings: Vec<Binding>,
    pub(super) dns: Dns,
    /// Names and address.
    pub(super) extra_hosts: Vec<(String, String)>,
    /// Set while the container runs, as are the following fields.
    pub(super) sandbox_id: String,
    pub(super) sandbox_key: String,
    pub(super) has_dns_server: bool,
    pub(super) published: Vec<PublishedPort>,
}

/// A container's membership in one network.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Attachment {
    /// The network's name, or the term that the user gave for a network that did not exist.
    pub(super) network: String,
    pub(super) settings: EndpointSettings,
    /// Set from the first connection on, as are the DNS names.
    pub(super) network_id: String,
    pub(super) dns_names: Vec<String>,
    /// Set while the container runs.
    pub(super) endpoint_id: String,
    /// Set while the container runs, on a bridge network.
    pub(super) interface: Option<Interface>,
}

/// A network interface in a container.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Interface {
    pub(super) name: String,
    /// The address, with the prefix length of its subnet.
    pub(super) address: Ipv4Net,
    pub(super) mac: [u8; 6],
    pub(super) gateway: Ipv4Addr,
    pub(super) internal: bool,
    #[serde(default)]
    pub(super) ipv6: Option<Ipv6Interface>,
}

/// The IPv6 configuration of an interface.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Ipv6Interface {
    pub(super) address: Ipv6Net,
    pub(super) gateway: Ipv6Addr,
}

impl Interface {
    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        [IpAddr::V4(self.address.addr())].into_iter().chain(self.ipv6.map(|it| IpAddr::V6(it.address.addr())))
    }
}

/// The network of a pod, to be shown as that of a container.
pub(crate) struct PodNetwork<'a> {
    /// `HostConfig.NetworkMode`.
    pub(crate) mode: String,
    /// The name and the ID of each network.
    pub(crate) networks: Vec<(String, String)>,
    /// Its names on all of them.
    pub(crate) names: Vec<String>,
    pub(crate) address: Option<Ipv4Addr>,
    /// Such as `80/tcp`. Invalid ones are left out.
    pub(crate) exposed: &'a BTreeSet<String>,
    pub(crate) published: Vec<PublishedPort>,
}

impl From<PodNetwork<'_>> for Attachments {
    fn from(PodNetwork { mode, networks, names, address, exposed, published }: PodNetwork<'_>) -> Self {
        // A pod's router is on no network, so it is not shown, as on an internal one.
        let interface = address.map(|address| Interface {
            name: "eth0".to_owned(),
            address: address.into(),
            mac: [0; 6],
            gateway: Ipv4Addr::UNSPECIFIED,
            internal: true,
            ipv6: None,
        });
        let endpoints = networks.into_iter().map(|(network, network_id)| {
            let (dns_names, interface) = (names.clone(), interface.clone());
            Attachment { network, network_id, dns_names, interface, ..Attachment::default() }
        });
        let exposed = exposed.iter().filter_map(|key| ports::parse_key(key).ok());
        let exposed = exposed.flat_map(|(numbers, protocol)| numbers.map(move |number| (number, protocol))).collect();
        Self { mode, endpoints: endpoints.collect(), exposed, published, ..Self::default() }
    }
}

impl Attachments {
    pub(crate) fn mode(&self) -> Mode<'_> {
        match self.mode.strip_prefix("container:") {
            Some(name) => Mode::Container(name),
            None if self.mode == HOST => Mode::Host,
            None => Mode::Private,
        }
    }

    /// Returns `NetworkSettings` for inspect. The list uses its field `Networks`.
    pub(crate) fn inspect(&self) -> Value {
        let networks: Map<_, _> = self.endpoints.iter().map(|it| (it.network.clone(), it.to_json())).collect();
        let default = networks.get(BRIDGE).cloned().unwrap_or_else(|| Attachment::default().to_json());
        json!({
            "Bridge": "",
            "SandboxID": self.sandbox_id,
            "SandboxKey": self.sandbox_key,
            "Ports": ports::to_map(self.open_ports(), &self.published),
            "HairpinMode": false,
            "LinkLocalIPv6Address": "",
            "LinkLocalIPv6PrefixLen": 0,
            "SecondaryIPAddresses": null,
            "SecondaryIPv6Addresses": null,
            "EndpointID": default["EndpointID"],
            "Gateway": default["Gateway"],
            "GlobalIPv6Address": "",
            "GlobalIPv6PrefixLen": 0,
            "IPAddress": default["IPAddress"],
            "IPPrefixLen": default["IPPrefixLen"],
            "IPv6Gateway": "",
            "MacAddress": default["MacAddress"],
            "Networks": networks,
        })
    }

    /// Returns `Ports` for the container list.
    pub(crate) fn ports(&self) -> Vec<Value> {
        ports::to_list(self.open_ports(), &self.published)
    }

    fn open_ports(&self) -> &BTreeSet<Port> {
        static NO_PORTS: BTreeSet<Port> = BTreeSet::new();
        if self.interfaces().next().is_some() { &self.exposed } else { &NO_PORTS }
    }

    pub(super) fn is_running(&self) -> bool {
        !self.sandbox_id.is_empty()
    }

    pub(super) fn interfaces(&self) -> impl Iterator<Item = &Interface> {
        self.endpoints.iter().filter_map(|endpoint| endpoint.interface.as_ref())
    }

    /// The endpoint that has the IPv4 default route and the published ports.
    pub(super) fn gateway(&self) -> Option<&Attachment> {
        self.preferred(|_| true)
    }

    /// The routers of the IPv4 and the IPv6 default route.
    pub(super) fn routers(&self) -> [Option<IpAddr>; 2] {
        let ipv4 = self.gateway().and_then(|it| Some(it.interface.as_ref()?.gateway.into()));
        [ipv4, self.preferred(|it| it.ipv6().is_some()).and_then(|it| Some(it.ipv6()?.gateway.into()))]
    }

    /// Chooses among the endpoints that are not internal, as Docker does: by priority, IPv6, and the network's name.
    fn preferred(&self, filter: impl Fn(&Attachment) -> bool) -> Option<&Attachment> {
        let external = self.endpoints.iter().filter(|it| it.interface.as_ref().is_some_and(|it| !it.internal));
        external
            .filter(|it| filter(it))
            .min_by_key(|it| (Reverse(it.settings.gw_priority), it.ipv6().is_none(), &it.network))
    }

    pub(super) fn clear_runtime_state(&mut self) {
        (self.sandbox_id, self.sandbox_key, self.has_dns_server, self.published) = Default::default();
        self.endpoints.iter_mut().for_each(|endpoint| (endpoint.endpoint_id, endpoint.interface) = Default::default());
    }
}

impl Attachment {
    pub(super) fn new(network: String, settings: EndpointSettings) -> Self {
        Self { network, settings, ..Self::default() }
    }

    pub(super) fn address(&self) -> Option<Ipv4Addr> {
        self.interface.as_ref().map(|interface| interface.address.addr())
    }

    pub(super) fn ipv6(&self) -> Option<Ipv6Interface> {
        self.interface.as_ref()?.ipv6
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.interface.iter().flat_map(Interface::addresses)
    }

    pub(super) fn mac_text(&self) -> String {
        let mac = self.interface.as_ref().map(|interface| interface.mac).or_else(|| self.settings.mac());
        mac.map(|mac| mac.map(|byte| format!("{byte:02x}")).join(":")).unwrap_or_default()
    }

    fn to_json(&self) -> Value {
        let (mut document, interface) = (json!(self.settings), self.interface.as_ref());
        let external = interface.filter(|it| !it.internal);
        for (key, value) in [
            ("MacAddress", json!(self.mac_text())),
            ("NetworkID", json!(self.network_id)),
            ("EndpointID", json!(self.endpoint_id)),
            ("Gateway", text(external.map(|it| it.gateway))),
            ("IPAddress", text(self.address())),
            ("IPPrefixLen", json!(interface.map_or(0, |it| it.address.prefix_len()))),
            ("IPv6Gateway", text(external.and_then(|it| it.ipv6).map(|it| it.gateway))),
            ("GlobalIPv6Address", text(self.ipv6().map(|it| it.address.addr()))),
            ("GlobalIPv6PrefixLen", json!(self.ipv6().map_or(0, |it| it.address.prefix_len()))),
            ("DNSNames", json!(Some(&self.dns_names).filter(|names| !names.is_empty()))),
        ] {
            document[key] = value;
        }
        if self.network == BRIDGE {
            document["Links"] = Value::Null; // they are in `HostConfig`
        }
        document
    }
}

/// Adds a container's short ID and host name to the aliases in its `NetworkSettings`, as the API did before 1.45.
pub(crate) fn add_implicit_aliases(settings: &mut Value, id: &str, hostname: &str) {
    let networks = settings["Networks"].as_object_mut().into_iter().flatten();
    for (_, endpoint) in networks.filter(|(name, _)| !PREDEFINED.contains(&name.as_str())) {
        let mut aliases = endpoint["Aliases"].as_array().cloned().unwrap_or_default();
        for alias in [json!(crate::ids::short(id)), json!(hostname)] {
            if !aliases.contains(&alias) {
                aliases.push(alias);
            }
        }
        endpoint["Aliases"] = json!(aliases);
    }
}

/// The API shows a missing address as an empty string.
pub(super) fn text(address: Option<impl ToString>) -> Value {
    json!(address.map(|it| it.to_string()).unwrap_or_default())
}
