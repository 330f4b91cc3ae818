//! DeviceClass strategy.

use corten_api::api::resource::v1::DeviceClass;
use corten_api::field::FieldErrors;
use corten_api::names::{Names, Scope};
use corten_base::Timestamp;
use serde_json::{Value, json};

use super::{MAX_ITEMS, max_items, requests};
use crate::kind::Kind;
use crate::table::{NAME, age, column};
use crate::{ColumnHead, quantities, text};

pub(crate) struct DeviceClasses;

impl Kind for DeviceClasses {
    type Object = DeviceClass;

    const NAMES: Names<'static> = Names {
        group: "resource.k8s.io",
        version: "v1",
        kind: "DeviceClass",
        plural: "deviceclasses",
        singular: "deviceclass",
        short: &[],
        categories: &[],
    };
    const SCOPE: Scope = Scope::Cluster;
    const GENERATION: bool = true;
    const RETURN_DELETED_OBJECT: bool = true;
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, column("Age")];

    fn cells(class: &DeviceClass, now: Timestamp) -> Vec<Value> {
        vec![json!(class.metadata.name), age(class.metadata.creation_timestamp.as_ref(), now).into()]
    }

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
