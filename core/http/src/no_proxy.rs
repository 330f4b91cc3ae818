//! The hosts that `NO_PROXY` exempts.

use std::net::IpAddr;

use ipnet::IpNet;
use url::{Host, Url};

/// A parsed `NO_PROXY` list.
#[derive(Clone, Default)]
pub(crate) struct NoProxy(Vec<Entry>);

#[derive(Clone)]
struct Entry {
    hosts: Hosts,
    port: Option<u16>,
}

#[derive(Clone)]
enum Hosts {
    All,
    Network(IpNet),
    /// A name and its subdomains.
    Domain(String),
    Subdomains(String),
}

impl NoProxy {
    pub(crate) fn parse(list: &str) -> Self {
        let list = list.to_ascii_lowercase();
        Self(list.split(',').map(str::trim).filter(|entry| !entry.is_empty()).map(Entry::parse).collect())
    }

    /// Names are not resolved, so a network matches only a URL that has an address.
    pub(crate) fn contains(&self, url: &Url) -> bool {
        let Some(host) = url.host() else { return false };
        let has_port = |entry: &Entry| entry.port.is_none() || entry.port == url.port_or_known_default();
        self.0.iter().any(|entry| has_port(entry) && entry.hosts.contains(&host))
    }
}

impl Entry {
    fn parse(text: &str) -> Self {
        // The last group of an IPv6 address without brackets is not a port.
        let split = text.rsplit_once(':').filter(|(host, _)| !host.contains(':') || host.ends_with(']'));
        match split.and_then(|(host, port)| Some((host, port.parse().ok()?))) {
            Some((host, port)) => Self { hosts: Hosts::parse(host), port: Some(port) },
            None => Self { hosts: Hosts::parse(text), port: None },
        }
    }
}

impl Hosts {
    fn parse(text: &str) -> Self {
        let address = || text.trim_matches(['[', ']']).parse::<IpAddr>().ok().map(IpNet::from);
        if text == "*" {
            Self::All
        } else if let Some(network) = text.parse().ok().or_else(address) {
            Self::Network(network)
        } else if let Some(domain) = text.strip_prefix('*') {
            Self::Subdomains(domain.trim_start_matches('.').to_owned())
        } else {
            // As in curl, `.example.com` includes `example.com`.
            Self::Domain(text.trim_start_matches('.').to_owned())
        }
    }

    fn contains(&self, host: &Host<&str>) -> bool {
        let is_below = |name: &str, domain: &str| name.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'));
        match (self, host) {
            (Self::All, _) => true,
            (Self::Network(network), Host::Ipv4(address)) => network.contains(&IpAddr::from(*address)),
            (Self::Network(network), Host::Ipv6(address)) => network.contains(&IpAddr::from(*address)),
            (Self::Domain(domain), Host::Domain(name)) => name == domain || is_below(name, domain),
            (Self::Subdomains(domain), Host::Domain(name)) => is_below(name, domain),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_match_names_addresses_and_ports() {
        for (url, list, expected) in [
            ("https://a.test", "", false),
            ("https://a.test", " , ,", false),
            ("https://a.test", "*", true),
            ("http://192.0.2.1", "x,*", true),
            ("https://a.test", "A.test", true),
            ("https://b.a.test", "a.test", true),
            ("https://b.a.test", ".a.test", true),
            ("https://a.test", ".a.test", true),
            ("https://b.a.test", "*.a.test", true),
            ("https://a.test", "*.a.test", false),
            ("https://ba.test", "*.a.test,.a.test,a.test", false),
            ("https://a.test:5000", "x, a.test:5000", true),
            ("https://a.test", "a.test:443", true),
            ("https://a.test", "a.test:5000", false),
            ("https://192.0.2.1:5000", "192.0.2.1", true),
            ("https://192.0.2.1:5000", "192.0.2.1:5000", true),
            ("https://192.0.2.1:5000", "192.0.2.1:443", false),
            ("https://192.0.2.10", "192.0.2.1,.2.10", false),
            ("https://192.0.2.200", "192.0.2.1/24", true),
            ("https://198.51.100.1", "192.0.2.0/24", false),
            ("https://a.test", "0.0.0.0/0", false),
            ("https://[2001:db8::1]", "2001:DB8:0::1", true),
            ("https://[2001:db8::1]", "[2001:db8::1]", true),
            ("https://[2001:db8::1]:5000", "[2001:db8::1]:5000", true),
            ("https://[2001:db8::1]", "[2001:db8::1]:5000", false),
            ("https://[2001:db8::1]", "2001:db8::/32", true),
            ("https://a.test", "[ocalhost,:,192.0.2.0/99,a.test", true),
        ] {
            assert_eq!(NoProxy::parse(list).contains(&url.parse().unwrap()), expected, "{url} {list}");
        }
    }
}
