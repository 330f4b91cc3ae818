//! Validation of the sysctls that a pod may set. Pure.
//!
//! Behaviour and messages: pkg/kubelet/sysctl of Kubernetes v1.36.

use std::fmt;

use corten_api::api::core::v1::Pod;
use corten_api::sysctl::SAFE;

use super::admission::Refusal;

/// The Linux namespace that a sysctl belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Namespace {
    Ipc,
    Net,
}

impl fmt::Display for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ipc => "IPC",
            Self::Net => "Net",
        })
    }
}

impl Namespace {
    /// Returns `None` for a sysctl that is not namespaced.
    fn of(name: &str) -> Option<Self> {
        let ipc = ["kernel.shm", "kernel.msg", "fs.mqueue."];
        if name == "kernel.sem" || ipc.iter().any(|prefix| name.starts_with(prefix)) {
            return Some(Self::Ipc);
        }
        name.starts_with("net.").then_some(Self::Net)
    }
}

/// Normalizes a name to dot separators. The first separator determines the notation.
fn dotted(name: &str) -> String {
    if name.find(['.', '/']).is_some_and(|at| name[at..].starts_with('/')) { swapped(name) } else { name.to_owned() }
}

fn swapped(name: &str) -> String {
    let other = |letter| match letter {
        '.' => '/',
        '/' => '.',
        letter => letter,
    };
    name.chars().map(other).collect()
}

/// Validates an allowed unsafe sysctl: a name, or a prefix ending in `*`. Fails if it is not namespaced.
pub fn sysctl_pattern(text: &str) -> Result<String, String> {
    let name = dotted(text);
    match Namespace::of(name.trim_end_matches('*')) {
        Some(_) => Ok(name),
        None => Err(format!("the sysctls {text:?} are not known to be namespaced")),
    }
}

/// Rejects a pod that sets a forbidden sysctl. `allowed_unsafe` are the patterns allowed in addition to the safe set.
pub(super) fn refusal(pod: &Pod, unsafe_ones: &[String]) -> Option<Refusal> {
    let spec = pod.spec.as_ref()?;
    let allowed = |name: &str| {
        let matches = |pattern: &String| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == pattern,
        };
        SAFE.contains(&name) || unsafe_ones.iter().any(matches)
    };
    let is_hosts = |namespace| match namespace {
        Namespace::Ipc => spec.host_ipc == Some(true),
        Namespace::Net => spec.host_network == Some(true),
    };
    let why = wanted(pod).find_map(|(name, _)| match Namespace::of(&name).filter(|_| allowed(&name)) {
        None => Some(format!("{name:?} not allowlisted")),
        Some(own) if is_hosts(own) => Some(format!("{name:?} not allowed with host {own} enabled")),
        Some(_) => None,
    })?;
    Some(Refusal { reason: "SysctlForbidden".to_owned(), message: format!("forbidden sysctl: {why}") })
}

/// Returns a pod's sysctls as paths under `/proc/sys` and values.
pub(crate) fn settings(pod: &Pod) -> Vec<(String, String)> {
    wanted(pod).map(|(name, value)| (swapped(&name), value.to_owned())).collect()
}

fn wanted(pod: &Pod) -> impl Iterator<Item = (String, &str)> {
    let context = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let all = context.into_iter().flat_map(|context| context.sysctls.iter().flatten());
    all.map(|sysctl| (dotted(&sysctl.name), sysctl.value.as_str()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing;

    fn pod(name: &str, shared: &str) -> Pod {
        let context = json!({"sysctls": [{"name": name, "value": "1"}]});
        testing::pod(json!({"metadata": {}, "spec": {"containers": [], "securityContext": context, shared: true}}))
    }

    #[test]
    fn what_matters_to_others_is_refused_unless_it_is_allowed() {
        let unsafe_ones = ["kernel.msg*", "net/core/somaxconn"].map(|text| sysctl_pattern(text).expect("namespaced"));
        for (name, shared, wanted) in [
            ("net.ipv4.tcp_syncookies", "hostPID", None),
            ("net/ipv4/tcp_syncookies", "hostPID", None),
            ("kernel.shm_rmid_forced", "hostNetwork", None),
            ("kernel.msgmax", "hostPID", None),
            ("net.core.somaxconn", "hostPID", None),
            ("net.core.somaxconn2", "hostPID", Some(r#""net.core.somaxconn2" not allowlisted"#)),
            ("kernel.sem", "hostPID", Some(r#""kernel.sem" not allowlisted"#)),
            ("vm.swappiness", "hostPID", Some(r#""vm.swappiness" not allowlisted"#)),
            (
                "net.ipv4.tcp_syncookies",
                "hostNetwork",
                Some(r#""net.ipv4.tcp_syncookies" not allowed with host Net enabled"#),
            ),
            ("kernel/msgmax", "hostIPC", Some(r#""kernel.msgmax" not allowed with host IPC enabled"#)),
        ] {
            let refusal = refusal(&pod(name, shared), &unsafe_ones);
            let said = refusal.map(|refusal| (refusal.reason, refusal.message));
            let wanted = wanted.map(|why| ("SysctlForbidden".to_owned(), format!("forbidden sysctl: {why}")));
            assert_eq!(said, wanted, "{name} with {shared}");
        }
    }

    #[test]
    fn only_what_is_a_pods_own_can_be_allowed() {
        assert_eq!(sysctl_pattern("net/ipv4/conf/eth0.1/*"), Ok("net.ipv4.conf.eth0/1.*".to_owned()));
        for name in ["vm.swappiness", "kernel.*", "*", "kernel.semaphore"] {
            assert!(sysctl_pattern(name).is_err(), "{name}");
        }
    }

    #[test]
    fn both_ways_to_write_a_name_lead_to_one_file() {
        for name in ["net.ipv4.conf.eth0/1.forwarding", "net/ipv4/conf/eth0.1/forwarding"] {
            let path = "net/ipv4/conf/eth0.1/forwarding".to_owned();
            assert_eq!(settings(&pod(name, "hostPID")), [(path, "1".to_owned())]);
        }
    }
}
