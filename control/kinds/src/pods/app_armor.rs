//! AppArmor profiles set by annotation, deprecated since v1.30.
//!
//! Behaviour and wording: applyAppArmorVersionSkew of pkg/registry/core/pod/strategy.go of Kubernetes v1.36.

use corten_api::api::core::v1::{AppArmorProfile, Container, Pod, PodSpec};
use corten_api::meta::ObjectMeta;

/// Copies the profiles from a new pod's annotations to its containers. Returns deprecation warnings.
pub(super) fn take(pod: &mut Pod) -> Vec<String> {
    let Some(spec) = &mut pod.spec else { return Vec::new() };
    let of_pod = of_pod(spec).cloned();
    let mut texts = Vec::new();
    for container in spec.init_containers.iter_mut().flatten().chain(&mut spec.containers) {
        let Some((profile, text)) = outdated(container, of_pod.as_ref(), &pod.metadata) else { continue };
        if profile.is_some() {
            container.security_context.get_or_insert_default().app_armor_profile = profile;
        }
        texts.push(text);
    }
    texts
}

/// Returns the pod-level profile, which containers without their own inherit.
pub(super) fn of_pod(spec: &PodSpec) -> Option<&AppArmorProfile> {
    spec.security_context.as_ref()?.app_armor_profile.as_ref()
}

/// If only an annotation sets the container's profile, returns that profile (`None` if invalid) and a deprecation
/// warning.
pub(super) fn outdated(
    container: &Container,
    of_pod: Option<&AppArmorProfile>,
    metadata: &ObjectMeta,
) -> Option<(Option<AppArmorProfile>, String)> {
    let key = format!("container.apparmor.security.beta.kubernetes.io/{}", container.name);
    let named = profile(metadata.annotations.as_ref()?.get(&key)?);
    let own = container.security_context.as_ref().and_then(|context| context.app_armor_profile.as_ref());
    if own.is_some() || (named.is_some() && named.as_ref() == of_pod) {
        return None;
    }
    let hint = "deprecated since v1.30; use the \"appArmorProfile\" field instead";
    Some((named, format!("metadata.annotations[{key}]: {hint}")))
}

fn profile(annotation: &str) -> Option<AppArmorProfile> {
    let (kind, name) = match annotation {
        "unconfined" => ("Unconfined", None),
        "runtime/default" => ("RuntimeDefault", None),
        _ => ("Localhost", Some(annotation.strip_prefix("localhost/").filter(|name| !name.is_empty())?)),
    };
    Some(AppArmorProfile { type_: kind.to_owned(), localhost_profile: name.map(str::to_owned) })
}
