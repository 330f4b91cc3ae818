//! Validation of paths inside a pod's volumes, which must not escape them.
//!
//! Wording and order: pkg/apis/core/validation/validation.go of Kubernetes v1.36.

use corten_api::api::core::v1::{DownwardAPIVolumeFile, KeyToPath, Volume, VolumeMount, VolumeProjection};
use corten_api::field::FieldErrors;

use super::env;
use crate::text;

/// Validates a relative path without `..` segments.
pub(super) fn validate_descending(value: &str, path: &str, errs: &mut FieldErrors) {
    if value.starts_with('/') {
        errs.invalid(path, value, "must be a relative path");
    }
    text::no_backsteps(value, path, errs);
}

/// Validates the path of a projected file. Names that start with `..` are reserved for the atomic writer.
pub(super) fn validate_file_path(value: &str, path: &str, errs: &mut FieldErrors) {
    if value.is_empty() {
        return errs.required(path, "");
    }
    validate_descending(value, path, errs);
    if value.starts_with("..") && !value.starts_with("../") {
        errs.invalid(path, value, "must not start with '..'");
    }
}

/// Validates a mount's `subPath` and `subPathExpr`.
pub(super) fn validate_sub_path(mount: &VolumeMount, path: &str, errs: &mut FieldErrors) {
    let given = |value: &Option<String>| value.clone().filter(|value| !value.is_empty());
    let (sub_path, sub_path_expr) = (given(&mount.sub_path), given(&mount.sub_path_expr));
    if let Some(value) = &sub_path {
        validate_descending(value, &format!("{path}.subPath"), errs);
    }
    if let Some(value) = &sub_path_expr {
        let path = format!("{path}.subPathExpr");
        if sub_path.is_some() {
            errs.invalid(&path, value, "subPathExpr and subPath are mutually exclusive");
        }
        validate_descending(value, &path, errs);
    }
}

/// Validates the file items of a volume.
pub(super) fn validate_volume_items(volume: &Volume, path: &str, errs: &mut FieldErrors) {
    if let Some(source) = &volume.config_map {
        validate_key_items(source.items.as_deref(), &format!("{path}.configMap"), errs);
    }
    if let Some(source) = &volume.secret {
        validate_key_items(source.items.as_deref(), &format!("{path}.secret"), errs);
    }
    if let Some(source) = &volume.downward_api {
        validate_downward_api_items(source.items.as_deref(), &format!("{path}.downwardAPI"), errs);
    }
    let sources = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
    for (index, source) in sources.enumerate() {
        validate_projection(source, &format!("{path}.projected.sources[{index}]"), errs);
    }
}

fn validate_projection(source: &VolumeProjection, path: &str, errs: &mut FieldErrors) {
    if let Some(source) = &source.config_map {
        validate_key_items(source.items.as_deref(), &format!("{path}.configMap"), errs);
    }
    if let Some(source) = &source.secret {
        validate_key_items(source.items.as_deref(), &format!("{path}.secret"), errs);
    }
    if let Some(source) = &source.downward_api {
        validate_downward_api_items(source.items.as_deref(), &format!("{path}.downwardAPI"), errs);
    }
    if let Some(source) = &source.service_account_token {
        validate_file_path(&source.path, &format!("{path}.serviceAccountToken.path"), errs);
    }
}

fn validate_key_items(items: Option<&[KeyToPath]>, path: &str, errs: &mut FieldErrors) {
    for (index, item) in items.unwrap_or_default().iter().enumerate() {
        let path = format!("{path}.items[{index}]");
        text::required(&item.key, format_args!("{path}.key"), errs);
        validate_file_path(&item.path, &format!("{path}.path"), errs);
    }
}

fn validate_downward_api_items(items: Option<&[DownwardAPIVolumeFile]>, path: &str, errs: &mut FieldErrors) {
    for (index, item) in items.unwrap_or_default().iter().enumerate() {
        let path = format!("{path}.items[{index}]");
        validate_file_path(&item.path, &format!("{path}.path"), errs);
        match (&item.field_ref, &item.resource_field_ref) {
            (Some(_), Some(_)) => {
                errs.invalid(path, "resource", "fieldRef and resourceFieldRef can not be specified simultaneously");
            }
            (Some(field), None) => env::validate_volume_field_ref(field, &format!("{path}.fieldRef"), errs),
            (None, Some(resource)) => {
                env::validate_resource_ref(resource, true, &format!("{path}.resourceFieldRef"), errs);
            }
            (None, None) => errs.required(path, "one of fieldRef and resourceFieldRef is required"),
        }
    }
}
