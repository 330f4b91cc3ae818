//! Chooses between the cluster's zones and the rules of the options. Pure.

use std::net::SocketAddr;

use corten_api::dns_rule::{DnsRule, DnsTarget, zone_specificity};

use super::PORT;
use super::records::{Answer, Data, Type, Zone};
use crate::service_cache::ServiceCache;

/// The source of the records of a name.
#[derive(Debug)]
pub(super) enum Source {
    Local(Answer),
    /// The servers to ask, in order. Without any, those of the node are asked.
    Servers(Vec<SocketAddr>),
}

/// Applies the most specific rules for a name. The cluster's own zones compete with them like a forwarded zone.
pub(super) fn source(rules: &[DnsRule], zone: &Zone, cache: &ServiceCache, name: &str, kind: Type) -> Source {
    let best = rules.iter().filter_map(|rule| rule.specificity(name)).max();
    if zone.containing(name).is_some() {
        // A reverse name of a pod or a Service is outside the cluster domain, and only an exact rule replaces it.
        let own = zone_specificity(&zone.domain, name).unwrap_or((name.len(), false));
        if best.is_none_or(|best| best <= own) {
            return Source::Local(zone.answer(cache, name, kind));
        }
    }
    let (mut records, mut servers) = (Vec::new(), Vec::new());
    for rule in rules.iter().filter(|rule| best.is_some() && rule.specificity(name) == best) {
        match rule.target {
            DnsTarget::Server(server) if server == (zone.dns_address, PORT).into() => {}
            DnsTarget::Server(server) => servers.push(server),
            DnsTarget::Address(address) => records.push(Data::address(address)),
            DnsTarget::Alias(_) => records.extend(rule.alias_of(name).map(Data::Cname)),
        }
    }
    records.sort();
    records.dedup();
    if records.is_empty() { Source::Servers(servers) } else { Source::Local(Answer::filtered(kind, records)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_rule_applies() {
        let zones = [".=192.0.2.1", "corp.test=192.0.2.2", "corp.test=192.0.2.3:5353", "10.in-addr.arpa=192.0.2.4"];
        let hosts = ["db.corp.test=192.0.2.7", "db.corp.test=2001:db8::7", "*.apps.corp.test=192.0.2.8", "*.local=::1"];
        let rewrites = ["git.apps.corp.test=gitea.default.svc.cluster.local", "*.svc.old.test=*.svc.cluster.local"];
        let rules = zones.map(DnsRule::forward).into_iter().chain(hosts.map(DnsRule::host));
        let rules: Vec<DnsRule> = rules.chain(rewrites.map(DnsRule::rewrite)).map(Result::unwrap).collect();
        let zone = Zone {
            domain: "cluster.local".to_owned(),
            dns_address: [10, 43, 0, 10].into(),
            ranges: vec![([10, 43, 0, 0].into(), 16)],
        };
        for (name, kind, expected) in [
            ("example.com", Type::A, "[192.0.2.1:53]"),
            ("notcorp.test", Type::A, "[192.0.2.1:53]"),
            ("corp.test", Type::A, "[192.0.2.2:53, 192.0.2.3:5353]"),
            ("a.db.corp.test", Type::A, "[192.0.2.2:53, 192.0.2.3:5353]"),
            ("apps.corp.test", Type::A, "[192.0.2.2:53, 192.0.2.3:5353]"),
            ("db.corp.test", Type::A, "true [A(192.0.2.7)]"),
            ("db.corp.test", Type::Aaaa, "true [Aaaa(2001:db8::7)]"),
            ("db.corp.test", Type::Srv, "true []"),
            ("a.b.apps.corp.test", Type::A, "true [A(192.0.2.8)]"),
            ("git.apps.corp.test", Type::A, "true [Cname(\"gitea.default.svc.cluster.local\")]"),
            ("db.shop.svc.old.test", Type::A, "true [Cname(\"db.shop.svc.cluster.local\")]"),
            ("ns.dns.cluster.local", Type::A, "true [A(10.43.0.10)]"),
            ("a.b.svc.cluster.local", Type::Aaaa, "false []"),
            ("1.0.43.10.in-addr.arpa", Type::Ptr, "false []"),
            ("1.0.44.10.in-addr.arpa", Type::Ptr, "[192.0.2.4:53]"),
        ] {
            let found = match source(&rules, &zone, &ServiceCache::default(), name, kind) {
                Source::Local(answer) => format!("{} {:?}", answer.exists, answer.records),
                Source::Servers(servers) => format!("{servers:?}"),
            };
            assert_eq!(found, expected, "{name}");
        }
    }
}
