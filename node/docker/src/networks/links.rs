//! Links on the default network, which has no DNS server: hosts entries and environment variables. Pure.

use std::net::Ipv4Addr;

use corten_network::Protocol;

use super::attachments::{Attachment, Attachments};
use super::definition::BRIDGE;
use super::ports::Port;
use super::registry::Running;

/// A link to another container, under an alias.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    /// A name or an ID.
    pub(crate) container: String,
    pub(crate) alias: String,
}

impl Link {
    /// Parses `name`, `name:alias` and `/name:/parent/alias`.
    pub(crate) fn parse(text: &str) -> Self {
        let (container, alias) = text.split_once(':').unwrap_or((text, text));
        let alias = alias.rsplit('/').next().unwrap_or_default();
        Self { container: container.trim_start_matches('/').to_owned(), alias: alias.to_owned() }
    }

    /// The line of the hosts file, if the target is on the default network.
    pub(super) fn hosts_line(&self, target: &Running) -> Option<String> {
        let name = if self.alias == target.name { String::new() } else { format!(" {}", target.name) };
        Some(format!("{}\t{} {}{name}", on_default_network(&target.endpoints)?.address()?, self.alias, target.hostname))
    }

    /// Returns a hosts file with the target's current address.
    pub(super) fn update_hosts(&self, hosts: &str, target: &Running) -> String {
        let Some(current) = self.hosts_line(target) else { return hosts.to_owned() };
        let is_link = |line: &str| line.split_whitespace().skip(1).take(2).eq([&self.alias, &target.hostname]);
        hosts.lines().flat_map(|line| [if is_link(line) { current.as_str() } else { line }, "\n"]).collect()
    }
}

impl Attachments {
    /// The links on the default network.
    pub(crate) fn links(&self) -> Vec<Link> {
        on_default_network(&self.endpoints).map(|endpoint| endpoint.settings.links()).unwrap_or_default()
    }

    /// Removes a link on the default network. Returns whether it existed.
    pub(crate) fn remove_link(&mut self, alias: &str) -> bool {
        let endpoint = self.endpoints.iter_mut().find(|endpoint| endpoint.network == BRIDGE);
        let Some(links) = endpoint.and_then(|endpoint| endpoint.settings.links.as_mut()) else { return false };
        links.extract_if(.., |text| Link::parse(text).alias == alias).count() > 0
    }

    /// The variables that describe this container, whose environment is `env`, to the container `parent`. `None` unless
    /// it has an address on the default network.
    pub(crate) fn link_variables(&self, parent: &str, alias: &str, env: &[String]) -> Option<Vec<String>> {
        let address = on_default_network(&self.endpoints)?.address()?;
        let mut variables = port_variables(address, self.exposed.iter().copied().collect());
        variables.push(format!("NAME=/{parent}/{alias}"));
        let is_shared =
            |entry: &&String| entry.split_once('=').is_some_and(|(name, _)| !["HOME", "PATH"].contains(&name));
        variables.extend(env.iter().filter(is_shared).map(|entry| format!("ENV_{entry}")));
        let prefix = alias.to_uppercase().replace('-', "_");
        Some(variables.into_iter().map(|variable| format!("{prefix}_{variable}")).collect())
    }
}

pub(super) fn on_default_network(endpoints: &[Attachment]) -> Option<&Attachment> {
    endpoints.iter().find(|endpoint| endpoint.network == BRIDGE)
}

fn port_variables(address: Ipv4Addr, mut ports: Vec<Port>) -> Vec<String> {
    ports.sort_by_key(|(number, protocol)| (*protocol != Protocol::Tcp, protocol.name(), *number));
    let url = |(number, protocol): Port| format!("{}://{address}:{number}", protocol.name());
    let key = |(number, protocol): Port| format!("PORT_{number}_{}", protocol.name().to_uppercase());
    let mut variables = Vec::from_iter(ports.first().map(|port| format!("PORT={}", url(*port))));
    for &port in &ports {
        let values = [
            ("", url(port)),
            ("_ADDR", address.to_string()),
            ("_PORT", port.0.to_string()),
            ("_PROTO", port.1.name().to_owned()),
        ];
        variables.extend(values.map(|(suffix, value)| format!("{}{suffix}={value}", key(port))));
    }
    for range in ports.chunk_by(|a, b| a.1 == b.1 && b.0 - a.0 == 1) {
        let [first, .., last] = *range else { continue };
        for (end, port) in [("START", first), ("END", last)] {
            variables.extend([
                format!("{}_{end}={}", key(first), url(port)),
                format!("{}_PORT_{end}={}", key(first), port.0),
            ]);
        }
    }
    variables
}
