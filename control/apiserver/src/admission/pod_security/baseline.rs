//! Checks of the `baseline` level.

use corten_api::json::text;
use corten_api::pod_options::{self, PodOptions};
use corten_api::sysctl;
use serde_json::Value;

use super::super::list;
use super::Level;
use super::check::{
    Check, Violation, container_names, containers, containers_where, distinct, format_containers, plural, quoted,
    setters, setters_where,
};

const fn check(run: fn(&Value) -> Option<Violation>) -> Check {
    Check { level: Level::Baseline, since: 0, replaced: None, run }
}

/// A baseline check that a restricted check overrides from minor version `by`.
const fn replaced(by: u32, run: fn(&Value) -> Option<Violation>) -> Check {
    Check { level: Level::Baseline, since: 0, replaced: Some(by), run }
}

pub(super) const APP_ARMOR: Check = check(app_armor);
pub(super) const CAPABILITIES: Check = replaced(22, capabilities);
pub(super) const HOST_NAMESPACES: Check = check(host_namespaces);
pub(super) const HOST_PATHS: Check = replaced(0, host_paths);
pub(super) const HOST_PORTS: Check = check(host_ports);
pub(super) const HOST_PROBES: Check = Check { level: Level::Baseline, since: 34, replaced: None, run: host_probes };
pub(super) const PRIVILEGED: Check = check(privileged);
pub(super) const PROC_MOUNT: Check = replaced(35, proc_mount);
pub(super) const SELINUX: Check = check(selinux);
pub(super) const SECCOMP: Check = replaced(19, seccomp);
pub(super) const SYSCTLS: Check = check(sysctls);
pub(super) const HOST_PROCESS: Check = check(host_process);
pub(super) const POD_OPTIONS: Check = check(pod_options);

const DEFAULT_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
const SELINUX_TYPES: [&str; 5] = ["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"];
const APP_ARMOR_ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";

fn privileged(pod: &Value) -> Option<Violation> {
    let who = containers_where(pod, |container| container["securityContext"]["privileged"] == true)?;
    Violation::new("privileged", format!("{who} must not set securityContext.privileged=true"))
}

/// Covers Corten's own settings. Validation refuses an annotation that cannot be parsed.
fn pod_options(pod: &Value) -> Option<Violation> {
    let options = PodOptions::parse(pod["metadata"]["annotations"][pod_options::ANNOTATION].as_str()?).ok()?;
    let settings = Some(options.privileged()).filter(|settings| !settings.is_empty())?;
    Violation::new(
        "privileged pod options",
        format!("{} must not set {}", pod_options::ANNOTATION, settings.join(", ")),
    )
}

fn host_namespaces(pod: &Value) -> Option<Violation> {
    let bad: Vec<String> = ["hostNetwork", "hostPID", "hostIPC"]
        .iter()
        .filter(|field| pod["spec"][**field] == true)
        .map(|field| format!("{field}=true"))
        .collect();
    if bad.is_empty() { None } else { Violation::new("host namespaces", bad.join(", ")) }
}

fn host_paths(pod: &Value) -> Option<Violation> {
    let volumes = list(&pod["spec"], "volumes").iter().filter(|volume| volume["hostPath"].is_object());
    let bad: Vec<&str> = volumes.filter_map(|volume| volume["name"].as_str()).collect();
    if bad.is_empty() {
        return None;
    }
    Violation::new("hostPath volumes", format!("{} {}", plural("volume", "volumes", bad.len()), quoted(&bad)))
}

fn host_ports(pod: &Value) -> Option<Violation> {
    let ports = |container: &Value| -> Vec<i64> {
        let ports = list(container, "ports").iter().filter_map(|port| port["hostPort"].as_i64());
        ports.filter(|port| *port != 0).collect()
    };
    let bad = container_names(pod, |container| !ports(container).is_empty());
    if bad.is_empty() {
        return None;
    }
    let mut all: Vec<String> = containers(pod).flat_map(ports).map(|port| port.to_string()).collect();
    all.sort();
    all.dedup();
    let (uses, word) = (plural("uses", "use", bad.len()), plural("hostPort", "hostPorts", all.len()));
    Violation::new("hostPort", format!("{} {uses} {word} {}", format_containers(&bad), all.join(", ")))
}

/// Probes and lifecycle hooks must not set `host`.
fn host_probes(pod: &Value) -> Option<Violation> {
    let hosts = |container: &Value| -> Vec<String> {
        let hooks = ["postStart", "preStop"].map(|hook| container["lifecycle"][hook].clone());
        let probes = ["livenessProbe", "readinessProbe", "startupProbe"].map(|probe| container[probe].clone());
        let handlers = hooks.into_iter().chain(probes);
        let given = handlers.flat_map(|handler| {
            ["httpGet", "tcpSocket"].map(|way| handler[way]["host"].as_str().unwrap_or_default().to_owned())
        });
        given.filter(|host| !host.is_empty()).collect()
    };
    let bad = container_names(pod, |container| !hosts(container).is_empty());
    if bad.is_empty() {
        return None;
    }
    let all: Vec<String> = containers(pod).flat_map(hosts).collect();
    let all = distinct(all.iter().map(String::as_str).collect());
    let (uses, word) = (plural("uses", "use", bad.len()), plural("host", "hosts", all.len()));
    Violation::new(
        "probe or lifecycle host",
        format!("{} {uses} probe or lifecycle {word} {}", format_containers(&bad), quoted(&all)),
    )
}

fn capabilities(pod: &Value) -> Option<Violation> {
    added_capabilities(pod, &DEFAULT_CAPABILITIES).and_then(|detail| Violation::new("non-default capabilities", detail))
}

/// Describes the containers that add a capability outside `allowed`, if any.
pub(super) fn added_capabilities(pod: &Value, allowed: &[&str]) -> Option<String> {
    fn added<'a>(container: &'a Value, allowed: &[&str]) -> Vec<&'a str> {
        let added = list(&container["securityContext"]["capabilities"], "add").iter().filter_map(Value::as_str);
        added.filter(|capability| !allowed.contains(capability)).collect()
    }
    let who = containers_where(pod, |container| !added(container, allowed).is_empty())?;
    let all = distinct(containers(pod).flat_map(|container| added(container, allowed)).collect());
    Some(format!("{who} must not include {} in securityContext.capabilities.add", quoted(&all)))
}

fn proc_mount(pod: &Value) -> Option<Violation> {
    // With a user namespace, an unmasked `/proc` exposes only the pod's own resources.
    if pod["spec"]["hostUsers"] == false { None } else { unmasked_proc(pod) }
}

pub(super) fn unmasked_proc(pod: &Value) -> Option<Violation> {
    let unusual = |container: &Value| {
        container["securityContext"]["procMount"].as_str().filter(|mount| *mount != "Default").is_some()
    };
    let who = containers_where(pod, unusual)?;
    let mounts = containers(pod).filter(|container| unusual(container));
    let mounts = distinct(mounts.filter_map(|container| container["securityContext"]["procMount"].as_str()).collect());
    Violation::new("procMount", format!("{who} must not set securityContext.procMount to {}", quoted(&mounts)))
}

fn app_armor(pod: &Value) -> Option<Violation> {
    let profile = |object: &Value| object["securityContext"]["appArmorProfile"]["type"] == "Unconfined";
    let pod_level = profile(&pod["spec"]);
    let bad = container_names(pod, profile);
    let annotations: Vec<String> = pod["metadata"]["annotations"]
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(key, _)| key.starts_with(APP_ARMOR_ANNOTATION))
        .filter_map(|(key, value)| Some((key, value.as_str()?)))
        .filter(|(_, value)| !(value.is_empty() || *value == "runtime/default" || value.starts_with("localhost/")))
        .map(|(key, value)| format!("{key}={value:?}"))
        .collect();
    let mut details = Vec::new();
    if pod_level || !bad.is_empty() {
        details.push(format!("{} must not set AppArmor profile type to \"Unconfined\"", setters(pod_level, &bad)));
    }
    if !annotations.is_empty() {
        let word = plural("annotation", "annotations", annotations.len());
        details.push(format!("{word} {}", annotations.join(", ")));
    }
    if details.is_empty() {
        return None;
    }
    let count = usize::from(pod_level || !bad.is_empty()) + annotations.len();
    let reason = plural("forbidden AppArmor profile", "forbidden AppArmor profiles", count);
    Violation::new(reason, details.join("; "))
}

fn selinux(pod: &Value) -> Option<Violation> {
    fn options(object: &Value) -> &Value {
        &object["securityContext"]["seLinuxOptions"]
    }

    let forbidden = |object: &Value| {
        let options = options(object);
        !SELINUX_TYPES.contains(&text(&options["type"]))
            || !text(&options["user"]).is_empty()
            || !text(&options["role"]).is_empty()
    };
    let who = setters_where(pod, forbidden)?;
    let all: Vec<&Value> = std::iter::once(&pod["spec"]).chain(containers(pod)).map(options).collect();
    let types = distinct(all.iter().map(|options| text(&options["type"])).collect());
    let types: Vec<&str> = types.into_iter().filter(|kind| !SELINUX_TYPES.contains(kind)).collect();
    let mut problems = Vec::new();
    if !types.is_empty() {
        problems.push(format!("{} {}", plural("type", "types", types.len()), quoted(&types)));
    }
    for field in ["user", "role"] {
        if all.iter().any(|options| !text(&options[field]).is_empty()) {
            problems.push(format!("{field} may not be set"));
        }
    }
    let detail = format!("{who} set forbidden securityContext.seLinuxOptions: {}", problems.join("; "));
    Violation::new("seLinuxOptions", detail)
}

fn seccomp(pod: &Value) -> Option<Violation> {
    forbidden_seccomp(pod).and_then(|detail| Violation::new("seccompProfile", detail))
}

/// Returns the seccomp profile type, if set.
pub(super) fn seccomp_kind(object: &Value) -> Option<&str> {
    object["securityContext"]["seccompProfile"]["type"].as_str()
}

/// Describes where the pod or its containers set a forbidden seccomp profile, if anywhere.
pub(super) fn forbidden_seccomp(pod: &Value) -> Option<String> {
    let allowed = |kind: &str| ["RuntimeDefault", "Localhost"].contains(&kind);
    let wrong = |object: &Value| seccomp_kind(object).is_some_and(|kind| !allowed(kind));
    let who = setters_where(pod, wrong)?;
    let all = std::iter::once(&pod["spec"]).chain(containers(pod)).filter_map(seccomp_kind);
    let kinds = distinct(all.filter(|kind| !allowed(kind)).collect());
    Some(format!("{who} must not set securityContext.seccompProfile.type to {}", quoted(&kinds)))
}

fn sysctls(pod: &Value) -> Option<Violation> {
    let names = list(&pod["spec"]["securityContext"], "sysctls").iter().filter_map(|sysctl| sysctl["name"].as_str());
    let bad: Vec<&str> = names.filter(|name| !sysctl::SAFE.contains(name)).collect();
    if bad.is_empty() { None } else { Violation::new("forbidden sysctls", bad.join(", ")) }
}

fn host_process(pod: &Value) -> Option<Violation> {
    let is_host_process = |object: &Value| object["securityContext"]["windowsOptions"]["hostProcess"] == true;
    let who = setters_where(pod, is_host_process)?;
    let detail = format!("{who} must not set securityContext.windowsOptions.hostProcess=true");
    Violation::new("hostProcess", detail)
}
