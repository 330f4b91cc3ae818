//! Resolves a Service's IP families from its spec and the cluster's configured families.
//!
//! Behaviour: `initIPFamilyFields` in pkg/registry/core/service/storage/alloc.go of Kubernetes v1.36. Invariant: a
//! Service gains or loses its secondary family only through a client's update, never through a change in cluster
//! configuration.

use std::net::IpAddr;

use corten_api::api::core::v1::ServiceSpec;
use corten_api::field::FieldErrors;

use super::rules::{is_headless, is_selectorless};

pub(super) const IPV4: &str = "IPv4";
pub(super) const IPV6: &str = "IPv6";
const SINGLE: &str = "SingleStack";
const PREFER: &str = "PreferDualStack";
const REQUIRE: &str = "RequireDualStack";
const POLICY_PATH: &str = "spec.ipFamilyPolicy";

pub(super) fn family_of(address: IpAddr) -> &'static str {
    if address.is_ipv4() { IPV4 } else { IPV6 }
}

fn other_family(family: &str) -> &'static str {
    if family == IPV4 { IPV6 } else { IPV4 }
}

/// Sets `ipFamilyPolicy` and `ipFamilies`. `configured` lists the cluster's families, primary first. The spec must be
/// valid and not of type ExternalName.
pub(super) fn init_ip_families(
    spec: &mut ServiceSpec,
    before: Option<&ServiceSpec>,
    configured: &[&'static str],
    errs: &mut FieldErrors,
) {
    let primary = configured.first().copied().unwrap_or(IPV4);
    if before.is_some_and(|before| is_unchanged_prefer_dual_stack(spec, before)) {
        return;
    }
    let headless_selectorless = is_headless(spec) && is_selectorless(spec);
    let policy = spec
        .ip_family_policy
        .get_or_insert_with(|| if headless_selectorless { REQUIRE } else { SINGLE }.to_owned())
        .clone();
    let mut ips = spec.cluster_ips.clone().unwrap_or_default();
    let mut families = spec.ip_families.clone().unwrap_or_default();
    if let Some(before) = before {
        release_secondary(&policy, &mut ips, before.cluster_ips.as_deref(), "cluster IP", errs);
        release_secondary(&policy, &mut families, before.ip_families.as_deref(), "IP family", errs);
    }
    if policy == SINGLE {
        for (count, what) in [(ips.len(), "cluster IPs"), (families.len(), "IP families")] {
            if count == 2 {
                let why = format!("must be 'RequireDualStack' or 'PreferDualStack' when multiple {what} are specified");
                errs.invalid(POLICY_PATH, policy.as_str(), why);
            }
        }
    }
    for (index, ip) in ips.iter().enumerate().skip(families.len()) {
        let Ok(address) = ip.parse() else { break };
        let family = family_of(address);
        if configured.contains(&family) {
            families.push(family.to_owned());
        } else {
            errs.invalid(
                format!("spec.clusterIPs[{index}]"),
                &ips,
                format!("{family} is not configured on this cluster"),
            );
        }
    }
    if !headless_selectorless {
        if policy == REQUIRE && configured.len() < 2 {
            errs.invalid(POLICY_PATH, policy.as_str(), "this cluster is not configured for dual-stack services");
        }
        for (index, family) in families.iter().enumerate().filter(|(_, family)| !configured.contains(&family.as_str()))
        {
            errs.invalid(format!("spec.ipFamilies[{index}]"), family, "not configured on this cluster");
        }
    }
    if families.is_empty() {
        families.push(primary.to_owned());
    }
    // A headless Service without a selector may use families that the cluster does not have.
    if policy != SINGLE && families.len() == 1 && (headless_selectorless || configured.len() == 2) {
        families.push(other_family(&families[0]).to_owned());
    }
    spec.ip_families = Some(families);
    spec.cluster_ips = Some(ips).filter(|ips| !ips.is_empty());
}

/// Whether a `PreferDualStack` Service's policy, cluster IPs and families are unchanged.
fn is_unchanged_prefer_dual_stack(spec: &ServiceSpec, before: &ServiceSpec) -> bool {
    let prefers = |spec: &ServiceSpec| spec.ip_family_policy.as_deref() == Some(PREFER);
    let had_families = before.ip_families.as_ref().is_some_and(|families| !families.is_empty());
    had_families
        && prefers(spec)
        && prefers(before)
        && spec.cluster_ips == before.cluster_ips
        && spec.ip_families == before.ip_families
}

/// Releases the secondary value if the policy is `SingleStack`, and rejects its removal otherwise.
fn release_secondary(
    policy: &str,
    values: &mut Vec<String>,
    before: Option<&[String]>,
    what: &str,
    errs: &mut FieldErrors,
) {
    let Some(before) = before.filter(|before| before.len() == 2) else { return };
    if policy == SINGLE && *values == before {
        values.truncate(1);
    } else if policy != SINGLE && values.len() == 1 && values[0] == before[0] {
        errs.invalid(POLICY_PATH, policy, format!("must be 'SingleStack' to release the secondary {what}"));
    }
}
