//! Conversion of CRI configs to runtime specs. Performs no I/O. The crate's `sandbox` and `container` modules do the
//! reverse for external runtimes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use corten_agent::ports::{
    self, AppArmor, ContainerExtensions, ContainerSpec, HostPort, Image, ImageFiles, PodSpec, Propagation, Resources,
    Seccomp, User,
};
use corten_grpc::cri::security_profile::ProfileType;
use corten_grpc::cri::{
    DnsConfig, LinuxContainerResources, LinuxContainerSecurityContext, Mount, MountPropagation, NamespaceMode,
    NamespaceOption, PodSandboxConfig, PortMapping, Protocol, SecurityProfile, SupplementalGroupsPolicy,
};
use corten_grpc::tonic::Status;

use super::records::{Container, Sandbox};
use crate::sandbox::{PERIOD, sysctl_name};

/// Grace period of containers at node shutdown; CRI configs do not carry one.
pub(super) const GRACE: Duration = Duration::from_secs(10);

/// Files in a sandbox's directory that are mounted under `/etc`, unless a container mounts its own there.
pub(super) const FILES: [&str; 3] = ["hosts", "hostname", "resolv.conf"];

fn invalid(why: impl Into<String>) -> Status {
    Status::invalid_argument(why)
}

/// Returns a sandbox's namespace options.
pub(super) fn namespaces(config: &PodSandboxConfig) -> NamespaceOption {
    let security = config.linux.as_ref().and_then(|linux| linux.security_context.as_ref());
    security.and_then(|context| context.namespace_options.clone()).unwrap_or_default()
}

/// Returns a sandbox's host name, defaulting to the node's.
pub(super) fn host_name<'a>(config: &'a PodSandboxConfig, node: &'a str) -> &'a str {
    if config.hostname.is_empty() { node } else { &config.hostname }
}

/// Builds a pod spec. `node` is the node's host name.
pub(super) fn pod(sandbox: &Sandbox, node: &str) -> Result<PodSpec, Status> {
    let config = &sandbox.config;
    let metadata = config.metadata.clone().filter(|metadata| !metadata.name.is_empty());
    let metadata = metadata.ok_or_else(|| invalid("the pod sandbox has no name"))?;
    let options = namespaces(config);
    if options.userns_options.as_ref().is_some_and(|userns| userns.mode() == NamespaceMode::Pod) {
        return Err(invalid("user namespaces are not supported for pods created through the CRI socket"));
    }
    let linux = config.linux.clone().unwrap_or_default();
    // Sort for a deterministic order.
    let sysctls: BTreeMap<String, String> =
        linux.sysctls.into_iter().map(|(name, value)| (sysctl_name(&name), value)).collect();
    Ok(PodSpec {
        extensions: corten_agent::ports::PodExtensions::default(),
        uid: sandbox.id.clone(),
        namespace: metadata.namespace,
        name: metadata.name,
        hostname: host_name(config, node).to_owned(),
        host_network: options.network() == NamespaceMode::Node,
        host_pid: options.pid() == NamespaceMode::Node,
        host_ipc: options.ipc() == NamespaceMode::Node,
        share_pid: options.pid() == NamespaceMode::Pod,
        sysctls: sysctls.into_iter().collect(),
        user_namespace: false,
        privileged: linux.security_context.is_some_and(|context| context.privileged),
        handler: sandbox.handler.clone(),
        resources: limits(&linux.resources.unwrap_or_default()),
        qos: qos_class(&linux.cgroup_parent).to_owned(),
        grace: GRACE,
    })
}

/// Derives a pod's QoS class from its cgroup parent, the only place where a kubelet states it.
fn qos_class(cgroup: &str) -> &'static str {
    match cgroup {
        "" => "BestEffort",
        path if path.contains("besteffort") => "BestEffort",
        path if path.contains("burstable") => "Burstable",
        _ => "Guaranteed",
    }
}

/// Returns a sandbox's host port mappings.
pub(super) fn host_ports(config: &PodSandboxConfig) -> Result<Vec<HostPort>, Status> {
    if namespaces(config).network() == NamespaceMode::Node {
        return Ok(Vec::new());
    }
    config.port_mappings.iter().filter(|mapping| mapping.host_port != 0).map(host_port).collect()
}

fn host_port(mapping: &PortMapping) -> Result<HostPort, Status> {
    let number = |port: i32| {
        u16::try_from(port).ok().filter(|port| *port > 0).ok_or_else(|| invalid(format!("invalid port {port}")))
    };
    let address: Option<IpAddr> = match mapping.host_ip.as_str() {
        "" => None,
        text => Some(text.parse().map_err(|_| invalid(format!("invalid host IP {text:?}")))?),
    };
    let protocol = match mapping.protocol() {
        Protocol::Tcp => "TCP",
        Protocol::Udp => "UDP",
        Protocol::Sctp => "SCTP",
    };
    Ok(HostPort {
        protocol: protocol.to_owned(),
        // The unspecified address means all addresses.
        address: address.filter(|address| !address.is_unspecified()),
        port: number(mapping.host_port)?,
        target: number(mapping.container_port)?,
    })
}

/// Renders a sandbox's `/etc/resolv.conf`; `None` if the DNS config is empty, so that the node's file applies.
pub(super) fn resolv_conf(config: &DnsConfig) -> Option<String> {
    let DnsConfig { servers, searches, options } = config.clone();
    let text = corten_base::ResolvConf { nameservers: servers, searches, options }.to_pod_file();
    Some(text).filter(|text| !text.is_empty())
}

/// Converts resource limits. 0 means unset, and a negative value removes a limit.
pub(super) fn limits(resources: &LinuxContainerResources) -> Resources {
    let set = |number: i64| Some(number).filter(|number| *number != 0);
    let period = if resources.cpu_period > 0 { resources.cpu_period } else { PERIOD };
    let quota = |quota: i64| if quota < 0 { quota } else { quota.saturating_mul(PERIOD) / period };
    let unified = |file: &str| match resources.unified.get(file)?.as_str() {
        "max" => Some(-1),
        bytes => bytes.parse().ok(),
    };
    Resources {
        cpu_shares: set(resources.cpu_shares).and_then(|shares| u64::try_from(shares).ok()),
        cpu_quota: set(resources.cpu_quota).map(quota),
        memory_limit: set(resources.memory_limit_in_bytes),
        memory_high: unified("memory.high"),
        memory_min: unified("memory.min"),
        memory_low: unified("memory.low"),
        pids_limit: None,
        cpuset: Some(resources.cpuset_cpus.clone()).filter(|cpus| !cpus.is_empty()),
        huge_pages: resources
            .hugepage_limits
            .iter()
            .map(|resources| (resources.page_size.clone(), resources.limit))
            .collect(),
    }
}

/// Merges an update into the previous limits. Zero or empty fields keep their values.
pub(super) fn merge_limits(
    before: LinuxContainerResources,
    update: LinuxContainerResources,
) -> LinuxContainerResources {
    let number = |before: i64, now: i64| if now == 0 { before } else { now };
    let text = |before: String, now: String| if now.is_empty() { before } else { now };
    let unified = before.unified.clone().into_iter().chain(update.unified).collect();
    LinuxContainerResources {
        unified,
        cpu_period: number(before.cpu_period, update.cpu_period),
        cpu_quota: number(before.cpu_quota, update.cpu_quota),
        cpu_shares: number(before.cpu_shares, update.cpu_shares),
        memory_limit_in_bytes: number(before.memory_limit_in_bytes, update.memory_limit_in_bytes),
        cpuset_cpus: text(before.cpuset_cpus, update.cpuset_cpus),
        ..before
    }
}

/// Returns a container's log path, defaulting to a file in the sandbox's directory.
pub(super) fn log_path(pod: &Sandbox, container: &Container, dir: &Path) -> PathBuf {
    let (directory, path) = (&pod.config.log_directory, container.config.log_path.trim_start_matches('/'));
    if directory.is_empty() || path.is_empty() {
        return dir.join(format!("{}.log", container.id));
    }
    Path::new(directory).join(path)
}

/// Builds a container spec. `dir` holds the sandbox's files, and `node` is the node's host name.
pub(super) fn container(
    pod: &Sandbox,
    record: &Container,
    image: &Image,
    dir: &Path,
    node: &str,
) -> Result<ContainerSpec, Status> {
    let config = &record.config;
    let metadata = config.metadata.clone().filter(|metadata| !metadata.name.is_empty());
    let metadata = metadata.ok_or_else(|| invalid("the container has no name"))?;
    let linux = config.linux.clone().unwrap_or_default();
    let security = linux.security_context.unwrap_or_default();
    let profile = security.apparmor.clone().unwrap_or_default();
    let app_armor = match profile.profile_type() {
        ProfileType::RuntimeDefault => AppArmor::Default,
        ProfileType::Unconfined => AppArmor::Unconfined,
        ProfileType::Localhost => AppArmor::Profile(profile.localhost_ref),
    };
    let resources = linux.resources.unwrap_or_default();
    let args = image.command(config.command.clone(), config.args.clone());
    let env: Vec<(String, String)> =
        config.envs.iter().map(|variable| (variable.key.clone(), variable.value.clone())).collect();
    let capabilities = security.capabilities.clone().unwrap_or_default();
    let namespaces = security.namespace_options.clone().unwrap_or_default();
    let cdi_devices = config.cdi_devices.iter().map(|device| ports::Device::cdi(&device.name));
    Ok(ContainerSpec {
        id: record.id.clone(),
        pod_uid: pod.id.clone(),
        name: metadata.name,
        attempt: metadata.attempt,
        image: record.image.clone(),
        args: args.map_err(|error| invalid(error.message))?,
        env: image.environment(&env, host_name(&pod.config, node), config.tty),
        cwd: image.resolve_working_dir(&config.working_dir),
        mounts: mounts(&config.mounts, dir),
        image_volumes: image.volumes.clone(),
        devices: config.devices.iter().map(device).chain(cdi_devices).collect(),
        user: user(&security, image)?,
        cap_add: capabilities.add_capabilities,
        cap_drop: capabilities.drop_capabilities,
        privileged: security.privileged,
        extensions: security
            .privileged
            .then(|| Box::new(ContainerExtensions { host_cgroup_namespace: true, ..ContainerExtensions::default() })),
        read_only_root: security.readonly_rootfs,
        no_new_privileges: security.no_new_privs,
        seccomp: if security.privileged { Seccomp::Unconfined } else { seccomp(security.seccomp.as_ref()) },
        app_armor,
        // Unmasking requires a user namespace. An empty list of masked paths does not request it, because clients that
        // ignore the field send that too.
        unmasked: false,
        resources: limits(&resources),
        log_path: log_path(pod, record, dir),
        tty: config.tty,
        stdin: config.stdin,
        stdin_once: config.stdin_once,
        awaits_attach: false,
        stop_signal: image.signal(),
        oom_score_adj: i32::try_from(resources.oom_score_adj).unwrap_or_default(),
        target: (namespaces.pid() == NamespaceMode::Target).then_some(namespaces.target_id),
    })
}

fn device(spec: &corten_grpc::cri::Device) -> ports::Device {
    ports::Device {
        source: PathBuf::from(&spec.host_path),
        target: PathBuf::from(&spec.container_path),
        access: spec.permissions.clone(),
    }
}

/// Returns the sandbox's shared `/etc` files followed by the container's own mounts.
fn mounts(requested: &[Mount], dir: &Path) -> Vec<ports::Mount> {
    let shared = FILES.map(|file| ports::Mount {
        source: dir.join(file),
        target: Path::new("/etc").join(file),
        ..ports::Mount::default()
    });
    let requested: Vec<ports::Mount> = requested.iter().map(mount).collect();
    let shared = shared.into_iter().filter(|file| requested.iter().all(|requested| requested.target != file.target));
    shared.collect::<Vec<_>>().into_iter().chain(requested).collect()
}

fn mount(spec: &Mount) -> ports::Mount {
    let image = spec.image.as_ref().filter(|image| !image.image.is_empty());
    ports::Mount {
        source: PathBuf::from(&spec.host_path),
        target: PathBuf::from(&spec.container_path),
        read_only: spec.readonly,
        recursive: spec.recursive_read_only,
        if_possible: false,
        propagation: match spec.propagation() {
            MountPropagation::PropagationPrivate => Propagation::None,
            MountPropagation::PropagationHostToContainer => Propagation::HostToContainer,
            MountPropagation::PropagationBidirectional => Propagation::Bidirectional,
        },
        image: image.map(|image| ImageFiles { id: image.image.clone(), path: PathBuf::from(&spec.image_sub_path) }),
    }
}

fn user(context: &LinuxContainerSecurityContext, image: &Image) -> Result<User, Status> {
    let number = |id: i64| u32::try_from(id).map_err(|_| invalid(format!("invalid user or group ID {id}")));
    Ok(User {
        name: if context.run_as_username.is_empty() { image.user.clone() } else { context.run_as_username.clone() },
        uid: context.run_as_user.as_ref().map(|id| number(id.value)).transpose()?,
        gid: context.run_as_group.as_ref().map(|id| number(id.value)).transpose()?,
        groups: context.supplemental_groups.iter().map(|id| number(*id)).collect::<Result<_, _>>()?,
        strict: context.supplemental_groups_policy() == SupplementalGroupsPolicy::Strict,
    })
}

fn seccomp(profile: Option<&SecurityProfile>) -> Seccomp {
    match profile.map(|profile| (profile.profile_type(), &profile.localhost_ref)) {
        None | Some((ProfileType::RuntimeDefault, _)) => Seccomp::Default,
        Some((ProfileType::Unconfined, _)) => Seccomp::Unconfined,
        Some((ProfileType::Localhost, path)) => Seccomp::File(PathBuf::from(path)),
    }
}

#[cfg(test)]
mod tests {
    use corten_grpc::cri::{
        ContainerConfig, ContainerMetadata, LinuxPodSandboxConfig, LinuxSandboxSecurityContext, PodSandboxMetadata,
        UserNamespace,
    };

    use super::*;
    use crate::info::Features;
    use crate::{container as to_containers, sandbox as to_sandboxes};

    const ALL: Features = Features { strict_groups: true, recursive_read_only: true, cdi: true };

    fn sandbox(config: PodSandboxConfig) -> Sandbox {
        Sandbox { id: "u1".to_owned(), config, ..Sandbox::default() }
    }

    fn config(options: NamespaceOption) -> PodSandboxConfig {
        let metadata = PodSandboxMetadata { name: "web".to_owned(), ..PodSandboxMetadata::default() };
        let security =
            LinuxSandboxSecurityContext { namespace_options: Some(options), ..LinuxSandboxSecurityContext::default() };
        let linux = LinuxPodSandboxConfig { security_context: Some(security), ..LinuxPodSandboxConfig::default() };
        PodSandboxConfig { metadata: Some(metadata), linux: Some(linux), ..PodSandboxConfig::default() }
    }

    /// Converting a spec to CRI and back must preserve it.
    #[test]
    fn pod_specs_round_trip() {
        let plain = to_sandboxes::tests::spec();
        let of_node = PodSpec { host_network: true, host_pid: true, host_ipc: true, ..plain.clone() };
        for spec in [plain.clone(), of_node, PodSpec { share_pid: true, privileged: true, ..plain }] {
            let group = Path::new("corten/pods/burstable/podu1");
            let cri_config = to_sandboxes::sandbox(&spec, "me", group, Path::new("/logs"), 0).expect("a sandbox");
            let found = pod(&sandbox(cri_config), "front").expect("a pod");
            assert_eq!(format!("{found:?}"), format!("{:?}", PodSpec { grace: GRACE, ..spec }));
        }
    }

    #[test]
    fn container_specs_round_trip() {
        let plain = to_containers::tests::spec();
        let image = Image { user: plain.user.name.clone(), ..Image::default() };
        let user = User { uid: Some(7), gid: Some(8), groups: vec![9], strict: true, ..plain.user.clone() };
        let debugger = ContainerSpec {
            user,
            seccomp: Seccomp::Default,
            app_armor: AppArmor::Default,
            target: Some("c1".to_owned()),
            mounts: vec![ports::Mount {
                target: "/etc/hosts".into(),
                read_only: true,
                recursive: true,
                propagation: Propagation::HostToContainer,
                image: Some(ImageFiles { id: "sha256:2".to_owned(), path: "a/b".into() }),
                ..ports::Mount::default()
            }],
            ..plain.clone()
        };
        for spec in [plain, debugger] {
            let pod = PodSandboxConfig {
                hostname: "front".to_owned(),
                log_directory: "/logs".to_owned(),
                ..PodSandboxConfig::default()
            };
            let config = to_containers::container(&spec, &pod, ALL).expect("a container");
            let record = Container { id: spec.id.clone(), config, image: spec.image.clone(), ..Container::default() };
            let found = container(&sandbox(pod), &record, &image, Path::new("/pod"), "node").expect("a container");
            let env = image.environment(&[("A".into(), "1=2".into()), ("B".into(), String::new())], "front", true);
            let mounts = mounts(&record.config.mounts, Path::new("/pod"));
            assert!(spec.mounts.iter().all(|expected| mounts.contains(expected)), "{mounts:?}");
            assert_eq!(format!("{found:?}"), format!("{:?}", ContainerSpec { env, mounts, ..spec }));
        }
    }

    #[test]
    fn minimal_config_gets_defaults() {
        let record = Container {
            id: "c1".to_owned(),
            config: ContainerConfig {
                metadata: Some(ContainerMetadata { name: "main".to_owned(), attempt: 0 }),
                ..ContainerConfig::default()
            },
            ..Container::default()
        };
        let image = Image { entrypoint: vec!["/testbox".to_owned()], user: "app".to_owned(), ..Image::default() };
        let pod = sandbox(PodSandboxConfig::default());
        let found = container(&pod, &record, &image, Path::new("/pod"), "node").expect("a container");
        let targets: Vec<String> = found.mounts.iter().map(|mount| mount.target.display().to_string()).collect();
        assert_eq!(targets, ["/etc/hosts", "/etc/hostname", "/etc/resolv.conf"]);
        assert_eq!((found.seccomp, found.unmasked, found.user.name.as_str()), (Seccomp::Default, false, "app"));
        assert_eq!((found.args, found.log_path), (image.entrypoint.clone(), "/pod/c1.log".into()));
        let error = container(&pod, &record, &Image::default(), Path::new("/pod"), "node").expect_err("nothing to run");
        assert_eq!(error.message(), "no command specified");
    }

    #[test]
    fn unsupported_sandbox_configs_are_rejected() {
        assert!(pod(&sandbox(PodSandboxConfig::default()), "node").is_err(), "it has no name");
        let users = |mode: NamespaceMode| {
            let userns = UserNamespace { mode: mode.into(), ..UserNamespace::default() };
            pod(
                &sandbox(config(NamespaceOption { userns_options: Some(userns), ..NamespaceOption::default() })),
                "node",
            )
        };
        assert!(users(NamespaceMode::Pod).is_err() && users(NamespaceMode::Node).is_ok());
    }

    #[test]
    fn qos_class_is_derived_from_the_cgroup_parent() {
        let classes = ["", "/kubepods/besteffort/pod1", "/kubepods/burstable/pod1", "/kubepods/pod1"].map(qos_class);
        assert_eq!(classes, ["BestEffort", "BestEffort", "Burstable", "Guaranteed"]);
    }

    #[test]
    fn quota_is_rescaled_and_updates_are_merged() {
        let before = LinuxContainerResources {
            cpu_period: 50_000,
            cpu_quota: 10_000,
            cpu_shares: 512,
            ..LinuxContainerResources::default()
        };
        assert_eq!(limits(&before).cpu_quota, Some(20_000));
        let now = LinuxContainerResources { memory_limit_in_bytes: 1 << 20, ..LinuxContainerResources::default() };
        let both = limits(&merge_limits(before.clone(), now));
        assert_eq!((both.cpu_shares, both.memory_limit), (Some(512), Some(1 << 20)));
        let free =
            LinuxContainerResources { cpu_quota: -1, memory_limit_in_bytes: -1, ..LinuxContainerResources::default() };
        let free = limits(&merge_limits(before, free));
        assert_eq!((free.cpu_shares, free.cpu_quota, free.memory_limit), (Some(512), Some(-1), Some(-1)));
    }

    #[test]
    fn host_ports_apply_only_to_pod_network_sandboxes() {
        let with = |network: NamespaceMode, host_port, host_ip: &str| {
            let mapping =
                PortMapping { container_port: 80, host_port, host_ip: host_ip.to_owned(), ..PortMapping::default() };
            let options = NamespaceOption { network: network.into(), ..NamespaceOption::default() };
            host_ports(&PodSandboxConfig { port_mappings: vec![mapping], ..config(options) })
        };
        let port = HostPort { protocol: "TCP".to_owned(), address: None, port: 8080, target: 80 };
        assert_eq!(with(NamespaceMode::Pod, 8080, "0.0.0.0").expect("a port"), [port]);
        assert!(with(NamespaceMode::Pod, 0, "").is_ok_and(|ports| ports.is_empty()));
        assert!(with(NamespaceMode::Node, 8080, "").is_ok_and(|ports| ports.is_empty()));
        assert!(with(NamespaceMode::Pod, 70_000, "").is_err() && with(NamespaceMode::Pod, 1, "here").is_err());
    }

    #[test]
    fn resolv_conf_follows_the_dns_config() {
        let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        let dns =
            DnsConfig { servers: words(&["10.0.0.1", "10.0.0.2"]), searches: words(&["a", "b"]), options: vec![] };
        assert_eq!(resolv_conf(&dns).as_deref(), Some("search a b\nnameserver 10.0.0.1\nnameserver 10.0.0.2\n"));
        assert_eq!(resolv_conf(&DnsConfig::default()), None);
    }
}
