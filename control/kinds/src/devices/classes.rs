//! DeviceClass strategy.

use corten_api::api::resource::v1::DeviceClass;
use corten_api::field::FieldErrors;
use corten_api::names::Names;

use super::{MAX_ITEMS, requests};
use crate::counts::max_items;
use crate::kind::{Kind, names_of};
use crate::table::{AGE, NAME};
use crate::{ColumnHead, quantities, text};

pub(crate) struct DeviceClasses;

impl Kind for DeviceClasses {
    type Object = DeviceClass;

    const NAMES: Names<'static> = names_of::<DeviceClass>("deviceclass");
    const GENERATION: bool = true;
    const RETURN_DELETED_OBJECT: bool = true;
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, AGE];

    fn validate(class: &DeviceClass, _old: Option<&DeviceClass>, errs: &mut FieldErrors) {
        requests::validate_selectors(class.spec.selectors.as_ref(), "spec.selectors", errs);
        let config = class.spec.config.as_deref().unwrap_or_default();
        for (index, config) in config.iter().enumerate() {
            requests::validate_configuration(config.opaque.as_ref(), &format!("spec.config[{index}]"), errs);
        }
        max_items(config.len(), MAX_ITEMS, "spec.config", errs);
        if let Some(name) = &class.spec.extended_resource_name {
            let path = "spec.extendedResourceName";
            text::qualified_name(name, path, errs);
            if !quantities::is_extended(name) {
                errs.invalid(path, name, "must be a valid extended resource name");
            }
        }
    }
}
