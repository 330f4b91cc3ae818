//! Finds the Services that ask for a restriction that the built-in load balancer cannot enforce. Pure.
//!
//! Every provider has annotations of its own for private load balancers and firewalls. They are recognized by their
//! words, so that the rule also covers providers that it was not written for.

use std::collections::BTreeSet;

use corten_api::api::core::v1::Service;
use ipnet::IpNet;
use kube::ResourceExt;

use super::plan::{View, ingress_ips, needs_load_balancer};

/// The fallback of `spec.loadBalancerSourceRanges`, which the nodes enforce too.
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
/// The words for a load balancer that is not public, as a value or at the end of a name.
const PRIVATE: [&str; 3] = ["internal", "intranet", "private"];
/// The words of a name that restricts the clients.
const RESTRICTING: &str = "internal intranet acl firewall allowed allowlist whitelist allow-rules deny denylist \
    blacklist security-group security-groups source-ranges disable-public private-ipv4";
/// The values that turn an annotation off.
const OFF: [&str; 5] = ["", "false", "no", "off", "none"];

/// Returns why a Service would be open to more clients than it asks for, and the remedy.
pub(super) fn unenforced(service: &Service) -> Option<String> {
    let field = service.spec.iter().flat_map(|spec| spec.load_balancer_source_ranges.iter().flatten());
    let mut ranges = Vec::from_iter(field.map(|range| range.trim()));
    if let Some(list) = service.annotations().get(SOURCE_RANGES).filter(|it| ranges.is_empty() && !it.trim().is_empty())
    {
        ranges.extend(list.split(',').map(str::trim));
        if ranges.iter().any(|range| range.parse::<IpNet>().is_err()) {
            return Some(format!("the annotation {SOURCE_RANGES} is invalid; write CIDRs, separated by commas"));
        }
    }
    // Many charts have 0.0.0.0/0 as their default, also for a private load balancer.
    if !ranges.is_empty() && ranges.iter().all(|range| !range.ends_with("/0")) {
        return None;
    }
    let (key, _) = service.annotations().iter().find(|(key, value)| *key != SOURCE_RANGES && restricts(key, value))?;
    Some(format!(
        "the annotation {key} may restrict access, and the built-in load balancer does not support it; list the \
         permitted clients in spec.loadBalancerSourceRanges, or remove the annotation to admit everyone"
    ))
}

fn restricts(key: &str, value: &str) -> bool {
    let (key, value) = (key.to_ascii_lowercase(), value.trim().to_ascii_lowercase());
    let words = format!("-{}-", key.rsplit('/').next().unwrap_or_default().replace(['.', '_'], "-"));
    let is_for_a_balancer = key.starts_with("service.")
        || ["balancer", "firewall", "security-group"].iter().any(|part| key.contains(part))
        || key.split(['.', '/', '-']).any(|word| word.ends_with("lb"));
    is_for_a_balancer
        && !OFF.contains(&&*value)
        && (PRIVATE.iter().any(|word| value == *word || words.ends_with(&format!("-{word}-")))
            || RESTRICTING.split(' ').any(|word| words.contains(&format!("-{word}-"))))
}

/// Whether a Service has an address that this controller has not assigned.
pub(super) fn has_foreign_address(service: &Service, view: &View) -> bool {
    let mut ingress =
        service.status.iter().flat_map(|status| status.load_balancer.as_ref()?.ingress.as_ref()).flatten();
    ingress.next().is_some() && !has_own_address(service, view)
}

fn has_own_address(service: &Service, view: &View) -> bool {
    let statuses = view.nodes.iter().filter_map(|node| node.status.as_ref());
    let is_of_a_node =
        |ip: &str| statuses.clone().flat_map(|it| it.addresses.iter().flatten()).any(|it| it.address == ip);
    let is_marked = [super::POOL_ADDRESS, super::UNENFORCED].iter().any(|name| super::has_condition(service, name));
    ingress_ips(service).any(|ip| is_marked || is_of_a_node(ip))
}

/// Returns the UIDs of the Services that have this controller's addresses in spite of an unenforced restriction.
pub(super) fn exposed(view: &View) -> BTreeSet<String> {
    let is_exposed = |service: &Service| {
        needs_load_balancer(service) && unenforced(service).is_some() && has_own_address(service, view)
    };
    view.services.iter().filter(|service| is_exposed(service)).filter_map(|service| service.uid()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn private_and_restricted_load_balancers_are_recognized() {
        let restricting = "networking.gke.io/load-balancer-type=Internal cloud.google.com/load-balancer-type=internal \
            ~aws-load-balancer-internal=true ~aws-load-balancer-internal=0.0.0.0/0 ~aws-load-balancer-scheme=internal \
            ~aws-load-balancer-security-groups=sg-1 ~azure-load-balancer-internal=true \
            ~azure-allowed-ip-ranges=10.0.0.0/8 \
            ~alibaba-cloud-loadbalancer-address-type=intranet ~alibaba-cloud-loadbalancer-acl-status=on \
            ~oci-load-balancer-internal=true oci-network-load-balancer.oraclecloud.com/internal=true \
            oci.oraclecloud.com/oci-network-security-groups=a ~openstack-internal-load-balancer=true \
            service.kubernetes.io/ibm-load-balancer-cloud-provider-ip-type=private ~scw-loadbalancer-private=true \
            load-balancer.hetzner.cloud/disable-public-network=true ~do-loadbalancer-allow-rules=ip:192.0.2.1 \
            kubernetes.civo.com/firewall-id=1 kubernetes.io/elb.acl-id=1 metallb.io/address-pool=private";
        let harmless = "~aws-load-balancer-internal=false ~aws-load-balancer-scheme=internet-facing \
            ~aws-load-balancer-healthcheck-path=/internal ~azure-load-balancer-internal= \
            networking.gke.io/load-balancer-type=External oci.oraclecloud.com/load-balancer-type=nlb \
            load-balancer.hetzner.cloud/use-private-ip=true metallb.io/allow-shared-ip=dns \
            external-dns.alpha.kubernetes.io/internal-hostname=a meta.helm.sh/release-name=internal \
            service.kubernetes.io/topology-mode=Auto";
        for (list, expected) in [(restricting, true), (harmless, false)] {
            for annotation in list.replace('~', "service.beta.kubernetes.io/").split(' ') {
                let (key, value) = annotation.split_once('=').expect("a key and a value");
                assert_eq!(restricts(key, value), expected, "{annotation}");
            }
        }
    }

    #[test]
    fn source_ranges_replace_a_restriction_unless_they_admit_everyone() {
        for (field, annotation, is_private, expected) in [
            (&[][..], "", true, true),
            (&["10.0.0.0/8"], "", true, false),
            (&["10.0.0.0/8", "0.0.0.0/0"], "", true, true),
            (&[], " 10.0.0.0/8, fd00::/8", true, false),
            (&[], "0.0.0.0/0", true, true),
            (&[], "0.0.0.0/0", false, false),
            (&[], "10.0.0.1", false, true),
            (&["10.0.0.0/8"], "10.0.0.1", false, false),
        ] {
            let annotations = json!({SOURCE_RANGES: annotation, "a/load-balancer-internal": is_private.to_string()});
            let service =
                json!({"metadata": {"annotations": annotations}, "spec": {"loadBalancerSourceRanges": field}});
            let why = unenforced(&serde_json::from_value(service.clone()).expect("a service"));
            assert_eq!(why.is_some(), expected, "{service}");
        }
    }
}
