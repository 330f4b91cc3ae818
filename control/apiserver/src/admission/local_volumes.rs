//! LocalVolumes: guards the conversion of claims, their snapshot schedules, and the first use of images and imports.

use corten_api::json::text;
use corten_api::local_volume::{self, CONVERTED_ANNOTATION, DRIVER, RETENTION_ANNOTATION, SCHEDULE_ANNOTATION};
use corten_api::status::Status;
use corten_api::well_known::AWAIT_IMPORT_ANNOTATION;
use corten_store::cluster_version;
use serde_json::Value;

use super::{Attempt, Plugin};

pub(super) struct LocalVolumes;

impl Plugin for LocalVolumes {
    fn validate(&self, write: &Attempt<'_>, object: &Value) -> Result<(), Status> {
        if write.is("", "PersistentVolumeClaim") {
            check_schedule(write, object)?;
            check_import(write, object)?;
            return check_conversion(write, object);
        }
        let is_image = write.is("", "PersistentVolume") && object["spec"]["csi"]["driver"] == DRIVER;
        if is_image && cluster_version::of(write.snapshot) < cluster_version::VOLUME_IMAGES {
            return Err(
                write.forbidden(object, "the class local-volume needs the upgrade of all servers to be finalized")
            );
        }
        Ok(())
    }
}

fn check_schedule(write: &Attempt<'_>, claim: &Value) -> Result<(), Status> {
    fn settings(claim: &Value) -> [Option<&str>; 2] {
        [SCHEDULE_ANNOTATION, RETENTION_ANNOTATION].map(|key| claim["metadata"]["annotations"][key].as_str())
    }
    if write.old.map(settings) == Some(settings(claim)) {
        return Ok(());
    }
    let [schedule, retention] = settings(claim);
    local_volume::snapshot_schedule(schedule, retention).map(drop).map_err(|why| write.forbidden(claim, &why))
}

/// A leader of an older release would give the claim an empty volume, on which its pods would start.
fn check_import(write: &Attempt<'_>, claim: &Value) -> Result<(), Status> {
    let waits = |claim: &Value| claim["metadata"]["annotations"][AWAIT_IMPORT_ANNOTATION].is_string();
    if waits(claim)
        && !write.old.is_some_and(waits)
        && cluster_version::of(write.snapshot) < cluster_version::AWAIT_IMPORT
    {
        let why = format!("the annotation {AWAIT_IMPORT_ANNOTATION} needs the upgrade of all servers to be finalized");
        return Err(write.forbidden(claim, &why));
    }
    Ok(())
}

/// A claim's class follows only that of its volume. Otherwise its owner could evade the quota of a class.
fn check_conversion(write: &Attempt<'_>, claim: &Value) -> Result<(), Status> {
    let class = &claim["spec"]["storageClassName"];
    let is_converted = claim["metadata"]["annotations"][CONVERTED_ANNOTATION].is_string()
        && write.old.is_some_and(|old| old["status"]["phase"] == "Bound" && old["spec"]["storageClassName"] != *class);
    if !is_converted {
        return Ok(());
    }
    let volume = write.find("persistentvolumes", None, text(&claim["spec"]["volumeName"]))?;
    if volume.is_some_and(|volume| volume["spec"]["storageClassName"] == *class) {
        return Ok(());
    }
    Err(write.forbidden(claim, "its volume has another class: convert both with `corten volume move --class`"))
}
