//! API warnings for valid pods: deprecated fields and likely mistakes.
//!
//! Wording and order: pkg/api/pod/warnings.go of Kubernetes v1.36.

use std::collections::HashSet;

use corten_api::api::core::v1::{
    Affinity, Container, ContainerPort, Pod, PodAffinityTerm, PodSpec, Volume, WeightedPodAffinityTerm,
};
use corten_api::label;
use corten_api::meta::ObjectMeta;
use corten_api::placement::ReplaceAfter;
use corten_api::well_known::REPLACE_AFTER_ANNOTATION;

use super::{app_armor, overlaps};
use crate::common_warnings;
use crate::text::label_problems;

/// Maximum number of ports per pod to compare pairwise.
const MAX_COMPARED_PORTS: usize = 256;
const NULL_SELECTOR: &str = "a null labelSelector results in matching no pod";
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
/// Deprecated annotations that were replaced by fields.
const DEPRECATED_ANNOTATIONS: [(&str, &str); 3] = [
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    ("security.alpha.kubernetes.io/sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
    ("security.alpha.kubernetes.io/unsafe-sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
];

/// Returns the warnings for a new pod.
pub(super) fn pod(pod: &Pod) -> Vec<String> {
    let mut warnings = Vec::new();
    let problems = label_problems(pod.metadata.name.as_deref().unwrap_or_default());
    if !problems.is_empty() {
        let why =
            "this is used in the Pod's hostname, which can result in surprising behavior; a DNS label is recommended";
        warnings.push(format!("metadata.name: {why}: [{}]", problems.join(" ")));
    }
    warnings.extend(pod.spec.iter().flat_map(|spec| self::spec(spec, Some(&pod.metadata), "")));
    warnings
}

/// Returns the warnings for a pod or template spec. `root` is empty for a pod, or the template's field path followed by
/// a dot.
pub(crate) fn spec(spec: &PodSpec, metadata: Option<&ObjectMeta>, root: &str) -> Vec<String> {
    let path = format!("{root}spec");
    let mut warnings = common_warnings::node_selector(spec.node_selector.as_ref(), &format!("{path}.nodeSelector"));
    warn_node_scheduling(spec, &path, &mut warnings);
    let annotated = |key: &str, why: &str| {
        metadata
            .and_then(|metadata| common_warnings::annotation(metadata, key, why))
            .map(|text| format!("{root}{text}"))
    };
    warnings.extend(DEPRECATED_ANNOTATIONS.iter().filter_map(|(key, why)| annotated(key, why)));
    if metadata.is_some_and(|metadata| ReplaceAfter::of(metadata) == ReplaceAfter::Invalid) {
        warnings.extend(annotated(REPLACE_AFTER_ANNOTATION, "ignored; use a duration such as \"10s\", or \"never\""));
    }
    for (index, volume) in spec.volumes.iter().flatten().enumerate() {
        self::volume(volume, &format!("{path}.volumes[{index}]"), &mut warnings);
    }
    spec.volumes.iter().flatten().for_each(|volume| overlaps::warnings(volume, &mut warnings));
    warn_duplicates(spec, &path, &mut warnings);
    for name in ["memory", "ephemeral-storage"] {
        warnings.extend(common_warnings::fractional_bytes(spec.overhead.as_ref(), name, &format!("{path}.overhead")));
    }
    let seccomp = "non-functional in v1.27+; use the \"seccompProfile\" field instead";
    if spec.security_context.as_ref().is_none_or(|context| context.seccomp_profile.is_none()) {
        warnings.extend(annotated("seccomp.security.alpha.kubernetes.io/pod", seccomp));
    }
    let inits = spec.init_containers.iter().flatten().enumerate().map(|(index, c)| ("initContainers", index, c));
    let plain = spec.containers.iter().enumerate().map(|(index, c)| ("containers", index, c));
    let containers: Vec<(String, &Container)> =
        inits.chain(plain).map(|(list, index, container)| (format!("{path}.{list}[{index}]"), container)).collect();
    for (path, container) in &containers {
        if container.security_context.as_ref().is_none_or(|context| context.seccomp_profile.is_none()) {
            let key = format!("container.seccomp.security.alpha.kubernetes.io/{}", container.name);
            warnings.extend(annotated(&key, seccomp));
        }
        // Templates only: a pod's annotations are already copied to its fields.
        if let Some(metadata) = metadata.filter(|_| !root.is_empty()) {
            let outdated = app_armor::annotated_profile(container, app_armor::pod_profile(spec), metadata);
            warnings.extend(outdated.map(|(_, text)| format!("{root}{text}")));
        }
        self::container(container, path, &mut warnings);
    }
    warn_ports(&containers, &mut warnings);
    if let Some(seconds) = spec.termination_grace_period_seconds
        && seconds < 0
    {
        let why = "must be >= 0; negative values are invalid and will be treated as 1";
        warnings.push(format!("{path}.terminationGracePeriodSeconds: {why}"));
    }
    if let Some(affinity) = &spec.affinity {
        warn_pod_affinity(affinity, &format!("{path}.affinity"), &mut warnings);
    }
    let servers = spec.dns_config.iter().flat_map(|config| config.nameservers.iter().flatten()).enumerate();
    warnings.extend(servers.filter_map(|(index, server)| {
        common_warnings::non_canonical_ip(server, &format!("{path}.dnsConfig.nameservers[{index}]"))
    }));
    let aliases = spec.host_aliases.iter().flatten().enumerate();
    warnings.extend(aliases.filter_map(|(index, alias)| {
        common_warnings::non_canonical_ip(&alias.ip, &format!("{path}.hostAliases[{index}].ip"))
    }));
    warnings
}

/// Appends warnings for node affinity and topology spread constraints.
fn warn_node_scheduling(spec: &PodSpec, path: &str, warnings: &mut Vec<String>) {
    let affinity = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.clone()).unwrap_or_default();
    let base = format!("{path}.affinity.nodeAffinity");
    let required = affinity.required_during_scheduling_ignored_during_execution.unwrap_or_default();
    for (index, term) in required.node_selector_terms.iter().enumerate() {
        warnings.extend(common_warnings::node_term(term, &format!("{base}.{REQUIRED}.nodeSelectorTerms[{index}]")));
    }
    let preferred = affinity.preferred_during_scheduling_ignored_during_execution.unwrap_or_default();
    for (index, term) in preferred.iter().enumerate() {
        let path = format!("{base}.{PREFERRED}[{index}].preference");
        warnings.extend(common_warnings::node_term(&term.preference, &path));
        for (index, requirement) in term.preference.match_expressions.iter().flatten().enumerate() {
            for (at, value) in requirement.values.iter().flatten().enumerate() {
                let path = format!("{path}.matchExpressions[{index}].values[{at}]");
                let problems = label::value_problems(value).into_iter();
                warnings.extend(problems.map(|why| format!("{path}: {value} is invalid, {why}")));
            }
        }
    }
    for (index, constraint) in spec.topology_spread_constraints.iter().flatten().enumerate() {
        let (path, key) = (format!("{path}.topologySpreadConstraints[{index}]"), &constraint.topology_key);
        warnings.extend(common_warnings::node_label(key).map(|hint| format!("{path}.topologyKey: {key} is {hint}")));
        if constraint.label_selector.is_none() {
            warnings.push(format!("{path}.labelSelector: {NULL_SELECTOR}"));
        }
    }
}

/// Appends warnings for pod affinity and anti-affinity.
fn warn_pod_affinity(affinity: &Affinity, path: &str, warnings: &mut Vec<String>) {
    let mut check_terms =
        |required: Option<&Vec<PodAffinityTerm>>, preferred: Option<&Vec<WeightedPodAffinityTerm>>, kind: &str| {
            let required = required.into_iter().flatten().enumerate();
            let required = required.map(|(index, term)| (format!("{path}.{kind}.{REQUIRED}[{index}]"), term));
            let preferred = preferred.into_iter().flatten().enumerate().map(|(index, weighted)| {
                (format!("{path}.{kind}.{PREFERRED}[{index}].podAffinityTerm"), &weighted.pod_affinity_term)
            });
            let without_selector = required.chain(preferred).filter(|(_, term)| term.label_selector.is_none());
            warnings.extend(without_selector.map(|(path, _)| format!("{path}.labelSelector: {NULL_SELECTOR}")));
        };
    if let Some(pod_affinity) = &affinity.pod_affinity {
        let preferred = pod_affinity.preferred_during_scheduling_ignored_during_execution.as_ref();
        check_terms(
            pod_affinity.required_during_scheduling_ignored_during_execution.as_ref(),
            preferred,
            "podAffinity",
        );
    }
    if let Some(anti_affinity) = &affinity.pod_anti_affinity {
        let preferred = anti_affinity.preferred_during_scheduling_ignored_during_execution.as_ref();
        check_terms(
            anti_affinity.required_during_scheduling_ignored_during_execution.as_ref(),
            preferred,
            "podAntiAffinity",
        );
    }
}

fn volume(volume: &Volume, path: &str, warnings: &mut Vec<String>) {
    let claim = volume.ephemeral.as_ref().and_then(|ephemeral| ephemeral.volume_claim_template.as_ref());
    let claimed =
        claim.map(|claim| common_warnings::claim(&claim.spec, &format!("{path}.ephemeral.volumeClaimTemplate.spec")));
    let early = [
        (
            "photonPersistentDisk",
            volume.photon_persistent_disk.is_some(),
            "deprecated in v1.11, non-functional in v1.16+",
        ),
        ("gitRepo", volume.git_repo.is_some(), "deprecated in v1.11, and disabled by default in v1.33+"),
        ("scaleIO", volume.scale_io.is_some(), "deprecated in v1.16, non-functional in v1.22+"),
        ("flocker", volume.flocker.is_some(), "deprecated in v1.22, non-functional in v1.25+"),
        ("storageOS", volume.storageos.is_some(), "deprecated in v1.22, non-functional in v1.25+"),
        ("quobyte", volume.quobyte.is_some(), "deprecated in v1.22, non-functional in v1.25+"),
        ("glusterfs", volume.glusterfs.is_some(), "deprecated in v1.25, non-functional in v1.26+"),
    ];
    let late = [
        ("cephfs", volume.cephfs.is_some(), "deprecated in v1.28, non-functional in v1.31+"),
        ("rbd", volume.rbd.is_some(), "deprecated in v1.28, non-functional in v1.31+"),
    ];
    let warning = |(field, used, why): &(&str, bool, &str)| used.then(|| format!("{path}.{field}: {why}"));
    warnings.extend(early.iter().filter_map(warning).chain(claimed.into_iter().flatten()));
    warnings.extend(late.iter().filter_map(warning));
}

/// Appends warnings for duplicate host aliases, and for duplicate or empty image pull secrets.
fn warn_duplicates(spec: &PodSpec, path: &str, warnings: &mut Vec<String>) {
    let mut seen = HashSet::new();
    for (index, alias) in spec.host_aliases.iter().flatten().enumerate() {
        if !seen.insert(&alias.ip) {
            warnings.push(format!("{path}.hostAliases[{index}].ip: duplicate ip {:?}", alias.ip));
        }
    }
    let secrets = || spec.image_pull_secrets.iter().flatten().map(|secret| &secret.name).enumerate();
    seen.clear();
    for (index, name) in secrets() {
        if !seen.insert(name) {
            warnings.push(format!("{path}.imagePullSecrets[{index}].name: duplicate name {name:?}"));
        }
    }
    for (index, _) in secrets().filter(|(_, name)| name.is_empty()) {
        warnings.push(format!("{path}.imagePullSecrets[{index}].name: invalid empty name \"\""));
    }
}

fn container(container: &Container, path: &str, warnings: &mut Vec<String>) {
    let resources = container.resources.clone().unwrap_or_default();
    for name in ["memory", "ephemeral-storage"] {
        for (field, amounts) in [("limits", &resources.limits), ("requests", &resources.requests)] {
            warnings.extend(common_warnings::fractional_bytes(
                amounts.as_ref(),
                name,
                &format!("{path}.resources.{field}"),
            ));
        }
    }
    let mut names = HashSet::new();
    for (index, variable) in container.env.iter().flatten().enumerate() {
        let (name, value) = (&variable.name, variable.value.as_deref().unwrap_or_default());
        // Redefining a variable to extend its earlier value with `$(NAME)` is intentional.
        let self_reference = format!("$({name})");
        let extends = variable.value_from.is_none() && value != self_reference && value.contains(&self_reference);
        if !names.insert(name) && !extends {
            let why = format!("hides previous definition of {name:?}, which may be dropped when using apply");
            warnings.push(format!("{path}.env[{index}]: {why}"));
        }
    }
}

/// Appends warnings for conflicting ports and duplicate port names. A Service that selects a port by name uses only the
/// first.
fn warn_ports(containers: &[(String, &Container)], warnings: &mut Vec<String>) {
    let all: Vec<(String, &ContainerPort)> = containers
        .iter()
        .flat_map(|(path, container)| {
            let ports = container.ports.iter().flatten().enumerate();
            ports.map(move |(index, port)| (format!("{path}.ports[{index}]"), port))
        })
        .take(MAX_COMPARED_PORTS)
        .collect();
    for (index, (path, port)) in all.iter().enumerate() {
        let (ip, host) = host_binding(port);
        if !ip.is_empty() && host == 0 {
            let protocol = port.protocol.as_deref().unwrap_or_default();
            let shown = format!(
                "{{Name:{} HostPort:0 ContainerPort:{} Protocol:{protocol} HostIP:{ip}}}",
                port.name.as_deref().unwrap_or_default(),
                port.container_port
            );
            warnings.push(format!("{path}: hostIP set without hostPort: {shown}"));
        }
        let same =
            |other: &&ContainerPort| other.container_port == port.container_port && other.protocol == port.protocol;
        for (first, other) in all[..index].iter().filter(|(_, other)| same(other)) {
            let (other_ip, other_host) = host_binding(other);
            let how = if (ip, host) == (other_ip, other_host) {
                "duplicate"
            } else if host == 0 || other_host == 0 {
                "overlapping"
            } else if host == other_host && ip.is_empty() != other_ip.is_empty() {
                "dangerously ambiguous"
            } else {
                continue;
            };
            warnings.push(format!("{path}: {how} port definition with {first}"));
        }
    }
    let named = || all.iter().filter(|(_, port)| port.name.as_ref().is_some_and(|name| !name.is_empty()));
    for (path, port) in named() {
        if let Some((first, _)) = named().find(|(_, other)| other.name == port.name)
            && first != path
        {
            let name = port.name.as_deref().unwrap_or_default();
            let what = "services and probes that select ports by name will use";
            warnings.push(format!("{path}: duplicate port name {name:?} with {first}, {what} {first}"));
        }
    }
}

/// Returns a port's `hostIP` and `hostPort`.
fn host_binding(port: &ContainerPort) -> (&str, i32) {
    (port.host_ip.as_deref().unwrap_or_default(), port.host_port.unwrap_or(0))
}
