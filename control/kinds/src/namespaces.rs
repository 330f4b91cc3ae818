//! Namespace strategy.

use corten_api::api::core::v1::{Namespace, NamespaceStatus};
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::{Value, json};

use crate::kind::{Kind, names_of};
use crate::meta::NameRule;
use crate::table::{AGE, NAME, column};
use crate::{ColumnHead, Subresource, WriteContext, text};

/// Blocks removal of a namespace until its content is deleted.
const FINALIZER: &str = "kubernetes";
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

pub(crate) struct Namespaces;

impl Kind for Namespaces {
    type Object = Namespace;

    const NAMES: Names<'static> = Names { short: &["ns"], ..names_of::<Namespace>("namespace") };
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status, Subresource::Finalize];
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, column("Status"), AGE];
    const DELETE_COLLECTION: bool = false;
    const NAME_RULE: NameRule = NameRule::Label;
    const FIELDS: &'static [&'static str] = &["status.phase"];

    fn cells(namespace: &Namespace, _now: Timestamp) -> Vec<Value> {
        let phase = namespace.status.as_ref().and_then(|status| status.phase.clone());
        vec![json!(phase)]
    }

    fn default(namespace: &mut Namespace) {
        let name = namespace.metadata.name.clone().unwrap_or_default();
        namespace.metadata.labels.get_or_insert_default().insert(NAME_LABEL.to_owned(), name);
    }

    fn prepare(new: &mut Namespace, old: Option<&Namespace>, _cx: &WriteContext<'_>) -> Result<(), Status> {
        match old {
            None => {
                let finalizers = new.spec.get_or_insert_default().finalizers.get_or_insert_default();
                if !finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
                    finalizers.push(FINALIZER.to_owned());
                }
                new.status = Some(NamespaceStatus { phase: Some("Active".to_owned()), ..NamespaceStatus::default() });
            }
            // `spec.finalizers` can change only through the `/finalize` subresource.
            Some(old) => new.spec = old.spec.clone(),
        }
        Ok(())
    }

    fn validate(namespace: &Namespace, _old: Option<&Namespace>, errs: &mut FieldErrors) {
        let finalizers = namespace.spec.iter().flat_map(|spec| spec.finalizers.iter().flatten());
        for (index, finalizer) in finalizers.enumerate() {
            text::qualified_name(finalizer, format_args!("spec.finalizers[{index}]"), errs);
        }
    }

    fn prepare_status(new: &mut Namespace, _old: &Namespace, _cx: &WriteContext<'_>) -> Result<(), Status> {
        // Network policies and webhooks select by the name label, so a status update must not remove it either.
        Self::default(new);
        new.status.get_or_insert_default().phase.get_or_insert_with(|| "Active".to_owned());
        Ok(())
    }

    fn validate_status(new: &Namespace, _old: &Namespace, errs: &mut FieldErrors) {
        let phase = new.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default();
        let terminating = new.metadata.deletion_timestamp.is_some();
        if !terminating && phase != "Active" {
            errs.invalid("status.Phase", phase, "may only be 'Active' if `deletionTimestamp` is empty");
        }
        if terminating && phase != "Terminating" {
            errs.invalid("status.Phase", phase, "may only be 'Terminating' if `deletionTimestamp` is not empty");
        }
    }

    fn mark_deleted(object: &mut Value) {
        object["status"]["phase"] = "Terminating".into();
    }

    fn blocks_deletion(object: &Value) -> bool {
        object["spec"]["finalizers"].as_array().is_some_and(|finalizers| !finalizers.is_empty())
    }
}
