//! PodSecurity: enforces the Pod Security Standards selected by namespace labels.
//!
//! Spec: <https://kubernetes.io/docs/concepts/security/pod-security-standards/>.

mod baseline;
mod check;
mod restricted;

use std::collections::BTreeMap;

use corten_api::field::FieldErrors;
use corten_api::scan;
use corten_api::status::Status;
use serde_json::Value;

use self::check::{Check, Violation};
use super::{Attempt, Plugin, is_pod};
use crate::{audit, storage};

const PREFIX: &str = "pod-security.kubernetes.io/";
/// Maximum number of existing pods checked when a namespace's enforce level becomes stricter.
const MAX_PODS: usize = 3000;

/// Every check, in upstream's order.
static CHECKS: &[Check] = &[
    restricted::ESCALATION,
    baseline::APP_ARMOR,
    baseline::CAPABILITIES,
    restricted::CAPABILITIES,
    baseline::HOST_NAMESPACES,
    baseline::HOST_PATHS,
    baseline::HOST_PORTS,
    baseline::HOST_PROBES,
    baseline::PRIVILEGED,
    baseline::PROC_MOUNT,
    restricted::PROC_MOUNT,
    restricted::VOLUMES,
    restricted::NON_ROOT,
    restricted::USER,
    baseline::SELINUX,
    baseline::SECCOMP,
    restricted::SECCOMP,
    baseline::SYSCTLS,
    baseline::HOST_PROCESS,
    baseline::POD_OPTIONS,
];

/// A Pod Security Standards level, from least to most strict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Privileged,
    Baseline,
    Restricted,
}

impl Level {
    fn parse(text: &str) -> Option<Self> {
        match text {
            "privileged" => Some(Self::Privileged),
            "baseline" => Some(Self::Baseline),
            "restricted" => Some(Self::Restricted),
            _ => None,
        }
    }
}

/// The level and version that a namespace sets for one mode: `enforce`, `audit` or `warn`.
struct LevelVersion {
    level: Level,
    /// The Kubernetes minor version. Checks introduced later do not apply.
    minor: u32,
    /// The form used in messages: `restricted:latest`.
    display: String,
}

impl LevelVersion {
    fn from_namespace(namespace: &Value, mode: &str) -> Self {
        let label = |name: String| namespace["metadata"]["labels"][format!("{PREFIX}{name}")].as_str();
        // Without a level of its own, `warn` follows `enforce`, which does not apply to pod templates.
        let source = if mode == "warn" && label(mode.to_owned()).is_none() { "enforce" } else { mode };
        let level = label(source.to_owned()).unwrap_or("privileged");
        let version =
            label(format!("{mode}-version")).or_else(|| label(format!("{source}-version"))).unwrap_or("latest");
        let minor = version.strip_prefix("v1.").and_then(|minor| minor.parse().ok()).unwrap_or(u32::MAX);
        let shown = format!("{level}:{version}");
        // An invalid level fails closed, as `restricted`.
        Self { level: Level::parse(level).unwrap_or(Level::Restricted), minor, display: shown }
    }

    /// Returns the violations of a pod or pod template.
    fn violations(&self, pod: &Value) -> Vec<Violation> {
        CHECKS.iter().filter(|check| self.includes(check)).filter_map(|check| (check.run)(pod)).collect()
    }

    /// Describes the violations for the modes that admit the pod.
    fn would_violate(&self, pod: &Value) -> Option<String> {
        let violations = Some(self.violations(pod)).filter(|violations| !violations.is_empty())?;
        Some(format!("would violate PodSecurity \"{}\": {}", self.display, format_violations(&violations)))
    }

    fn includes(&self, check: &Check) -> bool {
        let replaced = self.level == Level::Restricted && check.replaced.is_some_and(|by| by <= self.minor);
        check.level <= self.level && check.since <= self.minor && !replaced
    }
}

/// Whether a namespace enforces the level `restricted`.
pub(crate) fn is_restricted(namespace: &Value) -> bool {
    LevelVersion::from_namespace(namespace, "enforce").level == Level::Restricted
}

pub(super) struct PodSecurity;

impl Plugin for PodSecurity {
    fn validate(&self, write: &Attempt<'_>, object: &Value) -> Result<(), Status> {
        if write.is("", "Namespace") {
            return validate_namespace(write, object);
        }
        let Some(pod) = pod_to_check(write, object) else { return Ok(()) };
        // Most namespaces have no policy, and need not be decoded.
        let stored = write.snapshot.get(&storage::key("namespaces", None, write.namespace.unwrap_or_default()));
        if !audit::is_audited() && !stored.is_some_and(|entry| scan::contains(&entry.value, "pod-security")) {
            return Ok(());
        }
        let Some(namespace) = write.find("namespaces", None, write.namespace.unwrap_or_default())? else {
            return Ok(());
        };
        if audit::is_audited()
            && let Some(text) = LevelVersion::from_namespace(&namespace, "audit").would_violate(pod)
        {
            audit::annotate("pod-security.kubernetes.io/audit-violations", &text);
        }
        let enforced = LevelVersion::from_namespace(&namespace, "enforce");
        if is_pod(write.names()) {
            audit::annotate("pod-security.kubernetes.io/enforce-policy", &enforced.display);
            let violations = enforced.violations(pod);
            if !violations.is_empty() {
                let why = format!("violates PodSecurity \"{}\": {}", enforced.display, format_violations(&violations));
                return Err(write.forbidden(object, &why));
            }
        }
        if let Some(text) = LevelVersion::from_namespace(&namespace, "warn").would_violate(pod) {
            write.warnings.extend(vec![text]);
        }
        Ok(())
    }
}

/// Returns the pod or pod template to check. An existing pod is checked only when it gets other images, so that one that
/// predates the policy can still be labelled and deleted.
fn pod_to_check<'a>(write: &Attempt<'_>, object: &'a Value) -> Option<&'a Value> {
    let names = write.names();
    let template = match (names.group, names.kind) {
        ("", "Pod") => return write.old.is_none_or(|old| images(old).ne(images(object))).then_some(object),
        ("", "PodTemplate") => &object["template"],
        ("batch", "CronJob") => &object["spec"]["jobTemplate"]["spec"]["template"],
        ("", "ReplicationController") | ("apps" | "batch", _) => &object["spec"]["template"],
        _ => return None,
    };
    (template.is_object() && write.subresource.is_none()).then_some(template)
}

fn images(pod: &Value) -> impl Iterator<Item = &Value> {
    check::containers(pod).map(|container| &container["image"])
}

/// Validates a namespace's level and version labels. If enforcement becomes stricter, warns about existing pods that
/// violate it.
fn validate_namespace(write: &Attempt<'_>, object: &Value) -> Result<(), Status> {
    let mut errs = FieldErrors::default();
    let label = |object: &Value, name: &str| {
        object["metadata"]["labels"][format!("{PREFIX}{name}")].as_str().map(str::to_owned)
    };
    for mode in ["enforce", "audit", "warn"] {
        let path = |name: &str| format!("metadata.labels[{PREFIX}{name}]");
        if let Some(level) = label(object, mode).filter(|level| Level::parse(level).is_none()) {
            errs.invalid(path(mode), level, "must be one of privileged, baseline, restricted");
        }
        let name = format!("{mode}-version");
        if let Some(version) = label(object, &name).filter(|version| !is_version(version)) {
            errs.invalid(path(&name), version, "must be \"latest\" or \"v1.x\"");
        }
    }
    // Ratcheting: invalid values are tolerated while the labels are unchanged.
    let unchanged = write.old.is_some_and(|old| old["metadata"]["labels"] == object["metadata"]["labels"]);
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    if !errs.is_empty() && !unchanged {
        return Err(Status::invalid(write.kind.names(), name, &errs));
    }
    let Some(old) = write.old else { return Ok(()) };
    let (before, now) = (LevelVersion::from_namespace(old, "enforce"), LevelVersion::from_namespace(object, "enforce"));
    if now.level > before.level || now.minor > before.minor {
        write.warnings.extend(existing_pod_warnings(write, name, &now));
    }
    Ok(())
}

fn is_version(text: &str) -> bool {
    let minor = text.strip_prefix("v1.").filter(|minor| !minor.is_empty() && !minor.starts_with('0') || *minor == "0");
    text == "latest" || minor.is_some_and(|minor| minor.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Returns warnings about existing pods, one line per group of pods with the same violations.
fn existing_pod_warnings(write: &Attempt<'_>, namespace: &str, policy: &LevelVersion) -> Vec<String> {
    let mut groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for pod in write.all("pods", Some(namespace)).iter().take(MAX_PODS) {
        let violations = policy.violations(pod);
        if !violations.is_empty() {
            let reasons: Vec<&str> = violations.iter().map(|violation| violation.reason.as_str()).collect();
            let name = pod["metadata"]["name"].as_str().unwrap_or_default().to_owned();
            groups.entry(reasons.join(", ")).or_default().push(name);
        }
    }
    if groups.is_empty() {
        return Vec::new();
    }
    let first = format!(
        "existing pods in namespace \"{namespace}\" violate the new PodSecurity enforce level \"{}\"",
        policy.display
    );
    let mut lines: Vec<String> = groups
        .iter()
        .map(|(reasons, pods)| match pods.as_slice() {
            [one, _] => format!("{one} (and 1 other pod): {reasons}"),
            [one, _, _, ..] => format!("{one} (and {} other pods): {reasons}", pods.len() - 1),
            _ => format!("{}: {reasons}", pods.concat()),
        })
        .collect();
    lines.sort();
    lines.insert(0, first);
    lines
}

fn format_violations(violations: &[Violation]) -> String {
    let show = |violation: &Violation| match violation.detail.as_str() {
        "" => violation.reason.clone(),
        detail => format!("{} ({detail})", violation.reason),
    };
    violations.iter().map(show).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_baseline_allows_an_unmasked_proc_in_a_user_namespace() {
        let container = json!({"name": "c", "securityContext": {"procMount": "Unmasked"}});
        for (level, host_users, expected) in
            [("baseline", false, 0), ("baseline", true, 1), ("restricted", false, 1), ("restricted", true, 1)]
        {
            let namespace = json!({"metadata": {"labels": {format!("{PREFIX}enforce"): level}}});
            let pod = json!({"spec": {"hostUsers": host_users, "containers": [container]}});
            let violations = LevelVersion::from_namespace(&namespace, "enforce").violations(&pod);
            let found = violations.iter().filter(|violation| violation.reason == "procMount").count();
            assert_eq!(found, expected, "{level} {host_users}");
        }
    }

    #[test]
    fn pinned_version_excludes_later_checks() {
        const ADDED: &str = "non-default capabilities";
        const ESCALATION: &str = "allowPrivilegeEscalation != false";
        const HOST: &str = "probe or lifecycle host";
        const UNRESTRICTED: &str = "unrestricted capabilities";
        let hook = json!({"preStop": {"httpGet": {"host": "10.0.0.1", "port": 80}}});
        let context = json!({"runAsUser": 0, "runAsNonRoot": true, "capabilities": {"add": ["NET_ADMIN"]}});
        let container = json!({"name": "c", "lifecycle": hook, "securityContext": context});
        let pod = json!({"spec": {"containers": [container]}});
        let reasons = |level: &str, version: Option<&str>| {
            let mut labels = json!({format!("{PREFIX}enforce"): level});
            if let Some(version) = version {
                labels[format!("{PREFIX}enforce-version")] = version.into();
            }
            let policy = LevelVersion::from_namespace(&json!({"metadata": {"labels": labels}}), "enforce");
            policy.violations(&pod).into_iter().map(|violation| violation.reason).collect::<Vec<_>>().join(", ")
        };
        for (level, version, expected) in [
            ("privileged", None, String::new()),
            ("baseline", None, format!("{ADDED}, {HOST}")),
            ("baseline", Some("latest"), format!("{ADDED}, {HOST}")),
            ("baseline", Some("v1.34"), format!("{ADDED}, {HOST}")),
            ("baseline", Some("v1.33"), ADDED.to_owned()),
            ("restricted", Some("v1.33"), format!("{ESCALATION}, {UNRESTRICTED}, runAsUser=0, seccompProfile")),
            ("restricted", Some("v1.22"), format!("{ESCALATION}, {UNRESTRICTED}, seccompProfile")),
            ("restricted", Some("v1.18"), format!("{ESCALATION}, {ADDED}")),
            ("restricted", Some("v1.7"), ADDED.to_owned()),
        ] {
            assert_eq!(reasons(level, version), expected, "{level} {version:?}");
        }
    }
}
