//! `ObjectMeta` validation, shared by all kinds.
//!
//! Wording: k8s.io/apimachinery/pkg/api/validation and pkg/util/validation.

use corten_api::field::FieldErrors;
use corten_api::label;
use corten_api::meta::ObjectMeta;
use corten_api::names::Scope;

use crate::text;
use crate::text::{invalid_value, is_label, label_problems, too_long};

/// Validation rule for object names.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NameRule {
    /// RFC 1123 subdomain, at most 253 bytes.
    Subdomain,
    /// RFC 1123 label, at most 63 bytes.
    Label,
    /// A custom function that returns the validation errors of a name.
    Custom(fn(&str) -> Vec<String>),
}

/// Maximum total size of all annotations, in bytes.
const MAX_ANNOTATION_BYTES: usize = 256 << 10;

const RFC_1035: &str = "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character (e.g. 'my-name',  or 'abc-123', regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')";

/// Returns the validation errors of an RFC 1035 label.
pub(crate) fn rfc_1035_problems(name: &str) -> Vec<String> {
    let mut problems = too_long(name, 63);
    if !is_label(name) || !name.starts_with(|first: char| first.is_ascii_lowercase()) {
        problems.push(RFC_1035.to_owned());
    }
    problems
}

/// Returns the validation errors of a name that only has to be a valid path segment.
pub(crate) fn segment_problems(name: &str) -> Vec<String> {
    if name == "." || name == ".." {
        return vec![format!("may not be '{name}'")];
    }
    ["/", "%"].iter().filter(|bad| name.contains(**bad)).map(|bad| format!("may not contain '{bad}'")).collect()
}

fn name_problems(name: &str, rule: NameRule) -> Vec<String> {
    match rule {
        NameRule::Subdomain => label::subdomain_problems(name),
        NameRule::Label => label_problems(name),
        NameRule::Custom(problems) => problems(name),
    }
}

/// Validates the metadata of a built-in kind on create, or on update if `old` is given.
pub(crate) fn validate(
    meta: &ObjectMeta,
    old: Option<&ObjectMeta>,
    scope: Scope,
    rule: NameRule,
    errs: &mut FieldErrors,
) {
    validate_custom(meta, old, scope, rule, errs);
    for (index, finalizer) in unqualified_finalizers(meta, old) {
        let why = "name is neither a standard finalizer name nor is it fully qualified";
        errs.invalid(format!("metadata.finalizers[{index}]"), finalizer, why);
    }
}

/// Returns the warnings about unqualified finalizers, which custom resources may have.
pub(crate) fn finalizer_warnings(meta: &ObjectMeta, old: Option<&ObjectMeta>) -> Vec<String> {
    let warning = |(_, finalizer): (usize, &String)| {
        let path = if finalizer.contains('.') { " including a path (/)" } else { "" };
        format!(
            "metadata.finalizers: {finalizer:?}: prefer a domain-qualified finalizer name{path} to avoid accidental conflicts with other finalizer writers"
        )
    };
    unqualified_finalizers(meta, old).map(warning).collect()
}

/// Returns the new finalizers that are neither standard nor qualified. Existing ones are accepted, so that others can
/// still be removed.
fn unqualified_finalizers<'a>(
    meta: &'a ObjectMeta,
    old: Option<&'a ObjectMeta>,
) -> impl Iterator<Item = (usize, &'a String)> {
    let before = old.and_then(|old| old.finalizers.as_deref()).unwrap_or_default();
    meta.finalizers.iter().flatten().enumerate().filter(move |(_, finalizer)| {
        let is_standard = ["kubernetes", "orphan", "foregroundDeletion"].contains(&finalizer.as_str());
        !is_standard && !finalizer.contains('/') && !before.contains(finalizer)
    })
}

/// Like [`validate`], and accepts any finalizer name.
pub(crate) fn validate_custom(
    meta: &ObjectMeta,
    old: Option<&ObjectMeta>,
    scope: Scope,
    rule: NameRule,
    errs: &mut FieldErrors,
) {
    if let Some(prefix) = meta.generate_name.as_deref().filter(|prefix| !prefix.is_empty()) {
        text::report(name_problems(&mask_trailing_dash(prefix), rule), prefix, "metadata.generateName", errs);
    }
    match meta.name.as_deref() {
        None | Some("") => errs.required("metadata.name", "name or generateName is required"),
        Some(name) => text::report(name_problems(name, rule), name, "metadata.name", errs),
    }
    if let (Scope::Namespaced, Some(namespace)) = (scope, meta.namespace.as_deref()) {
        text::dns_label(namespace, "metadata.namespace", errs);
    }
    validate_labels(meta.labels.iter().flatten(), "metadata.labels", errs);
    validate_annotations(meta.annotations.iter().flatten(), "metadata.annotations", errs);
    validate_finalizers(meta.finalizers.as_deref().unwrap_or_default(), errs);
    let owners = meta.owner_references.as_deref().unwrap_or_default();
    // Upstream's field paths have no index here.
    for owner in owners {
        for (field, value, why) in [
            ("apiVersion", &owner.api_version, "version must not be empty"),
            ("kind", &owner.kind, "must not be empty"),
            ("name", &owner.name, "must not be empty"),
            ("uid", &owner.uid, "must not be empty"),
        ] {
            if value.is_empty() {
                errs.invalid(format!("metadata.ownerReferences.{field}"), value, why);
            }
        }
        if owner.api_version == "v1" && owner.kind == "Event" {
            invalid_value(owner, "/v1, Kind=Event is disallowed from being an owner", "metadata.ownerReferences", errs);
        }
    }
    let mut controllers = owners.iter().filter(|owner| owner.controller == Some(true));
    if let Some(first) = controllers.next() {
        for other in controllers {
            let why = format!(
                "Only one reference can have Controller set to true. Found \"true\" in references for {}/{} and {}/{}",
                first.kind, first.name, other.kind, other.name
            );
            invalid_value(&owners, &why, "metadata.ownerReferences", errs);
        }
    }
    if let Some(old) = old {
        validate_update(meta, old, errs);
    }
}

/// Masks the trailing dash of a `generateName` prefix, so that it can be validated as a name.
fn mask_trailing_dash(prefix: &str) -> String {
    let mut name = prefix.to_owned();
    if name.len() > 1 && name.ends_with('-') {
        // Replace two characters with one, as upstream does: the length is validated too.
        name.pop();
        name.pop();
        name.push('a');
    }
    name
}

fn validate_finalizers(finalizers: &[String], errs: &mut FieldErrors) {
    const PATH: &str = "metadata.finalizers";
    let (orphan, foreground) = ("orphan", "foregroundDeletion");
    for finalizer in finalizers {
        text::qualified_name(finalizer, PATH, errs);
    }
    if [orphan, foreground].iter().all(|name| finalizers.iter().any(|finalizer| finalizer == name)) {
        let why = format!("finalizer {orphan} and {foreground} cannot be both set");
        invalid_value(&finalizers, &why, PATH, errs);
    }
}

/// Validates the labels and annotations of untyped metadata. Values that are not strings are skipped.
pub fn validate_labels_and_annotations(metadata: &serde_json::Map<String, serde_json::Value>, errs: &mut FieldErrors) {
    let strings = |field: &str| -> Vec<(String, String)> {
        let entries = metadata.get(field).and_then(|map| map.as_object()).into_iter().flatten();
        entries.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
    };
    validate_labels(strings("labels").iter().map(|(key, value)| (key, value)), "metadata.labels", errs);
    validate_annotations(strings("annotations").iter().map(|(key, value)| (key, value)), "metadata.annotations", errs);
}

/// Validates a label map.
pub(crate) fn validate_labels<'a>(
    labels: impl Iterator<Item = (&'a String, &'a String)>,
    path: &str,
    errs: &mut FieldErrors,
) {
    for (key, value) in labels {
        text::qualified_name(key, path, errs);
        text::label_value(value, path, errs);
    }
}

/// Validates an annotation map.
pub(crate) fn validate_annotations<'a>(
    annotations: impl Iterator<Item = (&'a String, &'a String)>,
    path: &str,
    errs: &mut FieldErrors,
) {
    let mut bytes = 0;
    for (key, value) in annotations {
        bytes += key.len() + value.len();
        text::report(label::key_problems(&key.to_lowercase()), key, path, errs);
    }
    if bytes > MAX_ANNOTATION_BYTES {
        errs.push(path, corten_api::field::Problem::TooLong(MAX_ANNOTATION_BYTES));
    }
}

/// Reverts metadata changes (except `managedFields`) in a status update, for kinds where it may change only the status.
pub(crate) fn reset_for_status(new: &mut ObjectMeta, old: &ObjectMeta) {
    let managed = new.managed_fields.take();
    *new = ObjectMeta { managed_fields: managed, ..old.clone() };
}

/// Validates a metadata update.
fn validate_update(new: &ObjectMeta, old: &ObjectMeta, errs: &mut FieldErrors) {
    let immutable = "field is immutable";
    if new.name != old.name {
        errs.invalid("metadata.name", new.name.as_deref().unwrap_or_default(), immutable);
    }
    if new.namespace != old.namespace {
        errs.invalid("metadata.namespace", new.namespace.as_deref().unwrap_or_default(), immutable);
    }
    if old.deletion_timestamp.is_some() {
        let before = old.finalizers.as_deref().unwrap_or_default();
        let added: Vec<&String> = new.finalizers.iter().flatten().filter(|name| !before.contains(name)).collect();
        if !added.is_empty() {
            let added = added.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(", ");
            let why = format!(
                "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{added}}}"
            );
            errs.forbidden("metadata.finalizers", why);
        }
    }
}
