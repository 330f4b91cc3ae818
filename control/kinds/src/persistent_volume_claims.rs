//! PersistentVolumeClaim strategy.

use corten_api::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimSpec, PersistentVolumeClaimStatus, TypedLocalObjectReference,
    TypedObjectReference,
};
use corten_api::field::FieldErrors;
use corten_api::local_volume::CONVERTED_ANNOTATION;
use corten_api::names::Names;
use corten_api::quantity::Quantity;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::Value;

use crate::access_modes::CLASS_ANNOTATION;
use crate::kind::{Kind, names_of};
use crate::persistent_volumes::VOLUME_MODES;
use crate::table::{AGE, NAME, column, wide};
use crate::{ColumnHead, Subresource, WriteContext, access_modes, common_warnings, quantities, selectors, text};

const RESIZE_STATUSES: [&str; 5] = [
    "ControllerResizeInProgress",
    "ControllerResizeInfeasible",
    "NodeResizeInProgress",
    "NodeResizeInfeasible",
    "NodeResizePending",
];

pub(crate) struct PersistentVolumeClaims;

impl Kind for PersistentVolumeClaims {
    type Object = PersistentVolumeClaim;

    const NAMES: Names<'static> =
        Names { short: &["pvc"], ..names_of::<PersistentVolumeClaim>("persistentvolumeclaim") };
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status];
    const RETURN_DELETED_OBJECT: bool = true;
    const COLUMNS: &'static [ColumnHead<'static>] = &[
        NAME,
        column("Status"),
        column("Volume"),
        column("Capacity"),
        column("Access Modes"),
        column("StorageClass"),
        column("VolumeAttributesClass"),
        AGE,
        wide("VolumeMode"),
    ];

    fn cells(claim: &PersistentVolumeClaim, _now: Timestamp) -> Vec<Value> {
        let spec = claim.spec.clone().unwrap_or_default();
        let status = claim.status.clone().unwrap_or_default();
        let bound = spec.volume_name.as_deref().is_some_and(|name| !name.is_empty());
        let capacity = status.capacity.as_ref().and_then(|capacity| capacity.get("storage"));
        let capacity =
            if bound { capacity.map_or_else(|| "0".to_owned(), quantities::canonical) } else { String::new() };
        let modes = if bound { access_modes::abbreviate(status.access_modes.as_ref()) } else { String::new() };
        let deleted = claim.metadata.deletion_timestamp.is_some();
        let beta = claim.metadata.annotations.as_ref().and_then(|all| all.get(CLASS_ANNOTATION).cloned());
        let unset = || "<unset>".to_owned();
        vec![
            if deleted { "Terminating".to_owned() } else { status.phase.unwrap_or_default() }.into(),
            spec.volume_name.unwrap_or_default().into(),
            capacity.into(),
            modes.into(),
            beta.or(spec.storage_class_name).unwrap_or_default().into(),
            spec.volume_attributes_class_name.unwrap_or_else(unset).into(),
            spec.volume_mode.unwrap_or_else(unset).into(),
        ]
    }

    fn default(claim: &mut PersistentVolumeClaim) {
        default_spec(claim.spec.get_or_insert_default());
        claim.status.get_or_insert_default().phase.get_or_insert_with(|| "Pending".to_owned());
    }

    fn prepare(
        new: &mut PersistentVolumeClaim,
        old: Option<&PersistentVolumeClaim>,
        _cx: &WriteContext<'_>,
    ) -> Result<(), Status> {
        if old.is_none() {
            let phase = Some("Pending".to_owned());
            new.status = Some(PersistentVolumeClaimStatus { phase, ..PersistentVolumeClaimStatus::default() });
        }
        // A client that resubmits its manifest has only one of the two fields.
        normalize_data_source(new.spec.get_or_insert_default());
        Ok(())
    }

    fn validate(claim: &PersistentVolumeClaim, old: Option<&PersistentVolumeClaim>, errs: &mut FieldErrors) {
        let Some(spec) = &claim.spec else { return };
        validate_spec(spec, "spec", errs);
        if let Some(old) = old {
            validate_update(claim, old, errs);
        }
    }

    fn warnings(claim: &PersistentVolumeClaim, _old: Option<&PersistentVolumeClaim>) -> Vec<String> {
        let class = common_warnings::storage_class(&claim.metadata).into_iter();
        class.chain(claim.spec.iter().flat_map(|spec| common_warnings::claim(spec, "spec"))).collect()
    }

    fn validate_status(claim: &PersistentVolumeClaim, _old: &PersistentVolumeClaim, errs: &mut FieldErrors) {
        let status = claim.status.clone().unwrap_or_default();
        for (name, amount) in status.capacity.iter().flatten() {
            quantities::validate_quantity(name, amount, &format!("status.capacity[{name}]"), errs);
        }
        for (name, state) in status.allocated_resource_statuses.iter().flatten() {
            text::one_of(Some(state), &RESIZE_STATUSES, format_args!("status.allocatedResourceStatuses[{name}]"), errs);
        }
        for (name, amount) in status.allocated_resources.iter().flatten() {
            quantities::validate_quantity(name, amount, &format!("status.allocatedResources[{name}]"), errs);
        }
    }
}

/// Defaults a claim spec, including claim templates in StatefulSets and pods.
pub(crate) fn default_spec(spec: &mut PersistentVolumeClaimSpec) {
    spec.volume_mode.get_or_insert_with(|| "Filesystem".to_owned());
}

/// Sets `dataSource` from `dataSourceRef` or the reverse, if only one is set.
fn normalize_data_source(spec: &mut PersistentVolumeClaimSpec) {
    match (&spec.data_source, &spec.data_source_ref) {
        (Some(source), None) => {
            spec.data_source_ref = Some(TypedObjectReference {
                api_group: source.api_group.clone(),
                kind: source.kind.clone(),
                name: source.name.clone(),
                namespace: None,
            });
        }
        (None, Some(source)) if source.namespace.as_deref().is_none_or(str::is_empty) => {
            spec.data_source = Some(TypedLocalObjectReference {
                api_group: source.api_group.clone(),
                kind: source.kind.clone(),
                name: source.name.clone(),
            });
        }
        _ => {}
    }
}

/// Validates a claim spec, including claim templates in StatefulSets and pods.
pub(crate) fn validate_spec(spec: &PersistentVolumeClaimSpec, path: &str, errs: &mut FieldErrors) {
    let at = |field: &str| format!("{path}.{field}");
    let modes = spec.access_modes.as_deref().unwrap_or_default();
    if modes.is_empty() {
        errs.required(at("accessModes"), "at least 1 access mode is required");
    }
    selectors::validate_optional(spec.selector.as_ref(), &at("selector"), errs);
    access_modes::validate(modes, &at("accessModes"), errs);
    match storage(spec.resources.as_ref().and_then(|resources| resources.requests.as_ref())) {
        None => errs.required(at("resources[storage]"), ""),
        Some(amount) => quantities::validate_positive(amount, &at("resources[storage]"), errs),
    }
    for (field, class) in [
        ("storageClassName", &spec.storage_class_name),
        ("volumeAttributesClassName", &spec.volume_attributes_class_name),
    ] {
        if let Some(class) = class.as_deref().filter(|class| !class.is_empty()) {
            text::subdomain(class, &at(field), errs);
        }
    }
    text::one_of(spec.volume_mode.as_deref(), &VOLUME_MODES, &at("volumeMode"), errs);
    if let Some(source) = &spec.data_source {
        let group = source.api_group.as_deref();
        validate_data_source((&source.kind, &source.name, group), &at("dataSource"), errs);
    }
    let Some(source) = &spec.data_source_ref else { return };
    let group = source.api_group.as_deref();
    validate_data_source((&source.kind, &source.name, group), &at("dataSourceRef"), errs);
    let namespace = source.namespace.as_deref().filter(|namespace| !namespace.is_empty());
    if let Some(namespace) = namespace {
        text::dns_label(namespace, &at("dataSourceRef.namespace"), errs);
    }
    if let Some(old) = &spec.data_source {
        if namespace.is_some() {
            let why = "may not be specified when dataSourceRef.namespace is specified";
            errs.invalid(path, at("dataSource"), why);
        } else if (&old.kind, &old.name, &old.api_group) != (&source.kind, &source.name, &source.api_group) {
            errs.invalid(path, at("dataSource"), "must match dataSourceRef");
        }
    }
}

fn storage(
    amounts: Option<&quantities::ResourceList>,
) -> Option<&corten_api::k8s_openapi::apimachinery::pkg::api::resource::Quantity> {
    amounts.and_then(|amounts| amounts.get("storage"))
}

fn validate_data_source((kind, name, group): (&str, &str, Option<&str>), path: &str, errs: &mut FieldErrors) {
    text::required(name, &format!("{path}.name"), errs);
    text::required(kind, &format!("{path}.kind"), errs);
    match group.unwrap_or_default() {
        "" if kind != "PersistentVolumeClaim" => {
            let why = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
            errs.invalid(path, kind, why);
        }
        "" => {}
        group => text::subdomain(group, &format!("{path}.apiGroup"), errs),
    }
}

/// Validates an update. The spec is immutable, so that quotas and limits stay enforced, except for the fields handled
/// here.
fn validate_update(claim: &PersistentVolumeClaim, old: &PersistentVolumeClaim, errs: &mut FieldErrors) {
    const WHY: &str =
        "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims";
    let (Some(spec), Some(before)) = (&claim.spec, &old.spec) else { return };
    let mut allowed = spec.clone();
    let bound = old.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound");
    if before.volume_name.as_deref().is_none_or(str::is_empty) {
        allowed.volume_name.clone_from(&before.volume_name);
    }
    // A claim without a class may be assigned one retroactively, or the one that its deprecated annotation names.
    let [annotated, old_annotated] =
        [claim, old].map(|claim| claim.metadata.annotations.as_ref().and_then(|all| all.get(CLASS_ANNOTATION)));
    let gains_class = before.storage_class_name.is_none()
        && old_annotated.is_none_or(|class| spec.storage_class_name.as_ref() == Some(class));
    if gains_class {
        allowed.storage_class_name = None;
    }
    let [class, old_class] = [annotated, old_annotated].map(|class| class.map_or("", String::as_str));
    if class != old_class && !(gains_class && annotated.is_none()) {
        errs.invalid(format!("metadata.annotations.{CLASS_ANNOTATION}"), class, text::IMMUTABLE);
    }
    // Admission checks that the claim's volume has been converted.
    let converted = claim.metadata.annotations.as_ref().and_then(|all| all.get(CONVERTED_ANNOTATION));
    if bound && converted.is_some() && converted == spec.storage_class_name.as_ref() {
        allowed.storage_class_name.clone_from(&before.storage_class_name);
    }
    if bound {
        let requests = allowed.resources.get_or_insert_default().requests.get_or_insert_default();
        match storage(before.resources.as_ref().and_then(|resources| resources.requests.as_ref())) {
            Some(amount) => drop(requests.insert("storage".to_owned(), amount.clone())),
            None => drop(requests.remove("storage")),
        }
        allowed.volume_attributes_class_name.clone_from(&before.volume_attributes_class_name);
    }
    if allowed != *before {
        errs.forbidden("spec", WHY);
    }
    let size = |claim: &PersistentVolumeClaim| -> Quantity {
        let resources = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
        storage(resources.and_then(|resources| resources.requests.as_ref()))
            .map_or(Quantity::ZERO, quantities::parse_or_zero)
    };
    let capacity = storage(old.status.as_ref().and_then(|status| status.capacity.as_ref()));
    if size(claim) < size(old) && size(claim) <= capacity.map_or(Quantity::ZERO, quantities::parse_or_zero) {
        errs.forbidden("spec.resources.requests.storage", "field can not be less than status.capacity");
    }
    text::unchanged(&spec.volume_mode, &before.volume_mode, "volumeMode", errs);
    // A VolumeAttributesClass can be withdrawn until it has been applied.
    let is_applied = old.status.as_ref().is_some_and(|status| status.current_volume_attributes_class_name.is_some());
    if is_applied && spec.volume_attributes_class_name != before.volume_attributes_class_name {
        let value = match spec.volume_attributes_class_name.as_deref() {
            None => "nil",
            Some("") => "empty string",
            Some(_) => return,
        };
        let why = format!("update to {value} is forbidden when status.currentVolumeAttributesClassName is not nil");
        errs.forbidden("spec.volumeAttributesClassName", why);
    }
}
