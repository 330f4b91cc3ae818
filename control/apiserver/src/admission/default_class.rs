//! `DefaultStorageClass` and `DefaultIngressClass`: a new claim or Ingress without a class gets the default class.

use std::cmp::Reverse;

use corten_api::json::{annotation, name, text};
use corten_api::names::Names;
use corten_api::status::Status;
use serde_json::Value;

use super::{Attempt, Plugin, is};

pub(super) struct DefaultClass {
    group: &'static str,
    kind: &'static str,
    /// The field of `spec` that names the class. An empty name is a choice, and is kept.
    field: &'static str,
    /// The annotation that named the class before the field existed.
    legacy_annotation: &'static str,
    /// The resource of the classes.
    classes: &'static str,
    /// The annotations that mark a class as the default.
    markers: &'static [&'static str],
}

pub(super) static STORAGE: DefaultClass = DefaultClass {
    group: "",
    kind: "PersistentVolumeClaim",
    field: "storageClassName",
    legacy_annotation: "volume.beta.kubernetes.io/storage-class",
    classes: "storageclasses",
    markers: &["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"],
};

pub(super) static INGRESS: DefaultClass = DefaultClass {
    group: "networking.k8s.io",
    kind: "Ingress",
    field: "ingressClassName",
    legacy_annotation: "kubernetes.io/ingress.class",
    classes: "ingressclasses",
    markers: &["ingressclass.kubernetes.io/is-default-class"],
};

impl DefaultClass {
    /// Returns the class of an object, if it has one. The legacy annotation takes precedence over the field.
    pub(super) fn named_by<'a>(&self, object: &'a Value) -> Option<&'a str> {
        let legacy = object["metadata"]["annotations"][self.legacy_annotation].as_str();
        legacy.or(object["spec"][self.field].as_str()).filter(|class| !class.is_empty())
    }
}

impl Plugin for DefaultClass {
    fn mutates(&self, names: &Names) -> bool {
        is(names, self.group, self.kind)
    }

    fn admit(&self, write: &Attempt<'_>, object: &mut Value) -> Result<(), Status> {
        let named = !object["spec"][self.field].is_null();
        if write.old.is_some() || named || object["metadata"]["annotations"].get(self.legacy_annotation).is_some() {
            return Ok(());
        }
        let classes = write.all(self.classes, None);
        let defaults = classes.iter().filter(|class| self.markers.iter().any(|key| annotation(class, key) == "true"));
        // Of several default classes the newest wins, and then the first by name.
        let newest = defaults.min_by_key(|class| (Reverse(text(&class["metadata"]["creationTimestamp"])), name(class)));
        if let Some(class) = newest {
            object["spec"][self.field] = class["metadata"]["name"].clone();
        }
        Ok(())
    }
}
