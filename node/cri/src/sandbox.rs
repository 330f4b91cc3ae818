//! Conversion of pod specs to CRI sandbox configs. Performs no I/O.

use std::path::Path;

use corten_agent::ports::{PodSpec, PortError, Resources};
use corten_grpc::cri::security_profile::ProfileType;
use corten_grpc::cri::{
    HugepageLimit, LinuxContainerResources, LinuxPodSandboxConfig, LinuxSandboxSecurityContext, NamespaceMode,
    NamespaceOption, PodSandboxConfig, PodSandboxMetadata, SecurityProfile,
};

use crate::labels::{OWNER, POD_NAME, POD_NAMESPACE, POD_UID, labels};

/// CFS period in microseconds.
pub(crate) const PERIOD: i64 = 100_000;

/// Builds a pod's sandbox config. `group` is its cgroup and `log_root` the root directory of container logs.
///
/// DNS and port mappings are omitted, because the node handles networking itself.
pub(crate) fn sandbox(
    spec: &PodSpec,
    owner: &str,
    group: &Path,
    log_root: &Path,
    attempt: u32,
) -> Result<PodSandboxConfig, PortError> {
    if spec.user_namespace {
        // The runtime may not support user namespaces, and would then silently run the pod without one.
        let message = "hostUsers: false is not supported with --container-runtime-endpoint yet".to_owned();
        return Err(PortError { reason: "CreatePodSandboxError", message });
    }
    if spec.extensions.network_namespace.is_some() {
        let message = "a pod cannot use another's network with --container-runtime-endpoint".to_owned();
        return Err(PortError { reason: "CreatePodSandboxError", message });
    }
    let mode = |of_node: bool| if of_node { NamespaceMode::Node } else { NamespaceMode::Pod };
    let namespaces = NamespaceOption {
        network: mode(spec.host_network).into(),
        pid: match (spec.host_pid, spec.share_pid) {
            (true, _) => NamespaceMode::Node,
            (false, true) => NamespaceMode::Pod,
            (false, false) => NamespaceMode::Container,
        }
        .into(),
        ipc: mode(spec.host_ipc).into(),
        ..NamespaceOption::default()
    };
    let security = LinuxSandboxSecurityContext {
        namespace_options: Some(namespaces),
        privileged: spec.privileged,
        seccomp: Some(SecurityProfile { profile_type: ProfileType::RuntimeDefault.into(), ..Default::default() }),
        ..LinuxSandboxSecurityContext::default()
    };
    let linux = LinuxPodSandboxConfig {
        cgroup_parent: Path::new("/").join(group).to_string_lossy().into_owned(),
        security_context: Some(security),
        sysctls: spec.sysctls.iter().map(|(path, value)| (sysctl_name(path), value.clone())).collect(),
        resources: Some(resources(spec.resources.clone())),
        ..LinuxPodSandboxConfig::default()
    };
    let PodSpec { uid, namespace, name, .. } = spec;
    Ok(PodSandboxConfig {
        metadata: Some(PodSandboxMetadata {
            name: name.clone(),
            uid: uid.clone(),
            namespace: namespace.clone(),
            attempt,
        }),
        // Host-network pods use the node's host name.
        hostname: if spec.host_network { String::new() } else { spec.hostname.clone() },
        log_directory: log_root.to_string_lossy().into_owned(),
        labels: labels([(POD_NAME, name), (POD_NAMESPACE, namespace), (POD_UID, uid), (OWNER, owner)]),
        linux: Some(linux),
        ..PodSandboxConfig::default()
    })
}

/// Converts between a sysctl name and its path below `/proc/sys` by swapping dots and slashes.
pub(crate) fn sysctl_name(path: &str) -> String {
    let swapped = |letter| match letter {
        '/' => '.',
        '.' => '/',
        other => other,
    };
    path.chars().map(swapped).collect()
}

/// Converts resource limits; 0 means unlimited. The PID limit is set only on the pod's cgroup.
pub(crate) fn resources(limits: Resources) -> LinuxContainerResources {
    let Resources { cpu_shares, cpu_quota, memory_limit, memory_high, memory_min, memory_low, .. } = limits;
    let memory_qos = [("memory.high", memory_high), ("memory.min", memory_min), ("memory.low", memory_low)];
    let format_bytes = |bytes: i64| if bytes < 0 { "max".to_owned() } else { bytes.to_string() };
    let memory_qos = memory_qos.into_iter().filter_map(|(file, bytes)| Some((file.to_owned(), format_bytes(bytes?))));
    let Resources { cpuset, huge_pages, .. } = limits;
    LinuxContainerResources {
        cpu_period: cpu_quota.map_or(0, |_| PERIOD),
        cpu_quota: cpu_quota.unwrap_or(0),
        cpu_shares: cpu_shares.and_then(|shares| i64::try_from(shares).ok()).unwrap_or(0),
        memory_limit_in_bytes: memory_limit.unwrap_or(0),
        cpuset_cpus: cpuset.unwrap_or_default(),
        hugepage_limits: huge_pages.into_iter().map(|(page_size, limit)| HugepageLimit { page_size, limit }).collect(),
        unified: memory_qos.collect(),
        ..LinuxContainerResources::default()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use expect_test::expect;

    use super::*;

    pub(crate) fn spec() -> PodSpec {
        PodSpec {
            uid: "u1".to_owned(),
            extensions: corten_agent::ports::PodExtensions::default(),
            namespace: "demo".to_owned(),
            name: "web".to_owned(),
            hostname: "front".to_owned(),
            host_network: false,
            host_pid: false,
            host_ipc: false,
            share_pid: false,
            sysctls: vec![("net/ipv4/conf/eth0.1/forwarding".to_owned(), "1".to_owned())],
            user_namespace: false,
            privileged: false,
            handler: String::new(),
            resources: Resources { cpu_quota: Some(50_000), ..Resources::default() },
            qos: "Burstable".to_owned(),
            grace: Duration::ZERO,
        }
    }

    fn config_of(spec: &PodSpec) -> PodSandboxConfig {
        sandbox(spec, "/data", Path::new("corten/pods/podu1"), Path::new("/logs"), 2).expect("a sandbox")
    }

    #[test]
    fn sandbox_config_has_all_fields() {
        let config = config_of(&spec());
        let linux = config.linux.expect("Linux");
        let labels = std::collections::BTreeMap::from_iter(config.labels);
        let shown = format!(
            "{:?}\n{} {} {labels:?}\n{} {:?} {:?}\n{:?}\n",
            config.metadata.expect("metadata"),
            config.hostname,
            config.log_directory,
            linux.cgroup_parent,
            linux.sysctls,
            linux.resources.map(|limits| (limits.cpu_period, limits.cpu_quota, limits.memory_limit_in_bytes)),
            linux.security_context.and_then(|context| context.namespace_options),
        );
        expect![[r#"
            PodSandboxMetadata { name: "web", uid: "u1", namespace: "demo", attempt: 2 }
            front /logs {"dev.corten.owner": "/data", "io.kubernetes.pod.name": "web", "io.kubernetes.pod.namespace": "demo", "io.kubernetes.pod.uid": "u1"}
            /corten/pods/podu1 {"net.ipv4.conf.eth0/1.forwarding": "1"} Some((100000, 50000, 0))
            Some(NamespaceOption { network: Pod, pid: Container, ipc: Pod, target_id: "", userns_options: None })
        "#]]
        .assert_eq(&shown);
    }

    #[test]
    fn host_namespaces_use_node_mode() {
        let spec = PodSpec { host_network: true, host_pid: true, share_pid: true, privileged: true, ..spec() };
        let config = config_of(&spec);
        let security = config.linux.and_then(|linux| linux.security_context).expect("a security context");
        let namespaces = security.namespace_options.expect("namespaces");
        let of_node = i32::from(NamespaceMode::Node);
        assert_eq!((namespaces.network, namespaces.pid, namespaces.ipc), (of_node, of_node, 0));
        assert!(security.privileged && config.hostname.is_empty());
    }

    #[test]
    fn a_limit_of_huge_pages_may_be_0() {
        let huge_pages = vec![("1GB".to_owned(), 0), ("2MB".to_owned(), 4 << 20)];
        let limits = resources(Resources { huge_pages, ..Resources::default() }).hugepage_limits;
        let shown: Vec<_> = limits.iter().map(|entry| (entry.page_size.as_str(), entry.limit)).collect();
        assert_eq!(shown, [("1GB", 0), ("2MB", 4 << 20)]);
    }

    #[test]
    fn memory_qos_uses_unified_cgroup_files() {
        assert!(resources(Resources::default()).unified.is_empty());
        let unified = |bytes| resources(Resources { memory_high: Some(bytes), ..Resources::default() }).unified;
        assert_eq!([7, -1].map(|bytes| unified(bytes)["memory.high"].clone()), ["7", "max"]);
    }

    #[test]
    fn user_namespaces_are_rejected() {
        let spec = PodSpec { user_namespace: true, ..spec() };
        let error =
            sandbox(&spec, "", Path::new("g"), Path::new("/"), 0).expect_err("it would run as the machine's root");
        assert!(error.message.contains("hostUsers"), "{error}");
    }
}
