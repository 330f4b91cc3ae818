//! CSINode strategy.

use corten_api::api::storage::v1::{CSINode, CSINodeDriver};
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{Kind, names_of};
use crate::table::{AGE, NAME, number};
use crate::{ColumnHead, counts, text};

/// Maximum length of a driver's node ID, in bytes.
const MAX_NODE_ID_LENGTH: usize = 256;

pub(crate) struct CsiNodes;

impl Kind for CsiNodes {
    type Object = CSINode;

    const NAMES: Names<'static> = names_of::<CSINode>("csinode");
    const UNCONDITIONAL_UPDATE: bool = false;
    const RETURN_DELETED_OBJECT: bool = true;
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, number("Drivers"), AGE];

    fn cells(node: &CSINode, _now: Timestamp) -> Vec<Value> {
        vec![node.spec.drivers.len().into()]
    }

    fn validate(node: &CSINode, old: Option<&CSINode>, errs: &mut FieldErrors) {
        let drivers = &node.spec.drivers;
        for (index, driver) in drivers.iter().enumerate() {
            let path = format!("spec.drivers[{index}]");
            self::validate_driver(driver, &path, errs);
            if drivers[..index].iter().any(|other| other.name == driver.name) {
                errs.duplicate(format!("{path}.name"), &driver.name);
            }
        }
        let Some(old) = old else { return };
        // Drivers may be added and removed; in an existing one only `allocatable` is mutable.
        for (index, driver) in drivers.iter().enumerate() {
            let Some(before) = old.spec.drivers.iter().find(|before| before.name == driver.name) else { continue };
            let mut expected = before.clone();
            expected.allocatable.clone_from(&driver.allocatable);
            if expected != *driver {
                text::invalid_value(driver, text::IMMUTABLE, &format!("spec.drivers[{index}]"), errs);
            }
        }
    }
}

fn validate_driver(driver: &CSINodeDriver, path: &str, errs: &mut FieldErrors) {
    text::driver_name(&driver.name, &format!("{path}.name"), errs);
    text::required(&driver.node_id, &format!("{path}.nodeID"), errs);
    if driver.node_id.len() > MAX_NODE_ID_LENGTH {
        errs.invalid(
            format!("{path}.nodeID"),
            &driver.node_id,
            format!("must be {MAX_NODE_ID_LENGTH} characters or less"),
        );
    }
    let count = driver.allocatable.as_ref().and_then(|allocatable| allocatable.count);
    counts::not_negative(count, format!("{path}.allocatable.count"), errs);
    let keys = driver.topology_keys.as_deref().unwrap_or_default();
    for (index, key) in keys.iter().enumerate() {
        let path = format!("{path}.topologyKeys");
        text::required(key, &path, errs);
        if !key.is_empty() {
            text::qualified_name(key, &path, errs);
        }
        if keys[..index].contains(key) {
            errs.duplicate(format!("{path}[{index}]"), key);
        }
    }
}
