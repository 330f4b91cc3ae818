//! The content of a container's hosts and resolv.conf. Pure.

use std::net::{IpAddr, Ipv4Addr};

use corten_base::ResolvConf;
use corten_network::EMBEDDED_DNS;
use serde::{Deserialize, Serialize};

use super::attachments::{Attachments, Interface};
use super::links::on_default_network;

/// The address of an extra host that stands for this machine.
pub(crate) const HOST_GATEWAY: &str = "host-gateway";
/// The start of the hosts file in a private network namespace.
pub(super) const STANDARD_HOSTS: &str = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n\
    fe00::\tip6-localnet\nff00::\tip6-mcastprefix\nff02::1\tip6-allnodes\nff02::2\tip6-allrouters\n";

/// The resolver settings that override the host's.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Dns {
    pub(super) servers: Vec<IpAddr>,
    pub(super) search: Vec<String>,
    pub(super) options: Vec<String>,
}

/// The name servers that a container can reach.
#[derive(Clone, Copy)]
pub(super) enum Resolver {
    /// It shares the host's network namespace.
    Host,
    /// The host's servers with routable IPv4 addresses. Without any, this one forwards to the others.
    Routable {
        fallback: Ipv4Addr,
    },
    Embedded,
}

pub(super) fn resolv_conf(host_file: &str, overrides: &Dns, resolver: Resolver) -> String {
    let ResolvConf { nameservers: mut servers, searches: mut search, mut options } = ResolvConf::parse(host_file);
    for (list, replacement) in [(&mut search, &overrides.search), (&mut options, &overrides.options)] {
        if !replacement.is_empty() {
            list.clone_from(replacement);
        }
    }
    search.retain(|domain| domain != ".");
    match resolver {
        Resolver::Embedded => {
            servers = vec![EMBEDDED_DNS.to_string()];
            // Container names have no dot, and must not go through the search list first.
            if !options.iter().any(|option| option.starts_with("ndots:")) {
                options.push("ndots:0".to_owned());
            }
        }
        _ if !overrides.servers.is_empty() => servers = overrides.servers.iter().map(IpAddr::to_string).collect(),
        Resolver::Host => {}
        Resolver::Routable { fallback } => {
            servers.retain(|it| it.parse().is_ok_and(|it: Ipv4Addr| !it.is_loopback() && !it.is_unspecified()));
            if servers.is_empty() {
                servers.push(fallback.to_string());
            }
        }
    }
    ResolvConf { nameservers: servers, searches: search, options }.to_docker_file()
}

/// The lines of the hosts file for extra hosts.
pub(super) fn extra_hosts(attachments: &Attachments) -> impl Iterator<Item = String> {
    // The default network's gateway, which Docker uses, exists only once that network has had a container.
    let endpoint = on_default_network(&attachments.endpoints).or(attachments.gateway());
    let interface = endpoint.and_then(|it| it.interface.as_ref()).or(attachments.interfaces().next());
    let host = interface.map_or(Ipv4Addr::LOCALHOST, |interface| interface.gateway).to_string();
    let entries = attachments.extra_hosts.iter();
    entries.map(move |(names, address)| format!("{}\t{names}", if address == HOST_GATEWAY { &host } else { address }))
}

/// The lines of the hosts file for the container itself.
pub(super) fn addresses(attachments: &Attachments, hostname: &str, domain: &str) -> impl Iterator<Item = String> {
    let full = if domain.is_empty() { hostname.to_owned() } else { format!("{hostname}.{domain}") };
    let names = full.split_once('.').map_or_else(|| full.clone(), |(short, _)| format!("{full} {short}"));
    attachments.interfaces().flat_map(Interface::addresses).map(move |address| format!("{address}\t{names}"))
}

/// Replaces the generated lines of a hosts file, and keeps those that the container has added.
pub(super) fn update_hosts(text: &str, old: &[String], new: &[String]) -> String {
    let kept = text.lines().filter(|line| !old.iter().chain(new).any(|generated| generated == line));
    kept.chain(new.iter().map(String::as_str)).flat_map(|line| [line, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_get_name_servers_that_they_reach() {
        let stub = "nameserver 127.0.0.53 # stub\noptions edns0\nsearch lan\n";
        let mixed = "nameserver ::1\nnameserver 192.0.2.1\nnameserver fd00::1\ndomain a\noptions ndots:2";
        let (none, routable) = (Dns::default(), Resolver::Routable { fallback: Ipv4Addr::new(10, 43, 0, 10) });
        let all =
            Dns { servers: vec![[192, 0, 2, 9].into()], search: vec![".".into()], options: vec!["rotate".into()] };
        for (host, overrides, resolver, expected) in [
            (stub, &none, Resolver::Host, "nameserver 127.0.0.53\nsearch lan\noptions edns0\n"),
            (stub, &none, routable, "nameserver 10.43.0.10\nsearch lan\noptions edns0\n"),
            (stub, &none, Resolver::Embedded, "nameserver 127.0.0.11\nsearch lan\noptions edns0 ndots:0\n"),
            (mixed, &none, routable, "nameserver 192.0.2.1\nsearch a\noptions ndots:2\n"),
            (mixed, &none, Resolver::Embedded, "nameserver 127.0.0.11\nsearch a\noptions ndots:2\n"),
            (stub, &all, routable, "nameserver 192.0.2.9\noptions rotate\n"),
            (stub, &all, Resolver::Embedded, "nameserver 127.0.0.11\noptions rotate ndots:0\n"),
            ("", &none, routable, "nameserver 10.43.0.10\n"),
        ] {
            assert_eq!(resolv_conf(host, overrides, resolver), expected);
        }
    }

    #[test]
    fn edits_of_the_hosts_file_are_kept() {
        let [old, new] = [["a", "b"], ["a", "c"]].map(|lines| lines.map(str::to_owned));
        assert_eq!(update_hosts("localhost\na\nb\nmine", &old, &new), "localhost\nmine\na\nc\n");
    }
}
