//! VolumeAttributesClass strategy.

use corten_api::api::storage::v1::VolumeAttributesClass;
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{Kind, names_of};
use crate::storage_classes::validate_parameters;
use crate::table::{AGE, NAME, column};
use crate::{ColumnHead, text};

pub(crate) struct VolumeAttributesClasses;

impl Kind for VolumeAttributesClasses {
    type Object = VolumeAttributesClass;

    const NAMES: Names<'static> =
        Names { short: &["vac"], ..names_of::<VolumeAttributesClass>("volumeattributesclass") };
    const RETURN_DELETED_OBJECT: bool = true;
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, column("DriverName"), AGE];

    fn cells(class: &VolumeAttributesClass, _now: Timestamp) -> Vec<Value> {
        vec![class.driver_name.clone().into()]
    }

    fn validate(class: &VolumeAttributesClass, old: Option<&VolumeAttributesClass>, errs: &mut FieldErrors) {
        match class.driver_name.as_str() {
            "" => errs.required("driverName", ""),
            name => {
                text::report(corten_api::label::key_problems(&name.to_lowercase()), name, "driverName", errs);
            }
        }
        if class.parameters.as_ref().is_none_or(std::collections::BTreeMap::is_empty) {
            errs.required("parameters", "must contain at least one key/value pair");
        }
        validate_parameters(class.parameters.as_ref(), errs);
        let Some(old) = old else { return };
        if class.driver_name != old.driver_name {
            errs.forbidden("driverName", "updates to driverName are forbidden.");
        }
        if class.parameters != old.parameters {
            errs.forbidden("parameters", "updates to parameters are forbidden.");
        }
    }
}
