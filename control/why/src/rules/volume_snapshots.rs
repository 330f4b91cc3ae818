//! VolumeSnapshots, whose status has no conditions. The findings are warnings, because the volume itself still works.

use super::finding::Diagnosis;
use super::text::word;
use super::{Context, STUCK_SECONDS};
use crate::object::{Object, RECENT_SECONDS};
use crate::optional::OrEmpty;
use crate::report::{Cause, Finding, Source};

pub(super) fn examine(cx: &Context<'_>, snapshot: &Object) -> Diagnosis {
    let status = snapshot.as_volume_snapshot();
    if status.ready_to_use == Some(true) {
        return Diagnosis::default();
    }
    let age = cx.since(snapshot.created);
    let finding = match (&status.error, &status.bound_volume_snapshot_content_name) {
        _ if age < STUCK_SECONDS => return Diagnosis::progressing(),
        (Some(error), _) => Finding::new(Cause::ConditionFailed, snapshot, "The snapshot cannot be used.")
            .with(Source::Status, error.message.or_empty())
            .next("Remove the cause, or delete the snapshot and take another."),
        (None, None) => Finding::new(Cause::NotProgressing, snapshot, "No snapshot controller has responded.")
            .with(Source::Status, "not bound to a VolumeSnapshotContent")
            .next("Corten takes only the snapshots of its own volumes.")
            .next("For a CSI driver, install or start the snapshot-controller of external-snapshotter."),
        // A driver may have to upload the data.
        (None, Some(_)) if age < RECENT_SECONDS => return Diagnosis::progressing(),
        (None, Some(content)) => {
            Finding::new(Cause::NotProgressing, snapshot, "The driver has not finished the snapshot.")
                .with(Source::Status, "readyToUse is not true")
                .next(format!("See `kubectl describe vsc {}` and the log of its driver.", word(content)))
        }
    };
    finding.warning().into()
}
