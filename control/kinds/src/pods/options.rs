//! Validation of the annotation with Corten's own pod settings.

use corten_api::api::core::v1::{Pod, PodSpec};
use corten_api::field::FieldErrors;
use corten_api::meta::ObjectMeta;
use corten_api::pod_options::{ANNOTATION, PodOptions};

/// Validates the annotation of a new pod or of a template. `path` is that of the metadata.
pub(super) fn validate(metadata: &ObjectMeta, spec: &PodSpec, path: &str, errs: &mut FieldErrors) {
    if let Some(text) = annotation(metadata)
        && let Err(why) = PodOptions::parse_for(text, spec)
    {
        errs.invalid(format!("{path}.annotations[{ANNOTATION}]"), text, why);
    }
}

/// The annotation is immutable, because a node reads it whenever it starts a container.
pub(super) fn validate_update(new: &Pod, old: &Pod, errs: &mut FieldErrors) {
    if annotation(&new.metadata) != annotation(&old.metadata) {
        errs.forbidden(format!("metadata.annotations[{ANNOTATION}]"), "may not be added, removed or changed");
    }
}

fn annotation(metadata: &ObjectMeta) -> Option<&String> {
    metadata.annotations.as_ref()?.get(ANNOTATION)
}
