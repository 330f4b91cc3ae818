//! Checks of the `restricted` level.

use serde_json::Value;

use super::super::list;
use super::Level;
use super::baseline::{added_capabilities, forbidden_seccomp, seccomp_kind, unmasked_proc};
use super::check::{
    Check, Violation, container_names, containers_where, distinct, format_containers, is_windows, plural, quoted,
    setters, setters_where,
};

const fn check(since: u32, run: fn(&Value) -> Option<Violation>) -> Check {
    Check { level: Level::Restricted, since, replaced: None, run }
}

pub(super) const ESCALATION: Check = check(8, escalation);
pub(super) const CAPABILITIES: Check = check(22, capabilities);
pub(super) const PROC_MOUNT: Check = check(35, unmasked_proc);
pub(super) const VOLUMES: Check = check(0, volumes);
pub(super) const NON_ROOT: Check = check(0, non_root);
pub(super) const USER: Check = check(23, user);
pub(super) const SECCOMP: Check = check(19, seccomp);

/// Allowed volume types. None of them exposes host paths.
const ALLOWED_VOLUME_TYPES: [&str; 9] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

fn escalation(pod: &Value) -> Option<Violation> {
    let who = containers_where(pod, |container| container["securityContext"]["allowPrivilegeEscalation"] != false)
        .filter(|_| !is_windows(pod))?;
    let detail = format!("{who} must set securityContext.allowPrivilegeEscalation=false");
    Violation::new("allowPrivilegeEscalation != false", detail)
}

fn capabilities(pod: &Value) -> Option<Violation> {
    if is_windows(pod) {
        return None;
    }
    let drops = |container: &Value| {
        list(&container["securityContext"]["capabilities"], "drop").iter().any(|capability| capability == "ALL")
    };
    let bad = container_names(pod, |container| !drops(container));
    let mut details = Vec::new();
    if !bad.is_empty() {
        details.push(format!("{} must set securityContext.capabilities.drop=[\"ALL\"]", format_containers(&bad)));
    }
    details.extend(added_capabilities(pod, &["NET_BIND_SERVICE"]));
    if details.is_empty() { None } else { Violation::new("unrestricted capabilities", details.join("; ")) }
}

fn volumes(pod: &Value) -> Option<Violation> {
    fn source(volume: &Value) -> Option<&str> {
        let mut fields = volume.as_object()?.keys().map(String::as_str);
        fields.find(|field| *field != "name" && !ALLOWED_VOLUME_TYPES.contains(field))
    }
    let bad: Vec<&Value> = list(&pod["spec"], "volumes").iter().filter(|volume| source(volume).is_some()).collect();
    if bad.is_empty() {
        return None;
    }
    let names: Vec<&str> = bad.iter().filter_map(|volume| volume["name"].as_str()).collect();
    let sources = distinct(bad.iter().filter_map(|volume| source(volume)).collect());
    let detail = format!(
        "{} {} {} restricted volume {} {}",
        plural("volume", "volumes", names.len()),
        quoted(&names),
        plural("uses", "use", names.len()),
        plural("type", "types", sources.len()),
        quoted(&sources)
    );
    Violation::new("restricted volume types", detail)
}

fn non_root(pod: &Value) -> Option<Violation> {
    const REASON: &str = "runAsNonRoot != true";
    // Root in a user namespace is unprivileged on the host.
    if pod["spec"]["hostUsers"] == false {
        return None;
    }
    let set = |object: &Value| object["securityContext"]["runAsNonRoot"].as_bool();
    let pod_level = set(&pod["spec"]);
    let bad = container_names(pod, |container| set(container) == Some(false));
    if pod_level == Some(false) || !bad.is_empty() {
        let who = setters(pod_level == Some(false), &bad);
        return Violation::new(REASON, format!("{who} must not set securityContext.runAsNonRoot=false"));
    }
    let unset = container_names(pod, |container| set(container).is_none());
    if pod_level == Some(true) || unset.is_empty() {
        return None;
    }
    Violation::new(REASON, format!("pod or {} must set securityContext.runAsNonRoot=true", format_containers(&unset)))
}

fn user(pod: &Value) -> Option<Violation> {
    if pod["spec"]["hostUsers"] == false {
        return None;
    }
    let root = |object: &Value| object["securityContext"]["runAsUser"] == 0;
    let who = setters_where(pod, root)?;
    Violation::new("runAsUser=0", format!("{who} must not set runAsUser=0"))
}

fn seccomp(pod: &Value) -> Option<Violation> {
    const REASON: &str = "seccompProfile";
    if is_windows(pod) {
        return None;
    }
    if let Some(detail) = forbidden_seccomp(pod) {
        return Violation::new(REASON, detail);
    }
    let unset = container_names(pod, |container| seccomp_kind(container).is_none());
    if seccomp_kind(&pod["spec"]).is_some() || unset.is_empty() {
        return None;
    }
    let detail = format!(
        "pod or {} must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\"",
        format_containers(&unset)
    );
    Violation::new(REASON, detail)
}
