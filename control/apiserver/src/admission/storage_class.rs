//! DefaultStorageClass: assigns the default class, if any, to new PVCs without a class.

use corten_api::names::Names;
use corten_api::status::Status;
use serde_json::Value;

use super::{Attempt, Plugin, is};

const DEFAULT_CLASS_ANNOTATIONS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];
/// The deprecated predecessor of `spec.storageClassName`.
const LEGACY_CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

pub(super) struct DefaultStorageClass;

impl Plugin for DefaultStorageClass {
    fn mutates(&self, names: &Names) -> bool {
        is(names, "", "PersistentVolumeClaim")
    }

    fn admit(&self, write: &Attempt<'_>, claim: &mut Value) -> Result<(), Status> {
        let named = !claim["spec"]["storageClassName"].is_null();
        if write.old.is_some() || named || claim["metadata"]["annotations"].get(LEGACY_CLASS_ANNOTATION).is_some() {
            return Ok(());
        }
        if let Some(class) = write.default_class("storageclasses", &DEFAULT_CLASS_ANNOTATIONS) {
            claim["spec"]["storageClassName"] = class["metadata"]["name"].clone();
        }
        Ok(())
    }
}
