//! The names that a pod finds on its [networks](corten_api::networks). Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use corten_api::networks::Member;
use corten_client::Key;

use super::clients::Client;
use super::records::{Answer, Data, Type, Zone, reverse_address};
use crate::service_cache::{Endpoint, ServiceCache};

/// What a name stands for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    Records(Answer),
    /// This name in the cluster's zone.
    Alias(String),
}

/// Looks a name up for a client. `None` leaves it to the cluster's zone or to other servers.
pub(super) fn resolve(zone: &Zone, cache: &ServiceCache, client: &Client, name: &str, kind: Type) -> Option<Meaning> {
    let mut members = cache.members(&client.namespace, &client.networks);
    if let Some(address) = reverse_address(name) {
        let name = members.find_map(|(key, network, member)| name_of(cache, key, network, member, address))?;
        return Some(Meaning::Records(Answer::filtered(kind, vec![Data::Ptr(name)])));
    }
    let mut matches: Vec<(&Key, Vec<Data>)> = members
        .filter_map(|(key, network, member)| {
            let short = name.strip_suffix(network).and_then(|rest| rest.strip_suffix('.'));
            Some((key, [name].into_iter().chain(short).find_map(|name| addresses(zone, cache, key, member, name))?))
        })
        .collect();
    if matches.is_empty() {
        return search(zone, cache, &client.namespace, name).map(Meaning::Alias);
    }
    // Projects on a shared network often have services of the same name.
    if matches[0].0.namespace == client.namespace {
        matches.retain(|(key, _)| key.namespace == client.namespace);
    }
    matches.dedup_by_key(|(key, _)| *key);
    Some(Meaning::Records(Answer::filtered(kind, matches.into_iter().flat_map(|(_, records)| records).collect())))
}

/// Returns the address records of a member, if it has this name.
fn addresses(zone: &Zone, cache: &ServiceCache, key: &Key, member: &Member, name: &str) -> Option<Vec<Data>> {
    let one = |address| vec![Data::address(address)];
    let records = |kind| zone.answer(cache, &zone.service_name(key), kind).records;
    let service = || member.address.map_or_else(|| [Type::A, Type::Aaaa].map(records).concat(), |it| one(it.into()));
    if member.names.iter().any(|known| known == name) {
        return Some(service());
    }
    let number = member.replicas.as_ref().and_then(|prefix| name.strip_prefix(prefix)?.strip_prefix('-')?.parse().ok());
    match number.map(|number: usize| (number, endpoints(cache, key))) {
        Some((1, endpoints)) if endpoints.len() <= 1 => Some(service()),
        Some((number, endpoints)) => Some(one(endpoints.get(number.checked_sub(1)?)?.address)),
        // A pod's name is its host name.
        None => {
            let all = cache.slices(key).flat_map(|slice| &slice.endpoints).filter(|it| it.pod.as_deref() == Some(name));
            let addresses = BTreeSet::from_iter(all.map(|endpoint| Data::address(endpoint.address)));
            (!addresses.is_empty()).then(|| addresses.into_iter().collect())
        }
    }
}

fn name_of(cache: &ServiceCache, key: &Key, network: &str, member: &Member, address: IpAddr) -> Option<String> {
    let is_service = member.address.map(IpAddr::V4) == Some(address) || cache.by_address(address) == Some(key);
    let index = endpoints(cache, key).iter().position(|endpoint| endpoint.address == address);
    let index = index.or(is_service.then_some(0))?;
    let name = member.replicas.as_ref().map(|prefix| format!("{prefix}-{}", index + 1));
    Some(format!("{}.{network}", name.or_else(|| member.names.first().cloned())?))
}

/// Returns the IPv4 endpoints that are not terminating, in the order of their pods' names.
fn endpoints<'a>(cache: &'a ServiceCache, key: &Key) -> Vec<&'a Endpoint> {
    let mut all: Vec<_> = cache.slices(key).flat_map(|slice| &slice.endpoints).collect();
    all.retain(|endpoint| !endpoint.last_resort && endpoint.address.is_ipv4());
    all.sort_by_key(|endpoint| &endpoint.pod);
    all
}

/// Does what the search list of other pods does. The members of other networks stay hidden.
fn search(zone: &Zone, cache: &ServiceCache, namespace: &str, name: &str) -> Option<String> {
    let is_hidden = cache.service(namespace, &name.replace('_', "-")).is_some_and(|(_, it)| !it.networks.is_empty());
    let domain = &zone.domain;
    let candidates =
        [format!("{name}.{namespace}.svc.{domain}"), format!("{name}.svc.{domain}"), format!("{name}.{domain}")];
    let has_records = |name: &String| {
        [Type::A, Type::Aaaa, Type::Srv].iter().any(|kind| !zone.answer(cache, name, *kind).records.is_empty())
    };
    candidates.into_iter().filter(|_| !is_hidden && !name.is_empty()).find(has_records)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::links::Namespace;

    fn cache() -> ServiceCache {
        let mut cache = ServiceCache::default();
        let app = json!({"front": {"names": ["app", "api.shop.test"], "replicas": "shop-app"}});
        let services = [
            ("shop", "app", app),
            ("shop", "db", json!({"back": {"names": ["db"]}})),
            ("shop", "dns", json!({"front": {"names": ["dns"], "address": "172.20.0.2"}})),
            ("shop", "plain", Value::Null),
            ("edge", "proxy", json!({"front": {"names": ["proxy", "app"]}})),
            ("stranger", "evil", json!({"front": {"names": ["example.test"]}})),
        ];
        for (index, (namespace, name, networks)) in services.into_iter().enumerate() {
            let annotations = (!networks.is_null()).then(|| json!({"corten.dev/networks": networks.to_string()}));
            let metadata = json!({"namespace": namespace, "name": name, "annotations": annotations});
            let service = json!({"metadata": metadata, "spec": {"clusterIP": format!("10.43.1.{index}")}});
            cache.set_service(None, Some(&serde_json::from_value(service).unwrap()));
        }
        let edge = json!({"metadata": {"name": "edge", "labels": {"network.corten.dev/front": "true"}}});
        cache.set_namespace(None, Some(&serde_json::from_value(edge).unwrap()));
        let endpoint = |pod: &str, address: &str| json!({"addresses": [address], "targetRef": {"name": pod}});
        let labels = json!({"kubernetes.io/service-name": "app", "compose.corten.dev/project": "shop"});
        let slice = json!({
            "metadata": {"namespace": "shop", "name": "app-1", "labels": labels},
            "addressType": "IPv4",
            "endpoints": [endpoint("app-y", "10.42.0.3"), endpoint("app-x", "10.42.0.4")],
        });
        cache.set_slice(None, Some(&serde_json::from_value(slice).unwrap()));
        cache
    }

    #[test]
    fn a_pod_finds_the_members_of_its_networks() {
        let ranges = [42, 43].map(|second| ([10, second, 0, 0].into(), 16)).into();
        let zone = Zone { domain: "c.l".to_owned(), dns_address: [10, 43, 0, 10].into(), ranges };
        let client = Client {
            pod: String::new(),
            namespace: "shop".to_owned(),
            networks: vec!["front".to_owned()],
            servers: Vec::new(),
            is_internal: false,
            netns: Namespace::at("/".as_ref()).unwrap(),
        };
        for (name, expected) in [
            ("app", "[A(10.43.1.0)]"),
            ("app.front", "[A(10.43.1.0)]"),
            ("api.shop.test", "[A(10.43.1.0)]"),
            ("shop-app-1", "[A(10.42.0.4)]"),
            ("shop-app-2.front", "[A(10.42.0.3)]"),
            ("shop-app-3", ""),
            ("app-y", "[A(10.42.0.3)]"),
            ("3.0.42.10.in-addr.arpa", r#"[Ptr("shop-app-2.front")]"#),
            ("dns", "[A(172.20.0.2)]"),
            ("db", ""),
            ("proxy", "[A(10.43.1.4)]"),
            ("example.test", ""),
            ("plain", "plain.shop.svc.c.l"),
            ("evil.stranger", "evil.stranger.svc.c.l"),
            ("edge", ""),
        ] {
            let kind = if name.ends_with("arpa") { Type::Ptr } else { Type::A };
            let actual = match resolve(&zone, &cache(), &client, name, kind) {
                Some(Meaning::Alias(name)) => name,
                Some(Meaning::Records(answer)) => format!("{:?}", answer.records),
                None => String::new(),
            };
            assert_eq!(actual, expected, "{name}");
        }
    }
}
