//! Conversions between container specs and CRI container configs and statuses. Performs no I/O.

use std::path::Path;

use corten_agent::ports::{
    self, AppArmor, ContainerSpec, ContainerState, Exit, Hint, Identity, ImageFiles, Mount, PortError, Propagation,
    Seccomp, User,
};
use corten_base::Timestamp;
use corten_grpc::cri::security_profile::ProfileType;
use corten_grpc::cri::{
    Capability, ContainerConfig, ContainerMetadata, ContainerState as Phase, ContainerStatus, Device, ImageSpec,
    Int64Value, KeyValue, LinuxContainerConfig, LinuxContainerResources, LinuxContainerSecurityContext,
    Mount as CriMount, MountPropagation, NamespaceMode, NamespaceOption, PodSandboxConfig, SecurityProfile,
    SupplementalGroupsPolicy,
};

use crate::info::Features;
use crate::labels::{CONTAINER_NAME, IMAGE, STREAMS, labels, text};
use crate::sandbox::resources;

/// Default masked and read-only paths, which apply unless the pod opts out. CRI runtimes mask nothing by default.
/// Source: pkg/securitycontext/util.go of Kubernetes v1.36.
const MASKED: [&str; 12] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];
const READ_ONLY: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

fn create_error(message: String) -> PortError {
    PortError { reason: "CreateContainerError", message }
}

fn device(spec: &ports::Device) -> Device {
    let path = |path: &Path| path.to_string_lossy().into_owned();
    Device { container_path: path(&spec.target), host_path: path(&spec.source), permissions: spec.access.clone() }
}

/// Builds the CRI config of a container. Rejects settings that the runtime would silently ignore.
pub(crate) fn container(
    spec: &ContainerSpec,
    pod: &PodSandboxConfig,
    features: Features,
) -> Result<ContainerConfig, PortError> {
    if spec.user.strict && !features.strict_groups {
        return Err(create_error("the container runtime does not support supplementalGroupsPolicy Strict".to_owned()));
    }
    let cdi_devices = spec.devices.iter().filter_map(ports::Device::cdi_name);
    let cdi_devices: Vec<_> = cdi_devices.map(|name| corten_grpc::cri::CdiDevice { name: name.to_owned() }).collect();
    if let Some(device) = cdi_devices.first().filter(|_| !features.cdi) {
        return Err(create_error(Hint::NodeSetup.after(&format!(
            "the container runtime would ignore the CDI device {}: set enable_cdi in containerd 1.7 or later, and restart it and corten",
            device.name
        ))));
    }
    let log_path = spec.log_path.strip_prefix(&pod.log_directory);
    let log_path = log_path
        .map_err(|_| create_error(format!("log path {:?} is outside the sandbox's log directory", spec.log_path)))?;
    let mut container_labels = pod.labels.clone();
    container_labels.insert(CONTAINER_NAME.to_owned(), spec.name.clone());
    let streams = [(spec.stdin, "stdin"), (spec.tty, "tty")].into_iter().filter_map(|(has, name)| has.then_some(name));
    Ok(ContainerConfig {
        metadata: Some(ContainerMetadata { name: spec.name.clone(), attempt: spec.attempt }),
        image: Some(ImageSpec { image: spec.image.clone(), ..ImageSpec::default() }),
        // `args` already includes the image's entrypoint and command.
        command: spec.args.clone(),
        working_dir: spec.cwd.to_string_lossy().into_owned(),
        envs: spec.env.iter().map(|variable| key_value(variable)).collect(),
        mounts: spec.mounts.iter().map(|spec_mount| mount(spec_mount, features)).collect::<Result<_, _>>()?,
        devices: spec.devices.iter().filter(|it| it.cdi_name().is_none()).map(device).collect(),
        cdi_devices,
        labels: container_labels,
        annotations: labels([(IMAGE, &spec.image), (STREAMS, &streams.collect::<Vec<_>>().join(" "))]),
        log_path: log_path.to_string_lossy().into_owned(),
        stdin: spec.stdin,
        stdin_once: spec.stdin_once,
        tty: spec.tty,
        linux: Some(LinuxContainerConfig {
            resources: Some(LinuxContainerResources {
                oom_score_adj: spec.oom_score_adj.into(),
                ..resources(spec.resources.clone())
            }),
            security_context: Some(security(spec, pod)),
        }),
        ..ContainerConfig::default()
    })
}

fn key_value(variable: &str) -> KeyValue {
    let (key, value) = variable.split_once('=').unwrap_or((variable, ""));
    KeyValue { key: key.to_owned(), value: value.to_owned() }
}

fn mount(spec: &Mount, features: Features) -> Result<CriMount, PortError> {
    let Mount { source, target, read_only, recursive, if_possible, propagation, image } = spec;
    let what = target.display();
    let recursive = *read_only && *recursive && (features.recursive_read_only || !if_possible);
    if recursive && !features.recursive_read_only {
        return Err(create_error(format!(
            "the container runtime does not support recursiveReadOnly, which {what} requires"
        )));
    }
    if image.is_none() && source.as_os_str().is_empty() {
        return Err(create_error(format!("the container runtime cannot create a file system for {what}")));
    }
    let text = |path: &Path| path.to_string_lossy().into_owned();
    Ok(CriMount {
        container_path: text(target),
        host_path: text(source),
        readonly: *read_only,
        recursive_read_only: recursive,
        propagation: match propagation {
            Propagation::None => MountPropagation::PropagationPrivate,
            Propagation::HostToContainer => MountPropagation::PropagationHostToContainer,
            Propagation::Bidirectional => MountPropagation::PropagationBidirectional,
        }
        .into(),
        image_sub_path: image.as_ref().map(|ImageFiles { path, .. }| text(path)).unwrap_or_default(),
        image: image.as_ref().map(|ImageFiles { id, .. }| ImageSpec { image: id.clone(), ..ImageSpec::default() }),
        ..CriMount::default()
    })
}

fn security(spec: &ContainerSpec, pod: &PodSandboxConfig) -> LinuxContainerSecurityContext {
    let pod_context = pod.linux.as_ref().and_then(|linux| linux.security_context.as_ref());
    let pod_namespaces = pod_context.and_then(|context| context.namespace_options.clone()).unwrap_or_default();
    let namespaces = match &spec.target {
        Some(target) => {
            NamespaceOption { pid: NamespaceMode::Target.into(), target_id: target.clone(), ..pod_namespaces }
        }
        None => pod_namespaces,
    };
    let (kind, file) = match &spec.seccomp {
        Seccomp::Unconfined => (ProfileType::Unconfined, String::new()),
        Seccomp::Default => (ProfileType::RuntimeDefault, String::new()),
        Seccomp::File(path) => (ProfileType::Localhost, path.to_string_lossy().into_owned()),
    };
    let paths = |all: &[&str]| {
        if spec.unmasked { Vec::new() } else { all.iter().map(|path| (*path).to_owned()).collect() }
    };
    let (run_as_user, run_as_username) = user(&spec.user);
    LinuxContainerSecurityContext {
        capabilities: Some(Capability {
            add_capabilities: spec.cap_add.clone(),
            drop_capabilities: spec.cap_drop.clone(),
            ..Capability::default()
        }),
        privileged: spec.privileged,
        namespace_options: Some(namespaces),
        run_as_user,
        run_as_group: spec.user.gid.map(number),
        run_as_username,
        readonly_rootfs: spec.read_only_root,
        supplemental_groups: spec.user.groups.iter().copied().map(i64::from).collect(),
        no_new_privs: spec.no_new_privileges,
        masked_paths: paths(&MASKED),
        readonly_paths: paths(&READ_ONLY),
        seccomp: Some(SecurityProfile { profile_type: kind.into(), localhost_ref: file }),
        apparmor: app_armor(&spec.app_armor),
        supplemental_groups_policy: match spec.user.strict {
            true => SupplementalGroupsPolicy::Strict,
            false => SupplementalGroupsPolicy::Merge,
        }
        .into(),
        ..LinuxContainerSecurityContext::default()
    }
}

fn app_armor(confinement: &AppArmor) -> Option<SecurityProfile> {
    let (kind, localhost_ref) = match confinement {
        // containerd refuses an explicit RuntimeDefault on a host without AppArmor.
        AppArmor::Default => return None,
        AppArmor::Unconfined => (ProfileType::Unconfined, String::new()),
        AppArmor::Profile(name) => (ProfileType::Localhost, name.clone()),
    };
    Some(SecurityProfile { profile_type: kind.into(), localhost_ref })
}

fn number(id: u32) -> Int64Value {
    Int64Value { value: id.into() }
}

/// Returns the UID or user name to run as. The runtime defaults to the image's user, but accepts a group only together
/// with a user.
fn user(spec: &User) -> (Option<Int64Value>, String) {
    let name = spec.name.split(':').next().unwrap_or_default();
    match (spec.uid, spec.gid) {
        (Some(uid), _) => (Some(number(uid)), String::new()),
        (None, None) => (None, String::new()),
        (None, Some(_)) if name.is_empty() => (Some(number(0)), String::new()),
        (None, Some(_)) => match name.parse() {
            Ok(uid) => (Some(number(uid)), String::new()),
            Err(_) => (None, name.to_owned()),
        },
    }
}

/// Converts a CRI container status. `pid` is the container's main process, while it runs.
pub(crate) fn state(status: ContainerStatus, pid: Option<i32>) -> ContainerState {
    let exit = exit_of(&status);
    let metadata = status.metadata.unwrap_or_default();
    let started_at = if status.started_at > 0 { status.started_at } else { status.created_at };
    let user = status.user.and_then(|user| user.linux).map(|user| {
        let number = |id: i64| u32::try_from(id).unwrap_or_default();
        Identity {
            uid: number(user.uid),
            gid: number(user.gid),
            groups: user.supplemental_groups.into_iter().map(number).collect(),
        }
    });
    ContainerState {
        id: status.id,
        name: metadata.name,
        attempt: metadata.attempt,
        image: text(&status.annotations, IMAGE).to_owned(),
        mounted: status.mounts.into_iter().filter_map(|mount| mount.image).map(|image| image.image).collect(),
        pid: pid.filter(|_| exit.is_none()),
        user,
        started_at: timestamp(started_at),
        exit,
    }
}

/// Returns a container's exit, if it has exited. CRI reports only exit codes, not signals.
pub(crate) fn exit_of(status: &ContainerStatus) -> Option<Exit> {
    (status.state() == Phase::ContainerExited).then(|| Exit {
        code: status.exit_code,
        signal: 0,
        oom_killed: status.reason == "OOMKilled",
        at: timestamp(status.finished_at),
    })
}

fn timestamp(nanoseconds: i64) -> Timestamp {
    Timestamp::from_nanosecond(i128::from(nanoseconds)).unwrap_or_default()
}

#[cfg(test)]
pub(crate) mod tests {
    use std::path::PathBuf;

    use corten_agent::ports::Resources;
    use expect_test::expect;

    use super::*;

    const ALL: Features = Features { strict_groups: true, recursive_read_only: true, cdi: true };

    /// The lists are duplicated because neither crate may depend on the other.
    #[test]
    fn masked_paths_match_the_built_in_runtime() {
        assert_eq!((MASKED, READ_ONLY), (corten_shim::MASKED_PATHS, corten_shim::READ_ONLY_PATHS));
    }

    pub(crate) fn spec() -> ContainerSpec {
        ContainerSpec {
            id: "ours".to_owned(),
            extensions: None,
            pod_uid: "u1".to_owned(),
            name: "main".to_owned(),
            attempt: 3,
            image: "sha256:1".to_owned(),
            args: vec!["/testbox".to_owned(), "serve".to_owned()],
            env: vec!["A=1=2".to_owned(), "B=".to_owned()],
            cwd: PathBuf::from("/srv"),
            image_volumes: Vec::new(),
            mounts: vec![Mount { source: "/data/v".into(), target: "/v".into(), ..Mount::default() }],
            devices: vec![ports::Device { source: "/dev/a".into(), target: "/dev/b".into(), access: "rw".to_owned() }],
            user: User { name: "app:users".to_owned(), ..User::default() },
            cap_add: vec!["NET_ADMIN".to_owned()],
            cap_drop: vec!["ALL".to_owned()],
            privileged: false,
            read_only_root: true,
            no_new_privileges: true,
            seccomp: Seccomp::File("/data/seccomp/p.json".into()),
            app_armor: AppArmor::Profile("strict".to_owned()),
            unmasked: false,
            resources: Resources { memory_limit: Some(1 << 20), cpu_shares: Some(512), ..Resources::default() },
            log_path: PathBuf::from("/logs/demo_web_u1/main/3.log"),
            tty: true,
            stdin: true,
            stdin_once: false,
            awaits_attach: false,
            stop_signal: 15,
            oom_score_adj: 500,
            target: None,
        }
    }

    #[test]
    fn cdi_devices_are_passed_by_name() {
        let mut spec = spec();
        spec.devices.push(ports::Device::cdi("example.com/widget=0"));
        let config = container(&spec, &pod(), ALL).expect("a container");
        let names: Vec<&str> = config.cdi_devices.iter().map(|device| device.name.as_str()).collect();
        assert_eq!((names, config.devices.len()), (vec!["example.com/widget=0"], 1));
        assert!(container(&spec, &pod(), Features { cdi: false, ..ALL }).is_err());
    }

    fn pod() -> PodSandboxConfig {
        PodSandboxConfig { log_directory: "/logs".to_owned(), ..PodSandboxConfig::default() }
    }

    #[test]
    fn container_config_has_all_fields() {
        let config = container(&spec(), &pod(), ALL).expect("a container");
        let linux = config.linux.clone().expect("Linux");
        let (resources, security) = (linux.resources.expect("limits"), linux.security_context.expect("security"));
        let shown = format!(
            "{:?} {:?} {} {:?}\n{} {:?} {:?}\nmemory={} shares={} quota={} oom={}\n{:?} read_only={} no_new={} {:?}\n",
            config.command,
            config.args,
            config.working_dir,
            config.envs,
            config.log_path,
            config.annotations.get(STREAMS),
            config.annotations.get(IMAGE),
            resources.memory_limit_in_bytes,
            resources.cpu_shares,
            resources.cpu_quota,
            resources.oom_score_adj,
            security.capabilities.expect("capabilities"),
            security.readonly_rootfs,
            security.no_new_privs,
            security.seccomp.expect("a profile"),
        );
        expect![[r#"
            ["/testbox", "serve"] [] /srv [KeyValue { key: "A", value: "1=2" }, KeyValue { key: "B", value: "" }]
            demo_web_u1/main/3.log Some("stdin tty") Some("sha256:1")
            memory=1048576 shares=512 quota=0 oom=500
            Capability { add_capabilities: ["NET_ADMIN"], drop_capabilities: ["ALL"], add_ambient_capabilities: [] } read_only=true no_new=true SecurityProfile { profile_type: Localhost, localhost_ref: "/data/seccomp/p.json" }
        "#]]
        .assert_eq(&shown);
        assert_eq!((security.masked_paths.len(), security.readonly_paths.len()), (MASKED.len(), READ_ONLY.len()));
    }

    #[test]
    fn group_is_always_sent_with_a_user() {
        let run_as = |name: &str, uid, gid| {
            let (number, name) = user(&User { name: name.to_owned(), uid, gid, ..User::default() });
            (number.map(|number| number.value), name)
        };
        let none = String::new;
        assert_eq!(run_as("app:users", None, None), (None, none()), "the image's own");
        assert_eq!(run_as("", Some(7), None), (Some(7), none()));
        assert_eq!(run_as("app:users", None, Some(3)), (None, "app".to_owned()));
        assert_eq!(run_as("12", None, Some(3)), (Some(12), none()));
        assert_eq!(run_as("", None, Some(3)), (Some(0), none()));
    }

    #[test]
    fn unsupported_settings_are_rejected() {
        let none = Features::default();
        assert!(container(&spec(), &pod(), none).is_ok());
        let strict = ContainerSpec { user: User { strict: true, ..User::default() }, ..spec() };
        assert!(container(&strict, &pod(), none).is_err() && container(&strict, &pod(), ALL).is_ok());
        let mount = Mount { source: "/v".into(), read_only: true, recursive: true, ..Mount::default() };
        let deep = ContainerSpec { mounts: vec![mount.clone()], ..spec() };
        assert!(container(&deep, &pod(), none).is_err() && container(&deep, &pod(), ALL).is_ok());
        let either = ContainerSpec { mounts: vec![Mount { if_possible: true, ..mount }], ..spec() };
        let is_deep =
            |features| container(&either, &pod(), features).map(|config| config.mounts[0].recursive_read_only);
        assert!(is_deep(none).is_ok_and(|deep| !deep) && is_deep(ALL).is_ok_and(|deep| deep));
        let elsewhere = ContainerSpec { log_path: "/etc/passwd".into(), ..spec() };
        assert!(container(&elsewhere, &pod(), ALL).is_err());
    }

    #[test]
    fn debug_container_joins_its_target_pid_namespace() {
        let spec = ContainerSpec { target: Some("c1".to_owned()), unmasked: true, ..spec() };
        let config = container(&spec, &pod(), ALL).expect("a container");
        let security = config.linux.and_then(|linux| linux.security_context).expect("security");
        let namespaces = security.namespace_options.expect("namespaces");
        assert_eq!((namespaces.pid(), namespaces.target_id.as_str()), (NamespaceMode::Target, "c1"));
        assert!(security.masked_paths.is_empty() && security.readonly_paths.is_empty());
    }

    #[test]
    fn statuses_are_converted() {
        let image = Some(ImageFiles { id: "sha256:2".to_owned(), path: PathBuf::new() });
        let volumes = [None, image].map(|image| Mount { source: "/v".into(), image, ..Mount::default() });
        let mounting = ContainerSpec { mounts: volumes.to_vec(), ..spec() };
        let status = |state: Phase, exit_code, reason: &str| ContainerStatus {
            state: state.into(),
            exit_code,
            reason: reason.to_owned(),
            created_at: 5,
            finished_at: 9,
            mounts: container(&mounting, &pod(), ALL).expect("a container").mounts,
            ..ContainerStatus::default()
        };
        let running = state(status(Phase::ContainerRunning, 0, ""), Some(7));
        assert_eq!((running.pid, running.exit, running.started_at), (Some(7), None, timestamp(5)));
        assert_eq!(running.mounted, ["sha256:2"]);
        let killed = state(status(Phase::ContainerExited, 137, "OOMKilled"), Some(7));
        let exit = Exit { code: 137, signal: 0, oom_killed: true, at: timestamp(9) };
        assert_eq!((killed.pid, killed.exit), (None, Some(exit)));
    }
}
