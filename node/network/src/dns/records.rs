//! DNS records of the cluster. Pure: answers a question from the service cache.
//!
//! A name without records of the requested type gets an empty answer (NODATA); only a nonexistent name gets NXDOMAIN.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use corten_client::Key;

use crate::Range;
use crate::family::in_any;
use crate::service_cache::{Endpoint, Port, Protocol, Service, ServiceCache, Slice};

/// Query type. Types that the cluster never serves map to `Other`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Type {
    A,
    Aaaa,
    Srv,
    Ptr,
    Cname,
    Txt,
    Soa,
    Ns,
    Other,
}

/// Record data (RDATA).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Data {
    A(Ipv4Addr),
    Aaaa(Ipv6Addr),
    Srv { weight: u16, port: u16, target: String },
    Ptr(String),
    Cname(String),
    Txt(String),
    Soa,
    Ns(String),
}

/// The result of a lookup. Names are in lower case, without the trailing dot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Answer {
    /// Whether the name exists.
    pub(crate) exists: bool,
    /// The records of the name.
    pub(crate) records: Vec<Data>,
    /// Records for the additional section.
    pub(crate) additional: Vec<(String, Data)>,
}

impl Answer {
    fn nxdomain() -> Self {
        Self::default()
    }

    /// Returns the answer for an existing name, keeping only the records of type `kind`.
    pub(super) fn filtered(kind: Type, records: Vec<Data>) -> Self {
        let records = records.into_iter().filter(|record| record.matches_type(kind)).collect();
        Self { exists: true, records, additional: Vec::new() }
    }
}

impl Data {
    pub(super) fn address(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(address) => Self::A(address),
            IpAddr::V6(address) => Self::Aaaa(address),
        }
    }

    fn matches_type(&self, kind: Type) -> bool {
        match self {
            Self::A(_) => kind == Type::A,
            Self::Aaaa(_) => kind == Type::Aaaa,
            Self::Srv { .. } => kind == Type::Srv,
            Self::Ptr(_) => kind == Type::Ptr,
            // A CNAME matches every query type.
            Self::Cname(_) => true,
            Self::Txt(_) => kind == Type::Txt,
            Self::Soa => kind == Type::Soa,
            Self::Ns(_) => kind == Type::Ns,
        }
    }
}

/// The names for which the cluster is authoritative.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct Zone {
    /// Such as `cluster.local`.
    pub(crate) domain: String,
    pub(crate) dns_address: Ipv4Addr,
    /// Service and pod CIDRs, for which reverse lookups are answered locally.
    pub(crate) ranges: Vec<Range>,
}

impl Zone {
    /// Returns the zone that contains `name`, or `None` if the query must be forwarded.
    pub(crate) fn containing<'a>(&'a self, name: &str) -> Option<&'a str> {
        if name == self.domain || name.strip_suffix(&*self.domain).is_some_and(|rest| rest.ends_with('.')) {
            return Some(&self.domain);
        }
        let address = reverse_address(name)?;
        in_any(&self.ranges, address).then_some(if address.is_ipv4() { "in-addr.arpa" } else { "ip6.arpa" })
    }

    /// Answers a question about a name in the zone. `name` is in lower case, without the trailing dot.
    pub(crate) fn answer(&self, cache: &ServiceCache, name: &str, kind: Type) -> Answer {
        if let Some(address) = reverse_address(name) {
            return self.reverse(cache, address, kind);
        }
        let relative = name.strip_suffix(&*self.domain).unwrap_or(name).trim_end_matches('.');
        let labels: Vec<&str> = relative.split('.').filter(|label| !label.is_empty()).collect();
        match *labels {
            [] => Answer::filtered(kind, vec![Data::Soa, Data::Ns(self.server_name())]),
            ["dns-version"] => Answer::filtered(kind, vec![Data::Txt("1.1.0".to_owned())]),
            ["dns"] | ["svc"] | ["pod"] => Answer::filtered(kind, Vec::new()),
            ["ns", "dns"] => Answer::filtered(kind, vec![Data::A(self.dns_address)]),
            [ref rest @ .., namespace, "svc"] => self.service(cache, rest, namespace, kind),
            [_namespace, "pod"] => Answer::filtered(kind, Vec::new()),
            [pod, _namespace, "pod"] => {
                match pod.replace('-', ".").parse().or_else(|_| pod.replace('-', ":").parse()) {
                    Ok(address) => Answer::filtered(kind, vec![Data::address(address)]),
                    Err(_) => Answer::nxdomain(),
                }
            }
            _ => Answer::nxdomain(),
        }
    }

    /// Returns the name server's name, for NS and SOA records.
    pub(crate) fn server_name(&self) -> String {
        format!("ns.dns.{}", self.domain)
    }

    pub(super) fn service_name(&self, key: &Key) -> String {
        format!("{}.{}.svc.{}", key.name, key.namespace, self.domain)
    }

    fn service(&self, cache: &ServiceCache, rest: &[&str], namespace: &str, kind: Type) -> Answer {
        let Some((name, rest)) = rest.split_last() else {
            return if cache.has_namespace(namespace) {
                Answer::filtered(kind, Vec::new())
            } else {
                Answer::nxdomain()
            };
        };
        // A Service cannot have `_` in its name, but the Compose service that it stands for can.
        let Some((key, service)) = cache.service(namespace, &name.replace('_', "-")) else { return Answer::nxdomain() };
        if let Some(target) = &service.external_name {
            return if rest.is_empty() {
                Answer::filtered(kind, vec![Data::Cname(target.clone())])
            } else {
                Answer::nxdomain()
            };
        }
        let records = ServiceRecords { zone: self, cache, key, service };
        match *rest {
            [] if service.is_headless() => records.endpoints(|_| true, kind),
            [] => Answer::filtered(kind, service.cluster_ips.iter().copied().map(Data::address).collect()),
            [protocol] if protocol.starts_with('_') => records.protocol(protocol, kind),
            [port, protocol] if protocol.starts_with('_') => records.port(port, protocol, kind),
            [host] => records.endpoints(|endpoint| host_name(endpoint) == host, kind),
            _ => Answer::nxdomain(),
        }
    }

    fn reverse(&self, cache: &ServiceCache, address: IpAddr, kind: Type) -> Answer {
        let service = |key: &Key| self.service_name(key);
        if let Some(key) = cache.by_address(address) {
            return Answer::filtered(kind, vec![Data::Ptr(service(key))]);
        }
        let is_headless = |key: &Key| cache.service(&key.namespace, &key.name).is_some_and(|(_, s)| s.is_headless());
        let mut names: Vec<Data> = cache
            .all_slices()
            .flat_map(|(key, slice)| slice.endpoints.iter().map(move |endpoint| (key, endpoint)))
            .filter(|(key, endpoint)| endpoint.address == address && is_headless(key))
            .map(|(key, endpoint)| Data::Ptr(format!("{}.{}", host_name(endpoint), service(key))))
            .collect();
        names.sort();
        names.dedup();
        if names.is_empty() { Answer::nxdomain() } else { Answer::filtered(kind, names) }
    }
}

/// Builds the records of one Service.
struct ServiceRecords<'a> {
    zone: &'a Zone,
    cache: &'a ServiceCache,
    key: &'a Key,
    service: &'a Service,
}

impl ServiceRecords<'_> {
    fn name(&self) -> String {
        self.zone.service_name(self.key)
    }

    /// Returns the published endpoints that pass `filter`, each with its slice. Those on nodes that do not respond are
    /// left out if there are others, unless the Service asks for all.
    fn published(&self, filter: impl Fn(&Endpoint) -> bool) -> Vec<(&Endpoint, &Slice)> {
        let wants_all = self.service.publish_not_ready;
        let all = self.cache.slices(self.key).flat_map(|slice| slice.endpoints.iter().map(move |it| (it, slice)));
        let mut published: Vec<_> =
            all.filter(|(endpoint, _)| (endpoint.ready || wants_all) && filter(endpoint)).collect();
        if !wants_all && published.iter().any(|(endpoint, _)| !endpoint.is_unreachable) {
            published.retain(|(endpoint, _)| !endpoint.is_unreachable);
        }
        published
    }

    /// Returns the address records of the published endpoints that pass `filter`; NXDOMAIN if there are none.
    fn endpoints(&self, filter: impl Fn(&Endpoint) -> bool, kind: Type) -> Answer {
        let chosen = self.published(filter).into_iter();
        let mut addresses: Vec<Data> = chosen.map(|(endpoint, _)| Data::address(endpoint.address)).collect();
        addresses.sort();
        addresses.dedup();
        if addresses.is_empty() { Answer::nxdomain() } else { Answer::filtered(kind, addresses) }
    }

    /// Answers `_tcp.SERVICE`, which exists if the Service has a port with that protocol.
    fn protocol(&self, protocol: &str, kind: Type) -> Answer {
        let found = self.ports().into_iter().any(|(_, port)| is_protocol(protocol, port.protocol));
        if found { Answer::filtered(kind, Vec::new()) } else { Answer::nxdomain() }
    }

    /// Answers the SRV name `_http._tcp.SERVICE`.
    fn port(&self, name: &str, protocol: &str, kind: Type) -> Answer {
        let is_port = |port: &Port| name.strip_prefix('_') == Some(&*port.name) && is_protocol(protocol, port.protocol);
        let found: Vec<_> =
            self.ports().into_iter().filter(|(_, port)| !port.name.is_empty() && is_port(port)).collect();
        if found.is_empty() {
            return Answer::nxdomain();
        }
        let mut targets = Vec::new();
        let mut seen = BTreeSet::new();
        let mut additional = BTreeSet::new();
        for (host, port) in found.into_iter().filter(|_| kind == Type::Srv) {
            let (target, addresses) = match host {
                Some(endpoint) => (format!("{}.{}", host_name(endpoint), self.name()), vec![endpoint.address]),
                None => (self.name(), self.service.cluster_ips.clone()),
            };
            additional.extend(addresses.into_iter().map(|address| (target.clone(), Data::address(address))));
            // A pod with a host name is one target for both families.
            targets.extend(seen.insert((target.clone(), port.port)).then_some((target, port.port)));
        }
        let weight = (100 / targets.len().max(1)).max(1) as u16;
        let records = targets.into_iter().map(|(target, port)| Data::Srv { weight, port, target }).collect();
        Answer { exists: true, records, additional: additional.into_iter().collect() }
    }

    /// Returns the Service's ports or, if it is headless, those of its published endpoints.
    fn ports(&self) -> Vec<(Option<&Endpoint>, &Port)> {
        if !self.service.is_headless() {
            return self.service.ports.iter().map(|port| (None, port)).collect();
        }
        let published = self.published(|_| true).into_iter();
        published.flat_map(|(endpoint, slice)| slice.ports.iter().map(move |port| (Some(endpoint), port))).collect()
    }
}

fn is_protocol(label: &str, protocol: Protocol) -> bool {
    label.strip_prefix('_') == Some(protocol.name())
}

/// Returns an endpoint's DNS label: its hostname, or its IP with dashes.
fn host_name(endpoint: &Endpoint) -> String {
    endpoint.hostname.clone().unwrap_or_else(|| endpoint.address.to_string().replace(['.', ':'], "-"))
}

/// Parses the address from a reverse name such as `10.0.43.10.in-addr.arpa`, or one in `ip6.arpa`.
pub(super) fn reverse_address(name: &str) -> Option<IpAddr> {
    if let Some(labels) = name.strip_suffix(".ip6.arpa") {
        let digits: String = labels.rsplit('.').collect();
        let is_complete = digits.len() == 32 && labels.split('.').all(|label| label.len() == 1 && label != "+");
        return u128::from_str_radix(&digits, 16).ok().filter(|_| is_complete).map(|it| Ipv6Addr::from_bits(it).into());
    }
    let address: Ipv4Addr = name.strip_suffix(".in-addr.arpa")?.parse().ok()?;
    Some(Ipv4Addr::from_bits(address.to_bits().swap_bytes()).into())
}

#[cfg(test)]
#[path = "records_tests.rs"]
mod tests;
