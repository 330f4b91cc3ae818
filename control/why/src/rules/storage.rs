//! PersistentVolumeClaims and PersistentVolumes.

use corten_api::quantity::Quantity;
use corten_api::replication::{self, State};
use corten_api::well_known::COMPOSE_PROJECT_LABEL;
use corten_client::EventCode;

use super::finding::Diagnosis;
use super::text::{self, kubectl, word};
use super::{Context, NODE_WARNING_SECONDS, POD, SETTLE_SECONDS, STUCK_SECONDS, volume_binding};
use crate::messages::control_plane::is_missing_class;
use crate::object::{Event, Object, RECENT_SECONDS};
use crate::optional::{OrEmpty, amount};
use crate::report::{Cause, Finding, Source};
use crate::snapshot::Lookup;

const STORAGE_CLASS: (&str, &str) = ("storage.k8s.io", "StorageClass");
/// A compose file gives its volumes no size, so their claims have this placeholder.
const COMPOSE_SIZE: &str = "1Gi";
/// The reason of a warning that is repeated while a restored volume is held, and the time for which it counts.
const HELD: &str = "VolumeHeld";
const HELD_SECONDS: i64 = 45;

pub(super) fn claim<'a>(cx: &Context<'a>, claim: &'a Object) -> Diagnosis {
    let mut diagnosis = binding(cx, claim);
    // A claim may wait for a pod to be scheduled. Pods lead to their claims, so only a named claim leads to them.
    if cx.is_targeted && cx.depth.get() == 1 && !diagnosis.has_findings() {
        let pods = cx.list(POD, &claim.namespace).unwrap_or_default().into_iter();
        diagnosis.findings = cx.examine_all(pods.filter(|pod| pod.pod.claims.contains(&claim.name))).findings;
        diagnosis.findings.retain(|finding| {
            claim.phase() == "Pending" || matches!(finding.cause, Cause::DataNotPersistent | Cause::VolumeMountFailed)
        });
    }
    diagnosis
}

fn binding(cx: &Context<'_>, claim: &Object) -> Diagnosis {
    let (volume, class) = (claim.as_claim().spec.volume_name.or_empty(), claim.storage_class());
    let unbound =
        |summary: String| Finding::new(Cause::ClaimUnbound, claim, summary).with(Source::Spec, request(claim));
    match claim.phase() {
        "Bound" => return bound(cx, claim),
        "Lost" => {
            let finding = unbound(format!("The claim has lost its PersistentVolume {volume:?}."));
            return finding.next("Restore the volume, or recreate the claim to start with an empty one.").into();
        }
        _ if cx.since(claim.created) < SETTLE_SECONDS => return Diagnosis::progressing(),
        _ => {}
    }
    let event = cx.warnings(claim).first();
    if !volume.is_empty() {
        let finding = unbound(format!("PersistentVolume {volume:?} is missing, taken, or does not match the claim."))
            .with_event(event)
            .next(format!("Compare the claim with `kubectl describe pv {}`.", word(volume)));
        return volume_binding::explain(cx, claim, finding).into();
    }
    if class.is_empty() {
        let finding =
            unbound("No PersistentVolume matches the claim, and it has no StorageClass to provision one.".to_owned())
                .next("Create a matching volume, or recreate the claim with a class from `kubectl get storageclass`.");
        return volume_binding::explain(cx, claim, finding).into();
    }
    let is_reported_missing = event.is_some_and(|event| is_missing_class(&event.message, class));
    match cx.get(STORAGE_CLASS, "", class) {
        Lookup::Missing => missing_class(cx, claim, class).into(),
        Lookup::Unknown if is_reported_missing => missing_class(cx, claim, class).into(),
        _ if event.is_some() && !is_reported_missing => unprovisioned(cx, claim).into(),
        Lookup::Found(class) if class.as_class().volume_binding_mode.or_empty() == "WaitForFirstConsumer" => {
            Diagnosis::default()
        }
        Lookup::Found(_) if cx.since(claim.created) >= STUCK_SECONDS => unprovisioned(cx, claim).into(),
        _ => Diagnosis::progressing(),
    }
}

/// Returns the findings of the full volumes that may make a pod fail.
pub(super) fn full_claims(cx: &Context<'_>, pod: &Object) -> Vec<Finding> {
    cx.examine_all(cx.claims_of(pod))
        .findings
        .into_iter()
        .filter(|finding| finding.cause == Cause::VolumeAlmostFull)
        .collect()
}

fn bound(cx: &Context<'_>, claim: &Object) -> Diagnosis {
    let name = &claim.name;
    let finding = |cause, summary: String| Finding::new(cause, claim, summary);
    let size = requested(claim);
    let is_expanding = bytes(size) > bytes(amount(&claim.as_claim().status.capacity, "storage").unwrap_or_default());
    let mut diagnosis = replication(cx, claim);
    for event in cx.warnings(claim).iter().filter(|event| cx.since(event.time()) < NODE_WARNING_SECONDS) {
        let finding = match event.reason.as_str() {
            "VolumeOverClaim" if size == COMPOSE_SIZE && claim.labels.contains_key(COMPOSE_PROJECT_LABEL) => continue,
            "VolumeOverClaim" => over_claim(claim, event),
            "VolumeAlmostFull" => {
                finding(Cause::VolumeAlmostFull, format!("The volume of claim {name:?} is almost full."))
                    .next("Have the application delete data that it no longer needs, or enlarge the volume.")
                    .next("If its StorageClass allows expansion, raise the claim's spec.resources.requests.storage.")
            }
            "VolumeUnavailable" | "VolumeReadOnly" => {
                let finding =
                    finding(Cause::VolumeMountFailed, format!("The volume of claim {name:?} cannot be written.")).next(
                        "Check the node's disk with `dmesg`. After a repair, reboot the node or restore the claim.",
                    );
                diagnosis.add(finding.with_event(Some(event)));
                continue;
            }
            HELD if cx.since(event.time()) >= HELD_SECONDS => continue,
            HELD => {
                let summary = format!("The volume of claim {name:?} is held since a restore, and may be outdated.");
                let finding = finding(Cause::VolumeMountFailed, summary)
                    .next("Do what the event says. `corten volume ls` shows the data of all nodes.");
                diagnosis.add(finding.with_event(Some(event)));
                continue;
            }
            "ReplicaFailed" => finding(Cause::VolumeDegraded, format!("A copy of claim {name:?} has failed."))
                .next("Remove the cause that the event names. If it lasts, another node with room gets the copy."),
            "SnapshotFailed" => finding(Cause::ConditionFailed, format!("A snapshot of claim {name:?} has failed."))
                .next(format!("Remove the cause, and check {}.", kubectl(claim, "get volumesnapshots"))),
            "VolumeResizeFailed" if is_expanding && event.code() == Some(EventCode::VolumeFailedOnNode) => {
                finding(Cause::ConditionFailed, format!("Claim {name:?} cannot be expanded."))
                    .next("Free space on that node, or lower the request. The volume keeps working at its old size.")
            }
            // These are from before it was bound, or expanded.
            "ProvisioningFailed" | "FailedBinding" | "VolumeMismatch" | "ExternalExpanding" => continue,
            "VolumeResizeFailed" | "FileSystemResizeFailed" if !is_expanding => continue,
            _ if cx.since(event.time()) >= RECENT_SECONDS => continue,
            reason => finding(Cause::ConditionFailed, format!("The claim has the warning {reason}."))
                .next("See the log of its storage driver."),
        };
        diagnosis.add(finding.warning().with_event(Some(event)).with(Source::Spec, request(claim)));
    }
    diagnosis
}

/// Whether a bound claim waits for its current data.
pub(super) fn is_waiting(cx: &Context<'_>, claim: &Object) -> bool {
    let is_held = |event: &Event| event.reason == HELD && cx.since(event.time()) < HELD_SECONDS;
    is_unavailable(claim) || cx.warnings(claim).iter().any(is_held)
}

/// Whether a claim is replicated, and waits for a current copy.
pub(super) fn is_unavailable(claim: &Object) -> bool {
    claim.condition(replication::CONDITION).reason == State::Unavailable.name()
}

fn replication(cx: &Context<'_>, claim: &Object) -> Diagnosis {
    let (condition, name) = (claim.condition(replication::CONDITION), &claim.name);
    if condition.status != "False" {
        return Diagnosis::default();
    }
    if cx.since(condition.last_transition_time) < SETTLE_SECONDS {
        return Diagnosis::progressing();
    }
    let degraded = || {
        Finding::new(Cause::VolumeDegraded, claim, format!("Claim {name:?} would not survive the loss of its node."))
    };
    let finding = match condition.reason.as_str() {
        _ if is_unavailable(claim) => {
            let accept = format!("corten volume accept {}/{} --node NODE", word(&claim.namespace), word(name));
            Finding::new(Cause::VolumeMountFailed, claim, format!("No copy of claim {name:?} is known to be current."))
                .next("Start the node that it waits for. The volume then continues by itself.")
                .next(format!(
                    "If that node is gone for good, restore a backup, or give up its latest writes: `{accept}`."
                ))
        }
        reason if reason == State::Synchronizing.name() => {
            degraded().warning().next("Keep both nodes running. `cat /proc/drbd` on either shows the progress.")
        }
        _ => degraded().warning().next("Start the node of the other copy, or add one that has drbd-utils and room."),
    };
    finding.with_condition(condition).into()
}

fn over_claim(claim: &Object, event: &Event) -> Finding {
    let used = if let Some(EventCode::VolumeOverClaim { used_bytes }) = event.code() { used_bytes } else { 0 };
    let size = match (used.saturating_add(used / 2) >> 20).next_power_of_two() {
        mebibytes @ ..1024 => format!("{mebibytes}Mi"),
        mebibytes => format!("{}Gi", mebibytes >> 10),
    };
    let patch =
        format!(r#"patch {} -p '{{"spec":{{"resources":{{"requests":{{"storage":"{size}"}}}}}}}}'"#, text::name(claim));
    let summary = format!("The volume of claim {:?} is larger than claimed, and can fill its node's disk.", claim.name);
    let finding = Finding::new(Cause::VolumeOverClaim, claim, summary)
        .next("Have the application delete data that it no longer needs.")
        .next(format!(
            "If the size is expected and the disk has room, raise the claim, which frees no space: {}.",
            kubectl(claim, patch)
        ));
    match claim.storage_class() {
        "local-path" => finding,
        class => finding.next(format!("That needs allowVolumeExpansion in StorageClass {class:?}.")),
    }
}

/// Returns the size that a claim requests, as it is written.
fn requested(claim: &Object) -> &str {
    amount(&claim.as_claim().spec.resources.or_empty().requests, "storage").unwrap_or_default()
}

fn bytes(quantity: &str) -> Option<u64> {
    quantity.parse::<Quantity>().ok()?.units().try_into().ok()
}

fn missing_class(cx: &Context<'_>, claim: &Object, class: &str) -> Finding {
    let classes = text::list(cx.list(STORAGE_CLASS, "").unwrap_or_default().into_iter().map(|class| &class.name));
    let finding = Finding::new(Cause::MissingStorageClass, claim, format!("StorageClass {class:?} does not exist."))
        .with(Source::Spec, request(claim))
        .with(Source::Status, if classes.is_empty() { classes } else { format!("existing classes: {classes}") })
        .next("Create the class, or recreate the claim with another storageClassName; omit it for the default class.");
    volume_binding::explain(cx, claim, finding)
}

/// Reports a claim for which its class has not provided a volume.
pub(super) fn unprovisioned(cx: &Context<'_>, claim: &Object) -> Finding {
    let name = claim.storage_class();
    let class = cx.get(STORAGE_CLASS, "", name).found();
    let is_stale = |event: &Event| class.is_some() && is_missing_class(&event.message, name);
    let event = cx.warnings(claim).iter().find(|event| !is_stale(event));
    let provisioner = class.map_or("", |class| &class.as_class().provisioner);
    let summary = match provisioner {
        "kubernetes.io/no-provisioner" => {
            format!("StorageClass {name:?} creates no volumes, and none matches the claim.")
        }
        _ if event.is_some() || provisioner.is_empty() => format!("StorageClass {name:?} has not provided a volume."),
        _ => format!("Provisioner {provisioner} of StorageClass {name:?} has not responded, and may not be running."),
    };
    let step = match provisioner {
        _ if let Some(EventCode::DataSourceUnavailable | EventCode::VolumeFailedOnNode) =
            event.and_then(Event::code) =>
        {
            "Remove the cause that the event names. The claim is retried.".to_owned()
        }
        _ if event.is_some() => {
            "Recreate the claim with a request that the class supports, or use another class.".to_owned()
        }
        "kubernetes.io/no-provisioner" => "Create a PersistentVolume of this class that matches the claim.".to_owned(),
        "" => "Check that the provisioner of the class is running.".to_owned(),
        provisioner => format!("Check that provisioner {provisioner} is installed and running."),
    };
    let finding = Finding::new(Cause::ClaimUnbound, claim, summary)
        .with_event(event)
        .with(Source::Spec, request(claim))
        .next(step);
    volume_binding::explain(cx, claim, finding)
}

fn request(claim: &Object) -> String {
    let modes = text::list(claim.as_claim().spec.access_modes.or_empty());
    format!("claim {} requests {}, {modes}, class {:?}", claim.name, requested(claim), claim.storage_class())
}

pub(super) fn volume(volume: &Object) -> Diagnosis {
    if volume.phase() != "Failed" {
        return Diagnosis::default();
    }
    Finding::new(Cause::ConditionFailed, volume, "The volume could not be reclaimed.")
        .with(Source::Status, volume.as_volume().status.message.or_empty())
        .next(format!(
            "If its data is no longer needed, remove it yourself, then run `kubectl delete pv {}`.",
            word(&volume.name)
        ))
        .into()
}
