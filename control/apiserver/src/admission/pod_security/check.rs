//! The check type, and message formatting shared by the checks.

use serde_json::Value;

use super::super::list;
use super::Level;

/// One control of the Pod Security Standards.
pub(super) struct Check {
    /// The lowest level at which the check applies.
    pub(super) level: Level,
    /// The Kubernetes minor version that introduced the check.
    pub(super) since: u32,
    /// The minor version from which a stricter check overrides this one at the restricted level.
    pub(super) replaced: Option<u32>,
    /// Evaluates a pod or pod template.
    pub(super) run: fn(&Value) -> Option<Violation>,
}

/// A failed check.
pub(super) struct Violation {
    pub(super) reason: String,
    pub(super) detail: String,
}

impl Violation {
    pub(super) fn new(reason: &str, detail: String) -> Option<Self> {
        Some(Self { reason: reason.to_owned(), detail })
    }
}

/// Returns all containers, in the order used in messages.
pub(super) fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    ["initContainers", "containers", "ephemeralContainers"].into_iter().flat_map(|field| list(&pod["spec"], field))
}

/// Returns the names of the containers that match `predicate`.
pub(super) fn container_names(pod: &Value, predicate: impl Fn(&Value) -> bool) -> Vec<&str> {
    containers(pod)
        .filter(|container| predicate(container))
        .filter_map(|container| container["name"].as_str())
        .collect()
}

/// `"a", "b"`.
pub(super) fn quoted(words: &[&str]) -> String {
    words.iter().map(|word| format!("{word:?}")).collect::<Vec<_>>().join(", ")
}

/// Selects the singular or plural form for `count`.
pub(super) fn plural<'a>(one: &'a str, many: &'a str, count: usize) -> &'a str {
    if count == 1 { one } else { many }
}

/// `container "a"` or `containers "a", "b"`.
pub(super) fn format_containers(containers: &[&str]) -> String {
    format!("{} {}", plural("container", "containers", containers.len()), quoted(containers))
}

/// Names what sets a field: `pod and container "a"`.
pub(super) fn setters(pod: bool, containers: &[&str]) -> String {
    match (pod, containers.is_empty()) {
        (true, true) => "pod".to_owned(),
        (true, false) => format!("pod and {}", format_containers(containers)),
        (false, _) => format_containers(containers),
    }
}

/// Sorts and deduplicates.
pub(super) fn distinct(mut words: Vec<&str>) -> Vec<&str> {
    words.sort_unstable();
    words.dedup();
    words
}

/// Returns whether this is a Windows pod, to which Linux-only checks do not apply.
pub(super) fn is_windows(pod: &Value) -> bool {
    pod["spec"]["os"]["name"] == "windows"
}

/// Names the containers that satisfy a predicate, unless there are none.
pub(super) fn containers_where(pod: &Value, predicate: impl Fn(&Value) -> bool) -> Option<String> {
    let names = container_names(pod, predicate);
    (!names.is_empty()).then(|| format_containers(&names))
}

/// Names the pod, if its spec satisfies a predicate, and the containers that do, unless there are none.
pub(super) fn setters_where(pod: &Value, predicate: impl Fn(&Value) -> bool) -> Option<String> {
    let (pod_level, names) = (predicate(&pod["spec"]), container_names(pod, predicate));
    (pod_level || !names.is_empty()).then(|| setters(pod_level, &names))
}
