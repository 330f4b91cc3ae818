//! Validates the network settings of a container. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Requested;
use super::attachments::{Attachment, Attachments};
use super::definition::{BRIDGE, Definition, HOST, NONE};
use super::files::{Dns, HOST_GATEWAY};
use super::ipam::{Address, Pool};
use super::links::Link;
use super::ports::{self, HostBinding};
use super::registry::Registry;
use crate::error::{Error, Result};
use crate::filters::Labels;
use crate::http::go_json;

pub(super) const NONE_IS_EXCLUSIVE: &str =
    "container cannot be connected to multiple networks with one of the networks in private (none) mode";
pub(super) const SHARED_IS_EXCLUSIVE: &str =
    "container sharing network namespace with another container or host cannot be connected to any other network";
pub(crate) const HOST_HAS_NO_LINKS: &str =
    "host type networking can't be used with links. This would result in undefined behavior";
const INTERFACE_NAME: &str = "com.docker.network.endpoint.ifname";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HostConfig {
    network_mode: String,
    port_bindings: BTreeMap<String, Vec<HostBinding>>,
    publish_all_ports: bool,
    dns: Vec<String>,
    dns_search: Vec<String>,
    dns_options: Vec<String>,
    extra_hosts: Vec<String>,
    links: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct NetworkingConfig {
    endpoints_config: BTreeMap<String, Option<EndpointSettings>>,
}

/// The part of an endpoint that the user chooses.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct EndpointSettings {
    #[serde(rename = "IPAMConfig")]
    ipam_config: Option<IpamConfig>,
    pub(super) links: Option<Vec<String>>,
    aliases: Option<Vec<String>>,
    mac_address: String,
    driver_opts: Option<Labels>,
    pub(super) gw_priority: i64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct IpamConfig {
    #[serde(rename = "IPv4Address", skip_serializing_if = "String::is_empty")]
    ipv4: String,
    #[serde(rename = "IPv6Address", skip_serializing_if = "String::is_empty")]
    ipv6: String,
    #[serde(rename = "LinkLocalIPs", skip_serializing_if = "Vec::is_empty")]
    link_local: Vec<String>,
}

impl EndpointSettings {
    pub(super) fn address(&self) -> Option<Ipv4Addr> {
        self.ipam_config.as_ref()?.ipv4.parse().ok()
    }

    pub(super) fn ipv6_address(&self) -> Option<Ipv6Addr> {
        self.ipam_config.as_ref()?.ipv6.parse().ok().filter(|address: &Ipv6Addr| address.to_ipv4_mapped().is_none())
    }

    pub(super) fn link_local(&self) -> Vec<IpAddr> {
        self.ipam_config.iter().flat_map(|ipam| &ipam.link_local).filter_map(|text| parse_link_local(text)).collect()
    }

    pub(super) fn mac(&self) -> Option<[u8; 6]> {
        let bytes = self.mac_address.split([':', '-']).map(|byte| u8::from_str_radix(byte, 16).ok());
        bytes.collect::<Option<Vec<u8>>>()?.try_into().ok().filter(|mac: &[u8; 6]| mac[0] & 1 == 0 && *mac != [0; 6])
    }

    pub(super) fn aliases(&self) -> &[String] {
        self.aliases.as_deref().unwrap_or_default()
    }

    pub(super) fn interface(&self) -> Option<&String> {
        self.driver_opts.as_ref()?.get(INTERFACE_NAME)
    }

    pub(super) fn links(&self) -> Vec<Link> {
        self.links.iter().flatten().map(|text| Link::parse(text)).collect()
    }

    /// Without a network, only the syntax is checked.
    pub(super) fn validate(&self, network: Option<&Definition>) -> Result<()> {
        let invalid = |problem: String| Err(Error::bad_request(format!("invalid endpoint settings:\n{problem}")));
        let ipam = self.ipam_config.clone().unwrap_or_default();
        let mut options = self.driver_opts.iter().flatten().map(|(key, _)| key);
        if let Some(key) = options.find(|key| key.starts_with("com.docker.network.") && *key != INTERFACE_NAME) {
            return Err(Error::unsupported(format_args!("the endpoint option {key}")));
        }
        if let Some(name) = self.interface().filter(|it| !is_word(it) || it.len() > 15 || it.contains(['/', ':', '%']))
        {
            return invalid(format!("invalid interface name {name:?}"));
        }
        if let Some(link) = self.links().iter().find(|link| !is_word(&link.container) || !is_word(&link.alias)) {
            return invalid(format!("invalid link {:?}", format!("{}:{}", link.container, link.alias)));
        }
        if !self.mac_address.is_empty() && self.mac().is_none() {
            return invalid(format!("invalid MAC address {}", self.mac_address));
        }
        if !ipam.ipv4.is_empty() && self.address().is_none() {
            return invalid(format!("invalid IPv4 address: {}", ipam.ipv4));
        }
        if !ipam.ipv6.is_empty() && self.ipv6_address().is_none() {
            return invalid(format!("invalid IPv6 address: {}", ipam.ipv6));
        }
        if let Some(text) = ipam.link_local.iter().find(|text| parse_link_local(text).is_none()) {
            return invalid(format!("invalid link-local IP address: {text}"));
        }
        let Some(network) = network else { return Ok(()) };
        if network.is_predefined() && !self.aliases().is_empty() {
            return invalid("network-scoped alias is supported only for containers in user defined networks".into());
        }
        let problem = address_problem(self.address(), network, network.pool.as_ref());
        problem
            .or_else(|| address_problem(self.ipv6_address(), network, network.ipv6_pool.as_ref()))
            .map_or(Ok(()), invalid)
    }
}

/// Returns why a container cannot have a static address on a network.
fn address_problem<A: Address>(address: Option<A>, network: &Definition, pool: Option<&Pool<A>>) -> Option<String> {
    let address: IpAddr = address?.into();
    match pool.filter(|pool| pool.is_explicit) {
        _ if network.is_predefined() => {
            Some("user specified IP address is supported on user defined networks only".into())
        }
        None => Some(
            "user specified IP address is supported only when connecting to networks with user configured subnets"
                .into(),
        ),
        Some(pool) if pool.subnet.contains(&address) => None,
        Some(_) => Some(format!("no configured subnet or ip-range contain the IP address {address}")),
    }
}

fn parse_link_local(text: &str) -> Option<IpAddr> {
    text.parse().ok().filter(|address| match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    })
}

/// A network that does not exist yet is looked up again at the start, as in Docker.
pub(super) fn prepare(requested: Requested<'_>, registry: &Registry) -> Result<Attachments> {
    let host: HostConfig = decode(requested.host_config.clone())?;
    let mode = default_to_bridge(&host.network_mode).to_owned();
    check_mode(&mode, &host)?;
    let (exposed, bindings) = ports::parse(&requested.exposed_ports, &host.port_bindings, host.publish_all_ports)?;
    let name_of =
        |term: &str| registry.find(default_to_bridge(term)).map_or_else(|_| term.to_owned(), |it| it.name.clone());
    let networking: NetworkingConfig = decode(requested.networking_config)?;
    let endpoints = networking.endpoints_config.into_iter();
    let mut endpoints: BTreeMap<_, _> = endpoints.map(|(term, it)| (name_of(&term), it.unwrap_or_default())).collect();
    let (mut primary, is_shared) = (name_of(&mode), mode.starts_with("container:"));
    // Without an explicit mode, the listed networks replace the default one.
    if ["", "default"].contains(&host.network_mode.as_str()) && !endpoints.contains_key(BRIDGE) {
        primary = endpoints.keys().next().cloned().unwrap_or(primary);
    }
    let mut first = endpoints.remove(&primary).unwrap_or_default();
    let uses = |name: &str| !endpoints.is_empty() && (primary == name || endpoints.contains_key(name));
    if uses(HOST) || (is_shared && !endpoints.is_empty()) {
        return Err(Error::bad_request(SHARED_IS_EXCLUSIVE));
    } else if uses(NONE) {
        return Err(Error::bad_request(NONE_IS_EXCLUSIVE));
    }
    if first.mac_address.is_empty() {
        requested.mac_address.clone_into(&mut first.mac_address);
    }
    if !first.mac_address.is_empty() && (is_shared || primary == HOST) {
        return Err(Error::bad_request("conflicting options: mac-address and the network mode"));
    }
    if !host.links.is_empty() && first.links().is_empty() {
        first.links = Some(host.links.clone());
    }
    let mode = if primary == HOST { primary.clone() } else { mode };
    let mut all = Vec::new();
    for (network, settings) in [(primary, first)].into_iter().chain(endpoints) {
        settings.validate(registry.find(&network).ok()).map_err(|error| {
            Error::new(error.status, format!("invalid config for network {network}: {}", error.message))
        })?;
        all.extend((!is_shared && !requested.network_disabled).then(|| Attachment::new(network, settings)));
    }
    let extra_hosts = host.extra_hosts.iter().map(|entry| parse_extra_host(entry)).collect::<Result<_>>()?;
    let dns = parse_dns(host)?;
    Ok(Attachments { mode, endpoints: all, exposed, bindings, dns, extra_hosts, ..Attachments::default() })
}

pub(super) fn decode<T: DeserializeOwned + Default>(value: Value) -> Result<T> {
    let decoded = go_json::from_value::<Option<T>>(value);
    decoded.map(Option::unwrap_or_default).map_err(|error| Error::bad_request(format!("invalid JSON: {error}")))
}

/// Whether a `NetworkMode` selects the default network.
pub(crate) fn is_default_network(mode: &str) -> bool {
    default_to_bridge(mode) == BRIDGE
}

/// Checks the settings that a container in another's network namespace may have only from its image.
pub(crate) fn check_shared_namespace(mode: &str, has_hostname: bool, exposes_ports: bool) -> Result<()> {
    let conflict = match (has_hostname, exposes_ports) {
        _ if !mode.starts_with("container:") => return Ok(()),
        (true, _) => "hostname and the network mode",
        (_, true) => "port exposing and the container type network mode",
        _ => return Ok(()),
    };
    Err(Error::bad_request(format!("conflicting options: {conflict}")))
}

fn default_to_bridge(mode: &str) -> &str {
    if ["", "default"].contains(&mode) { BRIDGE } else { mode }
}

fn check_mode(mode: &str, host: &HostConfig) -> Result<()> {
    if ["container", "container:"].contains(&mode) {
        return Err(Error::bad_request("invalid network mode: invalid container format container:<name|id>"));
    }
    let (is_shared, has_links) = (mode.starts_with("container:"), !host.links.is_empty());
    let has_ports = host.publish_all_ports || !host.port_bindings.is_empty();
    let conflicts = [
        (mode == HOST && has_links, HOST_HAS_NO_LINKS),
        (
            is_shared && has_links,
            "container type network can't be used with links. This would result in undefined behavior",
        ),
        (is_shared && !host.dns.is_empty(), "dns and the network mode"),
        (is_shared && !host.extra_hosts.is_empty(), "custom host-to-IP mapping and the network mode"),
        (is_shared && has_ports, "port publishing and the container type network mode"),
    ];
    let conflict = conflicts.iter().find(|(applies, _)| *applies);
    conflict.map_or(Ok(()), |(_, text)| Err(Error::bad_request(format!("conflicting options: {text}"))))
}

fn parse_dns(host: HostConfig) -> Result<Dns> {
    let parse = |text: &String| text.parse().map_err(|_| Error::bad_request(format!("invalid DNS server: {text:?}")));
    if let Some(word) = host.dns_search.iter().chain(&host.dns_options).find(|word| !is_word(word)) {
        return Err(Error::bad_request(format!("invalid DNS search domain or option: {word:?}")));
    }
    Ok(Dns {
        servers: host.dns.iter().map(parse).collect::<Result<_>>()?,
        search: host.dns_search,
        options: host.dns_options,
    })
}

/// Returns the names, which may be several, and the address.
fn parse_extra_host(entry: &str) -> Result<(String, String)> {
    let parts = entry.split_once(['=', ':']).filter(|(names, _)| names.split(' ').all(is_word));
    let (names, address) = parts.ok_or_else(|| Error::bad_request(format!("bad format for add-host: {entry:?}")))?;
    let address = address.trim_matches(['[', ']']);
    if address != HOST_GATEWAY && address.parse::<IpAddr>().is_err() {
        return Err(Error::bad_request(format!("invalid IP address in add-host: {address:?}")));
    }
    Ok((names.to_owned(), address.to_owned()))
}

/// Whether text stays one word in hosts and resolv.conf.
fn is_word(text: &str) -> bool {
    !text.is_empty() && !text.contains(|it: char| it.is_whitespace() || it.is_control())
}
