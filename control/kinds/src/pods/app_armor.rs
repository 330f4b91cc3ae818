//! AppArmor profiles set by annotation, deprecated since v1.30.
//!
//! Behaviour and wording: applyAppArmorVersionSkew of pkg/registry/core/pod/strategy.go of Kubernetes v1.36.

use std::collections::BTreeMap;

use corten_api::api::core::v1::{AppArmorProfile, Container, Pod, PodSpec};
use corten_api::field::FieldErrors;
use corten_api::meta::ObjectMeta;

const PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";

/// Copies the profiles from a new pod's annotations to its containers. Returns deprecation warnings.
pub(super) fn apply_annotations(pod: &mut Pod) -> Vec<String> {
    let Some(spec) = &mut pod.spec else { return Vec::new() };
    let pod_profile = pod_profile(spec).cloned();
    let mut warnings = Vec::new();
    for container in spec.init_containers.iter_mut().flatten().chain(&mut spec.containers) {
        let Some((profile, text)) = annotated_profile(container, pod_profile.as_ref(), &pod.metadata) else { continue };
        if profile.is_some() {
            container.security_context.get_or_insert_default().app_armor_profile = profile;
        }
        warnings.push(text);
    }
    warnings
}

/// Validates an annotation if it is one of AppArmor. `path` is that of the annotations.
pub(super) fn validate_annotation(key: &str, value: &str, spec: &PodSpec, path: &str, errs: &mut FieldErrors) {
    let Some(name) = key.strip_prefix(PREFIX) else { return };
    let path = format!("{path}[{key}]");
    let mut containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    if !containers.any(|container| container.name == name) {
        errs.invalid(&path, name, "container not found");
    }
    if !["", "localhost/"].contains(&value) && parse_profile(value).is_none() {
        errs.invalid(path, value, format!("invalid AppArmor profile name: {value:?}"));
    }
}

/// The annotations are immutable, because a node reads them whenever it starts a container.
pub(super) fn validate_update(new: &Pod, old: &Pod, errs: &mut FieldErrors) {
    let [new, old] = [new, old].map(|pod| {
        pod.metadata.annotations.iter().flatten().filter(|(key, _)| key.starts_with(PREFIX)).collect::<BTreeMap<_, _>>()
    });
    for key in old.keys().filter(|key| new.get(*key) != old.get(*key)) {
        errs.forbidden(format!("metadata.annotations[{key}]"), "may not remove or update AppArmor annotations");
    }
    for key in new.keys().filter(|key| !old.contains_key(*key)) {
        errs.forbidden(format!("metadata.annotations[{key}]"), "may not add AppArmor annotations");
    }
}

/// Returns the pod-level profile, which containers without their own inherit.
pub(super) fn pod_profile(spec: &PodSpec) -> Option<&AppArmorProfile> {
    spec.security_context.as_ref()?.app_armor_profile.as_ref()
}

/// If only an annotation sets the container's profile, returns that profile (`None` if invalid) and a deprecation
/// warning.
pub(super) fn annotated_profile(
    container: &Container,
    inherited: Option<&AppArmorProfile>,
    metadata: &ObjectMeta,
) -> Option<(Option<AppArmorProfile>, String)> {
    let key = format!("{PREFIX}{}", container.name);
    let named = parse_profile(metadata.annotations.as_ref()?.get(&key)?);
    let container_profile = container.security_context.as_ref().and_then(|context| context.app_armor_profile.as_ref());
    if container_profile.is_some() || (named.is_some() && named.as_ref() == inherited) {
        return None;
    }
    let hint = "deprecated since v1.30; use the \"appArmorProfile\" field instead";
    Some((named, format!("metadata.annotations[{key}]: {hint}")))
}

fn parse_profile(annotation: &str) -> Option<AppArmorProfile> {
    let (kind, name) = match annotation {
        "unconfined" => ("Unconfined", None),
        "runtime/default" => ("RuntimeDefault", None),
        _ => ("Localhost", Some(annotation.strip_prefix("localhost/").filter(|name| !name.is_empty())?)),
    };
    Some(AppArmorProfile { type_: kind.to_owned(), localhost_profile: name.map(str::to_owned) })
}
