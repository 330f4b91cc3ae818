//! The rules that extend cluster DNS: stub domains, host entries and rewrites.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

const DNS_PORT: u16 = 53;
/// The name of the rule that forwards every name.
const ROOT: &str = "";

/// One value of the options `dns-forward`, `dns-host` and `dns-rewrite`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsRule {
    /// In lower case and without the trailing dot. `*.` before it stands for all names below it.
    pub name: String,
    /// The source of the answer.
    pub target: DnsTarget,
}

/// The source of the answer for a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DnsTarget {
    /// A server for the name and all names below it.
    Server(SocketAddr),
    /// An address of the name.
    Address(IpAddr),
    /// Another name. If it starts with `*`, that stands for the labels that the rule's `*` has matched.
    Alias(String),
}

impl DnsRule {
    /// Parses `ZONE=ADDRESS[:PORT]`, where the zone `.` contains every name.
    pub fn forward(text: &str) -> Result<Self, String> {
        let (zone, server) = split(text, "ZONE=ADDRESS, such as corp.example=192.0.2.53")?;
        let name = if zone == "." { ROOT.to_owned() } else { parse_name(zone)? };
        if let Some(zone) = name.strip_prefix("*.") {
            return Err(format!("a zone includes the names below it; write {zone}"));
        }
        let address = server.parse().or_else(|_| server.parse().map(|ip| SocketAddr::new(ip, DNS_PORT)));
        let address = address.ok().filter(|address| address.port() != 0 && !address.ip().is_unspecified());
        let address = address.ok_or_else(|| format!("{server:?} is not an IP address with an optional port"))?;
        Ok(Self { name, target: DnsTarget::Server(address) })
    }

    /// Parses `NAME=ADDRESS`.
    pub fn host(text: &str) -> Result<Self, String> {
        let (name, address) = split(text, "NAME=ADDRESS, such as db.corp.example=192.0.2.7")?;
        let address =
            address.parse().map_err(|_| format!("{address:?} is not an IP address; for a name, use dns-rewrite"))?;
        Ok(Self { name: parse_name(name)?, target: DnsTarget::Address(address) })
    }

    /// Parses `NAME=NAME`.
    pub fn rewrite(text: &str) -> Result<Self, String> {
        let (name, alias) = split(text, "NAME=NAME, such as git.example.com=gitea.default.svc.cluster.local")?;
        if alias.parse::<IpAddr>().is_ok() {
            return Err(format!("{alias} is an address; use dns-host for it"));
        }
        let (name, alias) = (parse_name(name)?, parse_name(alias)?);
        if alias.starts_with('*') && !name.starts_with('*') {
            return Err(format!("{alias} needs a name that also starts with *., unlike {name}"));
        }
        let rule = Self { name, target: DnsTarget::Alias(alias.clone()) };
        match rule.specificity(&alias) {
            Some(_) => Err(format!("{alias} would be rewritten again, because {} matches it", rule.name)),
            None => Ok(rule),
        }
    }

    /// Returns how closely the rule matches a name, if it does. Of several rules, the one with the highest value applies.
    ///
    /// A longer suffix is more specific. With the same suffix, a wildcard is more specific than a zone.
    #[must_use]
    pub fn specificity(&self, name: &str) -> Option<(usize, bool)> {
        match (&self.target, self.name.strip_prefix("*.")) {
            (DnsTarget::Server(_), _) => zone_specificity(&self.name, name),
            (_, Some(parent)) => is_below(name, parent).then_some((parent.len(), true)),
            (_, None) => (name == self.name).then_some((usize::MAX, true)),
        }
    }

    /// Returns the name to which the rule rewrites a name that it matches.
    #[must_use]
    pub fn alias_of(&self, name: &str) -> Option<String> {
        let DnsTarget::Alias(alias) = &self.target else { return None };
        let Some(suffix) = alias.strip_prefix('*') else { return Some(alias.clone()) };
        Some(format!("{}{suffix}", name.strip_suffix(self.name.strip_prefix('*')?)?))
    }
}

/// Returns the [specificity](DnsRule::specificity) of a zone for a name that it contains.
#[must_use]
pub fn zone_specificity(zone: &str, name: &str) -> Option<(usize, bool)> {
    (zone == ROOT || zone == name || is_below(name, zone)).then_some((zone.len(), false))
}

/// Fails if a rule hides the cluster's own domain, or if a rewritten name has a second rule.
pub fn check_dns_rules(rules: &[DnsRule], cluster_domain: &str) -> Result<(), String> {
    for rule in rules {
        let (name, is_zone) = (&rule.name, matches!(rule.target, DnsTarget::Server(_)));
        let parent = name.strip_prefix("*.").or(is_zone.then_some(name));
        if parent.is_some_and(|parent| parent.strip_prefix("svc.").unwrap_or(parent) == cluster_domain) {
            return Err(format!("the DNS rule for {name} would hide the names of all Services: choose another name"));
        }
        let conflicts = |other: &DnsRule| {
            other.name == *name && other.target != rule.target && !matches!(other.target, DnsTarget::Server(_))
        };
        if matches!(rule.target, DnsTarget::Alias(_)) && rules.iter().any(conflicts) {
            return Err(format!("dns-rewrite has {name}, which has another rewrite or a host entry: remove one"));
        }
    }
    Ok(())
}

fn is_below(name: &str, parent: &str) -> bool {
    name.strip_suffix(parent).is_some_and(|labels| labels.ends_with('.'))
}

fn split<'a>(text: &'a str, form: &str) -> Result<(&'a str, &'a str), String> {
    text.split_once('=').map(|(left, right)| (left.trim(), right.trim())).ok_or_else(|| format!("expected {form}"))
}

fn parse_name(text: &str) -> Result<String, String> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let is_label = |label: &str| {
        (1..=63).contains(&label.len()) && label.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    };
    match name.len() <= 253 && name.strip_prefix("*.").unwrap_or(&name).split('.').all(is_label) {
        true => Ok(name),
        false => Err(format!("{text:?} is not a DNS name such as db.corp.example or *.corp.example")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_normalized() {
        let server = |text: &str| DnsTarget::Server(text.parse().unwrap());
        for (rule, name, target) in [
            (DnsRule::forward(" Corp.Example. = 192.0.2.53"), "corp.example", server("192.0.2.53:53")),
            (DnsRule::forward(".=[2001:db8::1]:5353"), "", server("[2001:db8::1]:5353")),
            (DnsRule::forward("consul=2001:db8::1"), "consul", server("[2001:db8::1]:53")),
            (DnsRule::host("*.a.test=192.0.2.7"), "*.a.test", DnsTarget::Address([192, 0, 2, 7].into())),
            (DnsRule::rewrite("*.a.test=*.B.test."), "*.a.test", DnsTarget::Alias("*.b.test".to_owned())),
        ] {
            assert_eq!(rule, Ok(DnsRule { name: name.to_owned(), target }));
        }
    }

    #[test]
    fn invalid_values_are_explained() {
        for (rule, expected) in [
            (DnsRule::forward("192.0.2.53"), "expected ZONE=ADDRESS"),
            (DnsRule::forward("=192.0.2.53"), "not a DNS name"),
            (DnsRule::forward("*.a.test=192.0.2.53"), "write a.test"),
            (DnsRule::forward("a.test=ns.a.test"), "not an IP address"),
            (DnsRule::forward("a.test=192.0.2.53:0"), "not an IP address"),
            (DnsRule::host("a.test=b.test"), "use dns-rewrite"),
            (DnsRule::host("a.*.test=192.0.2.7"), "not a DNS name"),
            (DnsRule::rewrite("a.test=192.0.2.7"), "use dns-host"),
            (DnsRule::rewrite("a.test=*.b.test"), "also starts with *."),
            (DnsRule::rewrite("*.a.test=proxy.a.test"), "rewritten again"),
        ] {
            let error = rule.unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn rules_cannot_hide_the_services_or_contradict_each_other() {
        let check = |rules: &[Result<DnsRule, String>]| {
            check_dns_rules(&Vec::from_iter(rules.iter().map(|rule| rule.clone().unwrap())), "cluster.local").is_ok()
        };
        let alias = || DnsRule::rewrite("a.test=b.test");
        assert!(!check(&[DnsRule::forward("cluster.local=192.0.2.53")]));
        assert!(!check(&[DnsRule::host("*.svc.cluster.local=192.0.2.7")]));
        assert!(!check(&[alias(), DnsRule::host("a.test=192.0.2.7")]));
        assert!(!check(&[alias(), DnsRule::rewrite("a.test=c.test")]));
        assert!(check(&[alias(), alias(), DnsRule::forward("a.test=192.0.2.53"), DnsRule::forward("local=::1")]));
    }
}
