//! ServiceCIDR controller: maintains the `Ready` condition, and blocks deletion with a finalizer while a Service has an
//! IP that no other ServiceCIDR covers.
//!
//! Behaviour: pkg/controller/servicecidrs of Kubernetes v1.36. Invariant: every Service IP stays within a ServiceCIDR.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::networking::v1::{IPAddress, ServiceCIDR};
use corten_base::Timestamp;
use corten_client::{Informer, Key, Next};
use ipnet::IpNet;
use kube::ResourceExt;
use kube::api::Patch;
use serde_json::{Value, json};

use crate::context::{Context, Error};
use crate::ip_address_repair::is_managed;

const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// A Service being created when the deletion started may still get an IP from the range.
const DELETION_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// Delay before reconciling the other ServiceCIDRs after one is released.
const REQUEUE_DELAY: Duration = Duration::from_millis(50);

pub(crate) async fn run(cx: Context) {
    let (cidrs, addresses) = (cx.informers.get::<ServiceCIDR>(), cx.informers.get::<IPAddress>());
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
    cx.run_workers(1, move |cx, _| sync(cx, cidrs.clone(), addresses.clone())).await;
}

/// Next action for a ServiceCIDR.
#[derive(Debug, PartialEq)]
enum Step {
    Nothing,
    /// Add the protection finalizer.
    AddFinalizer,
    /// Set the `Ready` condition.
    SetReady(bool),
    /// Remove the finalizer after this delay.
    RemoveFinalizer(Duration),
}

fn plan(cidr: &ServiceCIDR, all: &[Arc<ServiceCIDR>], addresses: &[Arc<IPAddress>], now: Timestamp) -> Step {
    let has_finalizer = cidr.finalizers().iter().any(|finalizer| finalizer == FINALIZER);
    let conditions = cidr.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let ready_is =
        |ready: &str| conditions.iter().any(|condition| condition.type_ == "Ready" && condition.status == ready);
    let Some(deleted) = &cidr.metadata.deletion_timestamp else {
        return if !has_finalizer {
            Step::AddFinalizer
        } else if ready_is("True") {
            Step::Nothing
        } else {
            Step::SetReady(true)
        };
    };
    if !has_finalizer {
        return Step::Nothing;
    }
    if is_needed(cidr, all, addresses) {
        return if ready_is("False") { Step::Nothing } else { Step::SetReady(false) };
    }
    let elapsed = Duration::try_from(now.duration_since(deleted.0)).unwrap_or_default();
    Step::RemoveFinalizer(DELETION_GRACE_PERIOD.saturating_sub(elapsed))
}

/// Whether a Service has an IP that only this ServiceCIDR covers.
fn is_needed(cidr: &ServiceCIDR, all: &[Arc<ServiceCIDR>], addresses: &[Arc<IPAddress>]) -> bool {
    let cidr_ranges = ranges(cidr);
    let others: Vec<_> =
        all.iter().filter(|other| other.name_any() != cidr.name_any()).flat_map(|o| ranges(o)).collect();
    let covered = |ranges: &[IpNet], address: IpAddr| ranges.iter().any(|range| range.contains(&address));
    let managed = addresses.iter().filter(|address| is_managed(address));
    managed
        .filter_map(|address| address.name_any().parse().ok())
        .any(|ip| covered(&cidr_ranges, ip) && !covered(&others, ip))
}

fn ranges(cidr: &ServiceCIDR) -> Vec<IpNet> {
    cidr.spec.iter().flat_map(|spec| spec.cidrs.iter().flatten()).filter_map(|text| text.parse().ok()).collect()
}

fn condition(ready: bool, now: Timestamp) -> Value {
    let (status, reason, message) = if ready {
        ("True", "", "Kubernetes Service CIDR is ready")
    } else {
        let message =
            "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR";
        ("False", "Terminating", message)
    };
    let at = corten_api::meta::Time(now);
    json!({"type": "Ready", "status": status, "reason": reason, "message": message, "lastTransitionTime": at})
}

async fn sync(cx: Context, cidrs: Informer<ServiceCIDR>, addresses: Informer<IPAddress>) -> Result<Next, Error> {
    let (all, now) = (cidrs.list(), cx.config.clock.now());
    // Addresses matter only to a terminating ServiceCIDR.
    let any_terminating = all.iter().any(|cidr| cidr.metadata.deletion_timestamp.is_some());
    let addresses = if any_terminating { addresses.list() } else { Vec::new() };
    let mut next = Next::Wait;
    for cidr in all.iter().filter(|cidr| !cx.is_disabled() || cidr.metadata.deletion_timestamp.is_some()) {
        let preconditions = json!({"uid": cidr.uid(), "resourceVersion": cidr.resource_version()});
        match plan(cidr, &all, &addresses, now) {
            Step::Nothing => {}
            Step::RemoveFinalizer(remaining) if !remaining.is_zero() => next = Next::RequeueAfter(remaining),
            Step::SetReady(ready) => {
                let others = cidr.status.iter().flat_map(|status| status.conditions.iter().flatten());
                let others = others.filter(|existing| existing.type_ != "Ready").map(|existing| json!(existing));
                let conditions: Vec<Value> = others.chain([condition(ready, now)]).collect();
                let patch = json!({"metadata": preconditions, "status": {"conditions": conditions}});
                cx.patch_status(&**cidr, Patch::Merge(patch)).await?;
            }
            step @ (Step::AddFinalizer | Step::RemoveFinalizer(_)) => {
                let is_removal = matches!(step, Step::RemoveFinalizer(_));
                let mut finalizers: Vec<&str> =
                    cidr.finalizers().iter().map(String::as_str).filter(|finalizer| *finalizer != FINALIZER).collect();
                finalizers.extend((step == Step::AddFinalizer).then_some(FINALIZER));
                let mut patch = json!({"metadata": preconditions});
                patch["metadata"]["finalizers"] = json!(finalizers);
                if cx.patch(&**cidr, Patch::Merge(patch)).await?.is_some() && is_removal {
                    // Without this one, another may now be needed.
                    next = Next::RequeueAfter(REQUEUE_DELAY);
                    break;
                }
            }
        }
    }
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
    fn service_cidr_is_released_when_no_service_needs_it() {
        let small = |deleted, ready| cidr("small", "10.0.0.0/24", deleted, ready);
        let (wide, far) = (cidr("wide", "10.0.0.0/16", false, Some(true)), cidr("far", "fd00::/64", false, Some(true)));
        let used = [address("10.0.0.7")];
        for (cidr, others, addresses, step) in [
            (small(false, None), &far, &used[..], Step::SetReady(true)),
            (small(false, Some(true)), &far, &used, Step::Nothing),
            (small(true, Some(true)), &far, &used, Step::SetReady(false)),
            (small(true, Some(false)), &far, &used, Step::Nothing),
            (small(true, Some(false)), &wide, &used, Step::RemoveFinalizer(DELETION_GRACE_PERIOD)),
            (small(true, Some(true)), &far, &[], Step::RemoveFinalizer(DELETION_GRACE_PERIOD)),
        ] {
            let all = [Arc::clone(&cidr), Arc::clone(others)];
            assert_eq!(plan(&cidr, &all, addresses, Timestamp::UNIX_EPOCH), step, "{cidr:?} {others:?} {addresses:?}");
        }
        let mut new = (*small(false, None)).clone();
        new.metadata.finalizers = None;
        assert_eq!(plan(&new, &[], &[], Timestamp::UNIX_EPOCH), Step::AddFinalizer);
    }
}
