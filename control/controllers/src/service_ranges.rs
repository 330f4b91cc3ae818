//! ServiceCIDR controller: maintains the `Ready` condition, and blocks deletion with a finalizer while a Service has an
//! IP that no other ServiceCIDR covers.
//!
//! Behaviour: pkg/controller/servicecidrs of Kubernetes v1.36. Invariant: every Service IP stays within a ServiceCIDR.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::networking::v1::{IPAddress, ServiceCIDR};
use corten_base::Timestamp;
use corten_client::{Api, Informer, Key, Next, Writes};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use crate::cluster_addresses::is_managed;
use crate::context::{Context, Error, or_gone};

const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// A Service being created when the deletion started may still get an IP from the range.
const GRACE: Duration = Duration::from_secs(10);
/// Delay before reconciling the other ServiceCIDRs after one is released.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

pub(crate) async fn run(cx: Context) {
    let (cidrs, addresses) = (cx.informers.of::<ServiceCIDR>(), cx.informers.of::<IPAddress>());
    // There are few of them and they depend on each other, so one key covers them all.
    let queue = cx.queue.clone();
    cidrs.on_change(move |_, _| queue.add(Key::default()));
    let queue = cx.queue.clone();
    addresses.on_change(move |_, new| {
        if new.is_none() {
            queue.add(Key::default());
        }
    });
    tokio::join!(cidrs.synced(), addresses.synced());
    cx.work(1, move |cx, _| sync(cx, cidrs.clone(), addresses.clone())).await;
}

/// Next action for a ServiceCIDR.
#[derive(Debug, PartialEq)]
enum Step {
    Nothing,
    /// Add the protection finalizer.
    Hold,
    /// Set the `Ready` condition.
    Say(bool),
    /// Remove the finalizer after this delay.
    Release(Duration),
}

fn plan(cidr: &ServiceCIDR, all: &[Arc<ServiceCIDR>], addresses: &[Arc<IPAddress>], now: Timestamp) -> Step {
    let is_held = cidr.finalizers().iter().any(|own| own == FINALIZER);
    let conditions = cidr.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let says = |ready: &str| conditions.iter().any(|own| own.type_ == "Ready" && own.status == ready);
    let Some(deleted) = &cidr.metadata.deletion_timestamp else {
        return if !is_held {
            Step::Hold
        } else if says("True") {
            Step::Nothing
        } else {
            Step::Say(true)
        };
    };
    if !is_held {
        return Step::Nothing;
    }
    if is_needed(cidr, all, addresses) {
        return if says("False") { Step::Nothing } else { Step::Say(false) };
    }
    let past = Duration::try_from(now.duration_since(deleted.0)).unwrap_or_default();
    Step::Release(GRACE.saturating_sub(past))
}

/// Whether a Service has an IP that only this ServiceCIDR covers.
fn is_needed(cidr: &ServiceCIDR, all: &[Arc<ServiceCIDR>], addresses: &[Arc<IPAddress>]) -> bool {
    let own = ranges(cidr);
    let others: Vec<_> =
        all.iter().filter(|other| other.name_any() != cidr.name_any()).flat_map(|o| ranges(o)).collect();
    let held = |ranges: &[(IpAddr, u8)], address: IpAddr| ranges.iter().any(|range| holds(*range, address));
    let managed = addresses.iter().filter(|address| is_managed(address));
    managed.filter_map(|address| address.name_any().parse().ok()).any(|ip| held(&own, ip) && !held(&others, ip))
}

fn ranges(cidr: &ServiceCIDR) -> Vec<(IpAddr, u8)> {
    let texts = cidr.spec.iter().flat_map(|spec| spec.cidrs.iter().flatten());
    let parse = |text: &String| {
        let (address, length) = text.split_once('/')?;
        Some((address.parse().ok()?, length.parse().ok()?))
    };
    texts.filter_map(parse).collect()
}

fn holds((network, length): (IpAddr, u8), address: IpAddr) -> bool {
    let differ = |bits: u32, left: u128, right: u128| (left ^ right).checked_shr(bits - u32::from(length)).unwrap_or(0);
    match (network, address) {
        (IpAddr::V4(a), IpAddr::V4(b)) => differ(32, u32::from(a).into(), u32::from(b).into()) == 0,
        (IpAddr::V6(a), IpAddr::V6(b)) => differ(128, a.into(), b.into()) == 0,
        _ => false,
    }
}

fn condition(ready: bool, now: Timestamp) -> Value {
    let (status, reason, message) = if ready {
        ("True", "", "Kubernetes Service CIDR is ready")
    } else {
        let why =
            "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR";
        ("False", "Terminating", why)
    };
    let at = corten_api::meta::Time(now);
    json!({"type": "Ready", "status": status, "reason": reason, "message": message, "lastTransitionTime": at})
}

async fn sync(cx: Context, cidrs: Informer<ServiceCIDR>, addresses: Informer<IPAddress>) -> Result<Next, Error> {
    let (all, now) = (cidrs.list(), cx.config.clock.now());
    // Addresses matter only to a terminating ServiceCIDR.
    let some_go = all.iter().any(|cidr| cidr.metadata.deletion_timestamp.is_some());
    let addresses = if some_go { addresses.list() } else { Vec::new() };
    let api: Api<ServiceCIDR> = Api::all(cx.client.clone());
    let mut writes = Writes::default();
    let mut next = Next::Wait;
    for cidr in &all {
        let known = json!({"uid": cidr.uid(), "resourceVersion": cidr.resource_version()});
        let (name, params) = (cidr.name_any(), PatchParams::default());
        let written = match plan(cidr, &all, &addresses, now) {
            Step::Nothing => continue,
            Step::Release(left) if !left.is_zero() => {
                next = Next::After(left);
                continue;
            }
            Step::Say(ready) => {
                let others = cidr.status.iter().flat_map(|status| status.conditions.iter().flatten());
                let others = others.filter(|own| own.type_ != "Ready").map(|own| json!(own));
                let conditions: Vec<Value> = others.chain([condition(ready, now)]).collect();
                let patch = json!({"metadata": known, "status": {"conditions": conditions}});
                api.patch_status(&name, &params, &Patch::Merge(patch)).await
            }
            step @ (Step::Hold | Step::Release(_)) => {
                let goes = matches!(step, Step::Release(_));
                let mut finalizers: Vec<&str> =
                    cidr.finalizers().iter().map(String::as_str).filter(|own| *own != FINALIZER).collect();
                finalizers.extend((step == Step::Hold).then_some(FINALIZER));
                let mut patch = json!({"metadata": known});
                patch["metadata"]["finalizers"] = json!(finalizers);
                let written = api.patch(&name, &params, &Patch::Merge(patch)).await;
                if goes {
                    // Without this one, another may now be needed.
                    or_gone(written)?.iter().for_each(|cidr| writes.note(&cidrs, cidr));
                    next = Next::After(LOOK_AGAIN);
                    break;
                }
                written
            }
        };
        or_gone(written)?.iter().for_each(|cidr| writes.note(&cidrs, cidr));
    }
    writes.settle().await;
    Ok(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cidr(name: &str, range: &str, deleted: bool, ready: Option<bool>) -> Arc<ServiceCIDR> {
        let mut cidr = json!({
            "metadata": {"name": name, "finalizers": [FINALIZER]}, "spec": {"cidrs": [range]},
            "status": {"conditions": ready.map(|ready| vec![condition(ready, Timestamp::UNIX_EPOCH)])},
        });
        if deleted {
            cidr["metadata"]["deletionTimestamp"] = "1970-01-01T00:00:00Z".into();
        }
        Arc::new(serde_json::from_value(cidr).expect("a ServiceCIDR"))
    }

    fn address(ip: &str) -> Arc<IPAddress> {
        let labels = json!({"ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io"});
        let parent = json!({"resource": "services", "namespace": "a", "name": "b"});
        let address = json!({"metadata": {"name": ip, "labels": labels}, "spec": {"parentRef": parent}});
        Arc::new(serde_json::from_value(address).expect("an IPAddress"))
    }

    #[test]
    fn a_range_goes_when_no_service_needs_it() {
        let small = |deleted, ready| cidr("small", "10.0.0.0/24", deleted, ready);
        let (wide, far) = (cidr("wide", "10.0.0.0/16", false, Some(true)), cidr("far", "fd00::/64", false, Some(true)));
        let used = [address("10.0.0.7")];
        for (cidr, others, addresses, step) in [
            (small(false, None), &far, &used[..], Step::Say(true)),
            (small(false, Some(true)), &far, &used, Step::Nothing),
            (small(true, Some(true)), &far, &used, Step::Say(false)),
            (small(true, Some(false)), &far, &used, Step::Nothing),
            (small(true, Some(false)), &wide, &used, Step::Release(GRACE)),
            (small(true, Some(true)), &far, &[], Step::Release(GRACE)),
        ] {
            let all = [Arc::clone(&cidr), Arc::clone(others)];
            assert_eq!(plan(&cidr, &all, addresses, Timestamp::UNIX_EPOCH), step, "{cidr:?} {others:?} {addresses:?}");
        }
        let mut new = (*small(false, None)).clone();
        new.metadata.finalizers = None;
        assert_eq!(plan(&new, &[], &[], Timestamp::UNIX_EPOCH), Step::Hold);
    }
}
