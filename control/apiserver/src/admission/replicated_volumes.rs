//! ReplicatedVolumes: keeps the record of a replicated volume from going back in time, and derives its labels.
//!
//! Invariant: no write returns a record from another epoch of the store, or one that was saved and created again.

use corten_api::local_volume::DRIVER;
use corten_api::names::Names;
use corten_api::replication::{ANNOTATION, LABEL_PREFIX, REPLICAS_PARAMETER, Replication, is_requested};
use corten_api::status::Status;
use serde_json::Value;

use super::{Attempt, Plugin, is};

pub(super) struct ReplicatedVolumes;

impl Plugin for ReplicatedVolumes {
    fn mutates(&self, names: &Names) -> bool {
        is(names, "", "PersistentVolume")
    }

    fn admit(&self, write: &Attempt<'_>, volume: &mut Value) -> Result<(), Status> {
        if !is_replicated(volume) && !write.old.is_some_and(is_replicated) {
            return Ok(());
        }
        let record =
            admitted(write.old, volume, write.snapshot.epoch()).map_err(|why| write.forbidden(volume, &why))?;
        set_record(volume, record.as_ref());
        Ok(())
    }
}

pub(crate) fn record(volume: &Value) -> Option<Replication> {
    Replication::parse(volume["metadata"]["annotations"][ANNOTATION].as_str()?)
}

/// Replaces the record of a volume, with its labels.
pub(super) fn set_record(volume: &mut Value, record: Option<&Replication>) {
    let metadata = &mut volume["metadata"];
    let labels = record.map(Replication::labels).unwrap_or_default();
    if let Some(all) = metadata.get_mut("labels").and_then(Value::as_object_mut) {
        all.retain(|key, _| !key.starts_with(LABEL_PREFIX) || labels.contains_key(key));
    }
    labels.into_iter().for_each(|(key, value)| metadata["labels"][key] = value.into());
    match record {
        Some(record) => metadata["annotations"][ANNOTATION] = record.to_string().into(),
        None => drop(metadata.get_mut("annotations").and_then(|all| all.as_object_mut()?.shift_remove(ANNOTATION))),
    }
}

pub(super) fn is_replicated(volume: &Value) -> bool {
    let csi = &volume["spec"]["csi"];
    csi["driver"] == DRIVER && is_requested(csi["volumeAttributes"][REPLICAS_PARAMETER].as_str()) == Ok(true)
}

/// Returns the record that is stored.
fn admitted(old: Option<&Value>, volume: &Value, epoch: u64) -> Result<Option<Replication>, String> {
    if !is_replicated(volume) {
        return Ok(None);
    }
    let new = record(volume);
    if new.is_none() && volume["metadata"]["annotations"][ANNOTATION].is_string() {
        return Err(format!("{ANNOTATION} is invalid"));
    }
    let doubted = |mut record: Replication| {
        record.doubt();
        record
    };
    let admitted = match (old.and_then(record), new) {
        (None, None) => return Ok(None),
        (None, Some(new)) if old.is_none() => doubted(new),
        (None, Some(new)) => new,
        (Some(old), Some(new)) if new == old || new.revision == old.revision.wrapping_add(1) => {
            // A change was derived from the outdated record, unless it gives up all copies.
            if old.epoch == epoch || new.copies().next().is_none() { new } else { doubted(old) }
        }
        (Some(_), _) => {
            return Err(format!(
                "{ANNOTATION} says which copy is current: leave it as it is, or see `corten volume accept --help`"
            ));
        }
    };
    Ok(Some(Replication { epoch, ..admitted }))
}

#[cfg(test)]
mod tests {
    use corten_api::replication::State;
    use serde_json::json;

    use super::*;

    fn volume(revision: u64, nodes: &[&str]) -> Value {
        let replicas = [0, 1].map(|at| nodes.get(at).map(|node| json!({"node": node, "current": true})));
        let record = json!({"revision": revision, "epoch": 5, "replicas": replicas}).to_string();
        let csi = json!({"driver": DRIVER, "volumeAttributes": {REPLICAS_PARAMETER: "2"}});
        json!({"metadata": {"annotations": {ANNOTATION: record}}, "spec": {"csi": csi}})
    }

    #[test]
    fn an_outdated_record_is_refused_or_trusts_no_copy() {
        let old = volume(7, &["a", "b"]);
        let admit = |old: Option<&Value>, new: &Value, epoch| {
            let record = admitted(old, new, epoch).ok()?.unwrap();
            assert_eq!(record.epoch, epoch);
            Some((record.state(|_| true), String::from_iter(record.nodes())))
        };
        assert_eq!(admit(Some(&old), &old, 5), Some((State::Replicated, "ab".into())));
        assert_eq!(admit(Some(&old), &volume(8, &["a", "c"]), 5), Some((State::Replicated, "ac".into())));
        for (old, new) in [(Some(&old), old.clone()), (Some(&old), volume(8, &["a", "c"])), (None, old.clone())] {
            assert_eq!(admit(old, &new, 6), Some((State::Unavailable, "ab".into())));
        }
        assert_eq!(admit(Some(&old), &volume(8, &[]), 6), Some((State::Unavailable, String::new())));

        let [mut removed, mut invalid] = [old.clone(), old.clone()];
        (removed["metadata"], invalid["metadata"]["annotations"][ANNOTATION]) = (json!({}), json!("x"));
        for new in [volume(6, &["a", "b"]), volume(7, &["a", "c"]), removed, invalid] {
            assert_eq!(admit(Some(&old), &new, 5), None);
        }
    }
}
