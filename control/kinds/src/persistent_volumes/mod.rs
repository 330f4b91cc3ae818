//! PersistentVolume strategy.

mod sources;

use corten_api::api::core::v1::{PersistentVolume, PersistentVolumeSpec, PersistentVolumeStatus, VolumeNodeAffinity};
use corten_api::field::FieldErrors;
use corten_api::local_volume::CONVERTED_ANNOTATION;
use corten_api::meta::Time;
use corten_api::names::Names;
use corten_api::status::Status;
use corten_api::well_known::VOLUME_NODE_LABEL;
use corten_base::Timestamp;
use serde_json::Value;

use crate::access_modes::CLASS_ANNOTATION;
use crate::kind::{Kind, names_of};
use crate::table::{AGE, NAME, column, wide};
use crate::{
    ColumnHead, Subresource, WriteContext, access_modes, common_warnings, counts, quantities, selectors, text,
};

pub(crate) use sources::{default as default_source, validate_fc};

const POLICIES: [&str; 3] = ["Delete", "Recycle", "Retain"];
pub(crate) const VOLUME_MODES: [&str; 2] = ["Block", "Filesystem"];

pub(crate) struct PersistentVolumes;

impl Kind for PersistentVolumes {
    type Object = PersistentVolume;

    const NAMES: Names<'static> = Names { short: &["pv"], ..names_of::<PersistentVolume>("persistentvolume") };
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status];
    const RETURN_DELETED_OBJECT: bool = true;
    const COLUMNS: &'static [ColumnHead<'static>] = &[
        NAME,
        column("Capacity"),
        column("Access Modes"),
        column("Reclaim Policy"),
        column("Status"),
        column("Claim"),
        column("StorageClass"),
        column("VolumeAttributesClass"),
        column("Reason"),
        AGE,
        wide("VolumeMode"),
    ];

    fn cells(volume: &PersistentVolume, _now: Timestamp) -> Vec<Value> {
        let spec = volume.spec.clone().unwrap_or_default();
        let status = volume.status.clone().unwrap_or_default();
        let capacity = spec.capacity.as_ref().and_then(|capacity| capacity.get("storage"));
        let claim = spec.claim_ref.unwrap_or_default();
        let claim = claim.name.map(|name| format!("{}/{name}", claim.namespace.unwrap_or_default()));
        let deleted = volume.metadata.deletion_timestamp.is_some();
        let beta = volume.metadata.annotations.as_ref().and_then(|all| all.get(CLASS_ANNOTATION).cloned());
        let unset = || "<unset>".to_owned();
        vec![
            capacity.map_or_else(|| "0".to_owned(), quantities::canonical).into(),
            access_modes::abbreviate(spec.access_modes.as_ref()).into(),
            spec.persistent_volume_reclaim_policy.unwrap_or_default().into(),
            if deleted { "Terminating".to_owned() } else { status.phase.unwrap_or_default() }.into(),
            claim.unwrap_or_default().into(),
            beta.or(spec.storage_class_name).unwrap_or_default().into(),
            spec.volume_attributes_class_name.unwrap_or_else(unset).into(),
            status.reason.unwrap_or_default().into(),
            spec.volume_mode.unwrap_or_else(unset).into(),
        ]
    }

    fn default(volume: &mut PersistentVolume) {
        let spec = volume.spec.get_or_insert_default();
        spec.persistent_volume_reclaim_policy.get_or_insert_with(|| "Retain".to_owned());
        spec.volume_mode.get_or_insert_with(|| "Filesystem".to_owned());
        sources::default(spec);
        volume.status.get_or_insert_default().phase.get_or_insert_with(|| "Pending".to_owned());
    }

    fn prepare(
        new: &mut PersistentVolume,
        old: Option<&PersistentVolume>,
        cx: &WriteContext<'_>,
    ) -> Result<(), Status> {
        if old.is_none() {
            new.status = Some(PersistentVolumeStatus {
                phase: Some("Pending".to_owned()),
                last_phase_transition_time: Some(Time(cx.now)),
                ..PersistentVolumeStatus::default()
            });
        }
        Ok(())
    }

    fn prepare_status(new: &mut PersistentVolume, old: &PersistentVolume, cx: &WriteContext<'_>) -> Result<(), Status> {
        let before = old.status.clone().unwrap_or_default();
        let status = new.status.get_or_insert_default();
        status.phase.get_or_insert_with(|| "Pending".to_owned());
        // Keep a transition time that the client set.
        let time = &mut status.last_phase_transition_time;
        if time.is_none() || *time == before.last_phase_transition_time {
            *time = if status.phase == before.phase { before.last_phase_transition_time } else { Some(Time(cx.now)) };
        }
        Ok(())
    }

    fn validate(volume: &PersistentVolume, old: Option<&PersistentVolume>, errs: &mut FieldErrors) {
        let Some(spec) = &volume.spec else { return };
        validate_spec(spec, "spec", errs);
        if let Some((old, before)) = old.and_then(|old| Some((old, old.spec.as_ref()?))) {
            if !is_converted(volume, before) {
                validate_source_update(spec, before, errs);
            }
            validate_update(spec, before, is_moved(volume, old), errs);
        }
    }

    fn warnings(volume: &PersistentVolume, _old: Option<&PersistentVolume>) -> Vec<String> {
        let (key, why) = (
            "volume.beta.kubernetes.io/mount-options",
            "deprecated since v1.31; use \"mountOptions\" attribute instead",
        );
        let annotations =
            [common_warnings::storage_class(&volume.metadata), common_warnings::annotation(&volume.metadata, key, why)];
        annotations.into_iter().flatten().chain(volume.spec.iter().flat_map(deprecation_warnings)).collect()
    }
}

/// Returns warnings for deprecated fields and values.
fn deprecation_warnings(spec: &PersistentVolumeSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    if spec.persistent_volume_reclaim_policy.as_deref() == Some("Recycle") {
        let why = "The Recycle reclaim policy is deprecated. Instead, the recommended approach is to use dynamic \
                   provisioning.";
        warnings.push(format!("spec.persistentVolumeReclaimPolicy: {why}"));
    }
    let required = spec.node_affinity.as_ref().and_then(|affinity| affinity.required.as_ref());
    for (index, term) in required.into_iter().flat_map(|selector| &selector.node_selector_terms).enumerate() {
        warnings.extend(common_warnings::node_term(
            term,
            &format!("spec.nodeAffinity.required.nodeSelectorTerms[{index}]"),
        ));
    }
    for (field, used, why) in [
        ("cephfs", spec.cephfs.is_some(), "deprecated in v1.28, non-functional in v1.31+"),
        (
            "photonPersistentDisk",
            spec.photon_persistent_disk.is_some(),
            "deprecated in v1.11, non-functional in v1.16+",
        ),
        ("scaleIO", spec.scale_io.is_some(), "deprecated in v1.16, non-functional in v1.22+"),
        ("storageOS", spec.storageos.is_some(), "deprecated in v1.22, non-functional in v1.25+"),
        ("glusterfs", spec.glusterfs.is_some(), "deprecated in v1.25, non-functional in v1.26+"),
        ("rbd", spec.rbd.is_some(), "deprecated in v1.28, non-functional in v1.31+"),
    ] {
        if used {
            warnings.push(format!("spec.{field}: {why}"));
        }
    }
    warnings
}

/// Validates the inline spec of a VolumeAttachment, which describes a CSI volume that has no PersistentVolume.
pub(crate) fn validate_inline_spec(spec: &PersistentVolumeSpec, path: &str, errs: &mut FieldErrors) {
    const CONTEXT: &str = "in the context of inline volumes";
    for (field, is_set) in [
        ("claimRef", spec.claim_ref.is_some()),
        ("capacity", spec.capacity.is_some()),
        ("nodeAffinity", spec.node_affinity.is_some()),
        ("storageClassName", spec.storage_class_name.is_some()),
    ] {
        if is_set {
            errs.forbidden(format!("{path}.{field}"), format!("may not be specified {CONTEXT}"));
        }
    }
    if spec.csi.is_none() {
        errs.required(format!("{path}.csi"), format!("has to be specified {CONTEXT}"));
    }
    validate_access_modes(spec, path, errs);
    sources::validate(spec, path, errs);
}

fn validate_access_modes(spec: &PersistentVolumeSpec, path: &str, errs: &mut FieldErrors) {
    let (modes, path) = (spec.access_modes.as_deref().unwrap_or_default(), format!("{path}.accessModes"));
    if modes.is_empty() {
        errs.required(&path, "");
    }
    access_modes::validate(modes, &path, errs);
}

fn validate_spec(spec: &PersistentVolumeSpec, path: &str, errs: &mut FieldErrors) {
    let at = |field: &str| format!("{path}.{field}");
    validate_access_modes(spec, path, errs);
    let capacity = spec.capacity.clone().unwrap_or_default();
    if capacity.is_empty() {
        errs.required(at("capacity"), "");
    } else if !capacity.contains_key("storage") || capacity.len() > 1 {
        counts::not_supported(&at("capacity"), &capacity, &["storage"], errs);
    }
    for (name, amount) in &capacity {
        let path = at(&format!("capacity[{name}]"));
        quantities::validate_quantity(name, amount, &path, errs);
        quantities::validate_positive(amount, &path, errs);
    }
    let policy = spec.persistent_volume_reclaim_policy.as_deref();
    text::one_of(policy, &POLICIES, &at("persistentVolumeReclaimPolicy"), errs);
    if let Some(affinity) = &spec.node_affinity {
        match &affinity.required {
            Some(selector) => selectors::validate_node_selector(selector, &at("nodeAffinity.required"), errs),
            None => errs.required(at("nodeAffinity.required"), "must specify required node constraints"),
        }
    }
    sources::validate(spec, path, errs);
    let root = spec.host_path.as_ref().is_some_and(|source| clean_path(&source.path) == "/");
    if root && policy == Some("Recycle") {
        errs.forbidden(at("persistentVolumeReclaimPolicy"), "may not be 'recycle' for a hostPath mount of '/'");
    }
    if let Some(class) = spec.storage_class_name.as_deref().filter(|class| !class.is_empty()) {
        text::subdomain(class, &at("storageClassName"), errs);
    }
    text::one_of(spec.volume_mode.as_deref(), &VOLUME_MODES, &at("volumeMode"), errs);
    if let Some(class) = spec.volume_attributes_class_name.as_deref() {
        if class.is_empty() {
            errs.required(at("volumeAttributesClassName"), "an empty string is disallowed");
        } else {
            text::subdomain(class, &at("volumeAttributesClassName"), errs);
        }
        if spec.csi.is_none() {
            errs.required(at("csi"), "has to be specified when using volumeAttributesClassName");
        }
    }
}

/// Removes empty and `.` segments from a path.
fn clean_path(path: &str) -> String {
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty() && *part != ".").collect();
    format!("/{}", parts.join("/"))
}

/// Whether a volume of the built-in provisioner is assigned to another node, or is replicated. Its node affinity can then change.
fn is_moved(new: &PersistentVolume, old: &PersistentVolume) -> bool {
    let node = |volume: &PersistentVolume| volume.metadata.labels.as_ref()?.get(VOLUME_NODE_LABEL).cloned();
    node(new).zip(node(old)).is_some_and(|(new, old)| new != old) || corten_api::replication::is_replicated(old)
}

/// Whether `corten volume move` gives a volume another class. Its source then changes too.
fn is_converted(new: &PersistentVolume, before: &PersistentVolumeSpec) -> bool {
    let class = new.spec.as_ref().and_then(|spec| spec.storage_class_name.as_ref());
    let marked = new.metadata.annotations.as_ref().and_then(|all| all.get(CONVERTED_ANNOTATION));
    marked.is_some() && marked == class && class != before.storage_class_name.as_ref()
}

fn validate_source_update(spec: &PersistentVolumeSpec, before: &PersistentVolumeSpec, errs: &mut FieldErrors) {
    let mut source = sources::source_only(spec);
    let old_source = sources::source_only(before);
    // `controllerExpandSecretRef` may be set after creation.
    if let (Some(csi), Some(old)) = (&mut source.csi, &old_source.csi)
        && old.controller_expand_secret_ref.is_none()
    {
        csi.controller_expand_secret_ref = None;
    }
    if source != old_source {
        errs.forbidden("spec.persistentvolumesource", "spec.persistentvolumesource is immutable after creation");
    }
}

fn validate_update(spec: &PersistentVolumeSpec, before: &PersistentVolumeSpec, is_moved: bool, errs: &mut FieldErrors) {
    text::unchanged(&spec.volume_mode, &before.volume_mode, "volumeMode", errs);
    if before.node_affinity.is_some() && !is_moved && with_ga_labels(spec) != with_ga_labels(before) {
        let why = "field is immutable, except for updating from beta label to GA";
        text::invalid_value(&spec.node_affinity, why, "nodeAffinity", errs);
    }
    if before.volume_attributes_class_name.is_some() && spec.volume_attributes_class_name.is_none() {
        errs.forbidden("spec.volumeAttributesClassName", "update from non-nil value to nil is forbidden");
    }
}

/// Returns the node affinity with each beta node label replaced by its successor.
fn with_ga_labels(spec: &PersistentVolumeSpec) -> Option<VolumeNodeAffinity> {
    let mut affinity = spec.node_affinity.clone()?;
    let terms = affinity.required.iter_mut().flat_map(|selector| &mut selector.node_selector_terms);
    for requirement in terms.flat_map(|term| term.match_expressions.iter_mut().flatten()) {
        let successor = match requirement.key.as_str() {
            "beta.kubernetes.io/arch" => "kubernetes.io/arch",
            "beta.kubernetes.io/instance-type" => "node.kubernetes.io/instance-type",
            "beta.kubernetes.io/os" => "kubernetes.io/os",
            "failure-domain.beta.kubernetes.io/region" => "topology.kubernetes.io/region",
            "failure-domain.beta.kubernetes.io/zone" => "topology.kubernetes.io/zone",
            _ => continue,
        };
        requirement.key = successor.to_owned();
    }
    Some(affinity)
}
