//! DefaultIngressClass: assigns the default class, if any, to new Ingresses without a class.

use corten_api::names::Names;
use corten_api::status::Status;
use serde_json::Value;

use super::{Attempt, Plugin, is};

const DEFAULT_CLASS_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";
/// The deprecated predecessor of `spec.ingressClassName`.
const LEGACY_CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

pub(super) struct DefaultIngressClass;

impl Plugin for DefaultIngressClass {
    fn mutates(&self, names: &Names) -> bool {
        is(names, "networking.k8s.io", "Ingress")
    }

    fn admit(&self, write: &Attempt<'_>, ingress: &mut Value) -> Result<(), Status> {
        let named = !ingress["spec"]["ingressClassName"].is_null();
        if write.old.is_some() || named || ingress["metadata"]["annotations"].get(LEGACY_CLASS_ANNOTATION).is_some() {
            return Ok(());
        }
        if let Some(class) = write.default_class("ingressclasses", &[DEFAULT_CLASS_ANNOTATION]) {
            ingress["spec"]["ingressClassName"] = class["metadata"]["name"].clone();
        }
        Ok(())
    }
}
