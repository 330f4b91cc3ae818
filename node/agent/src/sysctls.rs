//! Validation of the sysctls that a pod may set. Pure.
//!
//! Behaviour and messages: pkg/kubelet/sysctl of Kubernetes v1.36.

use corten_api::api::core::v1::Pod;
use corten_api::pod_options::PodOptions;
use corten_api::sysctl::{Namespace, SAFE, dotted, swap_separators};

/// Describes the first forbidden sysctl of a pod. `allowed_unsafe` are the patterns allowed in addition to the safe set.
pub(crate) fn violation(pod: &Pod, allowed_unsafe: &[String]) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    let allows_all = PodOptions::of(pod).unsafe_sysctls == Some(true);
    let allowed = |name: &str| {
        let matches = |pattern: &String| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == pattern,
        };
        allows_all || SAFE.contains(&name) || allowed_unsafe.iter().any(matches)
    };
    let is_hosts = |namespace| match namespace {
        Namespace::Ipc => spec.host_ipc == Some(true),
        Namespace::Net => spec.host_network == Some(true),
    };
    let why = requested(pod).find_map(|(name, _)| match Namespace::for_sysctl(&name).filter(|_| allowed(&name)) {
        None => Some(format!("{name:?} not allowlisted")),
        Some(namespace) if is_hosts(namespace) => Some(format!("{name:?} not allowed with host {namespace} enabled")),
        Some(_) => None,
    })?;
    Some(format!("forbidden sysctl: {why}"))
}

/// Returns a pod's sysctls as paths under `/proc/sys` and values.
pub(crate) fn settings(pod: &Pod) -> Vec<(String, String)> {
    requested(pod).map(|(name, value)| (swap_separators(&name), value.to_owned())).collect()
}

fn requested(pod: &Pod) -> impl Iterator<Item = (String, &str)> {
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
    fn unsafe_sysctls_are_rejected_unless_allowed() {
        let allowed_unsafe =
            ["kernel.msg*", "net/core/somaxconn"].map(|text| corten_api::sysctl::pattern(text).expect("namespaced"));
        for (name, shared, expected) in [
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
            let actual = violation(&pod(name, shared), &allowed_unsafe);
            let expected = expected.map(|why| format!("forbidden sysctl: {why}"));
            assert_eq!(actual, expected, "{name} with {shared}");
        }
    }

    #[test]
    fn only_namespaced_sysctls_can_be_allowed() {
        assert_eq!(corten_api::sysctl::pattern("net/ipv4/conf/eth0.1/*"), Ok("net.ipv4.conf.eth0/1.*".to_owned()));
        for name in ["vm.swappiness", "kernel.*", "*", "kernel.semaphore"] {
            assert!(corten_api::sysctl::pattern(name).is_err(), "{name}");
        }
    }

    #[test]
    fn dot_and_slash_notation_give_the_same_path() {
        for name in ["net.ipv4.conf.eth0/1.forwarding", "net/ipv4/conf/eth0.1/forwarding"] {
            let path = "net/ipv4/conf/eth0.1/forwarding".to_owned();
            assert_eq!(settings(&pod(name, "hostPID")), [(path, "1".to_owned())]);
        }
    }
}
