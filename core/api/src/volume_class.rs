//! The parameters of the StorageClasses whose volumes are images.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::local_volume::{DRIVER, RESERVE_PARAMETER, reserve_percent};
use crate::replication::{self, REBUILD_PARAMETER, REPLICAS_PARAMETER};

/// Returns the `spec.csi` of a new volume of a class with these parameters.
pub fn csi_source(name: &str, parameters: &BTreeMap<String, String>) -> Result<Value, String> {
    const KNOWN: [&str; 3] = [RESERVE_PARAMETER, REPLICAS_PARAMETER, REBUILD_PARAMETER];
    if let Some(unknown) = parameters.keys().find(|key| !KNOWN.contains(&key.as_str())) {
        return Err(format!("the parameter {unknown:?} is not supported, only {}", KNOWN.join(", ")));
    }
    let [reserve, replicas, rebuild] = KNOWN.map(|key| parameters.get(key).map(String::as_str));
    if !replication::is_requested(replicas)? && rebuild.is_some() {
        return Err(format!("the parameter {REBUILD_PARAMETER} needs {REPLICAS_PARAMETER}: \"2\""));
    }
    replication::rebuild_delay(rebuild)?;
    let mut attributes = json!(parameters);
    attributes[RESERVE_PARAMETER] = reserve_percent(reserve)?.to_string().into();
    Ok(json!({"driver": DRIVER, "volumeHandle": name, "fsType": "btrfs", "volumeAttributes": attributes}))
}
