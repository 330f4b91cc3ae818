//! Translates `config.json` into the shim's input, which shares its container description with pods.

use std::path::{Path, PathBuf};

use corten_shim::bundle::{Kind, MountAttrs, Namespace, Process, Root, State};
use corten_shim::{CapabilitySets, Container, Device, Limit, SeccompProfile, User};

use super::config::{self, Config};
use super::mounts::{file_system, propagation};
use crate::capabilities;

/// Returns the resource number of an rlimit name such as `nofile` or `RLIMIT_NOFILE`.
#[must_use]
pub fn rlimit(name: &str) -> Option<u32> {
    let name = format!("RLIMIT_{}", name.to_uppercase().trim_start_matches("RLIMIT_"));
    corten_shim::LIMIT_NAMES.iter().zip(0..).find(|(known, _)| **known == name).map(|(_, number)| number)
}

/// Default umask.
const UMASK: u32 = 0o022;

/// Returns the specification of a bundle's init process. The caller fills in the cgroups.
pub(super) fn init_process(config: Config, id: &str, bundle: &Path) -> Result<Process, String> {
    let root = root(&config, bundle)?;
    check_namespaces(&config)?;
    let Config { oci_version, process, hostname, domainname, hooks, annotations, linux, root: given, .. } = config;
    let first = process.ok_or("config.json has no process")?;
    let mut container = Container {
        id: id.to_owned(),
        read_only_root: given.is_some_and(|root| root.readonly),
        devices: linux.devices.iter().map(device).collect::<Result<_, _>>()?,
        seccomp: linux.seccomp.is_some(),
        seccomp_profile: linux
            .seccomp
            .map(|profile| SeccompProfile { path: "linux.seccomp".into(), text: profile.to_string() }),
        ..Container::default()
    };
    let window = apply_process(first, &mut container)?;
    let offsets =
        linux.time_offsets.iter().map(|(clock, offset)| format!("{clock} {} {}\n", offset.secs, offset.nanosecs));
    Ok(Process {
        clocks: offsets.collect(),
        ids: linux.uid_mappings,
        hostname: hostname.filter(|name| !name.is_empty()),
        domain_name: domainname.filter(|name| !name.is_empty()),
        sysctls: linux.sysctl.into_iter().map(|(name, value)| (sysctl_path(&name), value)).collect(),
        state: State { oci_version, id: id.to_owned(), bundle: bundle.to_owned(), annotations, ..State::default() },
        namespaces: linux.namespaces,
        root: Some(root),
        hooks: hooks.unwrap_or_default(),
        window,
        container,
        ..Process::default()
    })
}

/// Copies a process specification into `container`, and returns the terminal size.
pub(super) fn apply_process(process: config::Process, container: &mut Container) -> Result<Option<(u16, u16)>, String> {
    let config::Process { user, capabilities, rlimits, console_size, apparmor_profile, .. } = process;
    if process.args.is_empty() {
        return Err("process.args is empty".to_owned());
    }
    let sets = capabilities.unwrap_or_default();
    container.capabilities = capability_numbers(&sets.bounding);
    container.capability_sets = Some(CapabilitySets {
        effective: capability_numbers(&sets.effective),
        permitted: capability_numbers(&sets.permitted),
        inheritable: capability_numbers(&sets.inheritable),
        ambient: capability_numbers(&sets.ambient),
    });
    container.limits = rlimits.iter().map(limit).collect::<Result<_, _>>()?;
    container.user = User {
        uid: Some(user.uid),
        gid: Some(user.gid),
        groups: user.additional_gids,
        // Ignore the groups in the image.
        strict: true,
        ..User::default()
    };
    container.umask = Some(user.umask.unwrap_or(UMASK));
    container.args = process.args;
    container.env = process.env;
    container.bare_env = true;
    container.cwd = process.cwd;
    container.tty = process.terminal;
    container.no_new_privileges = process.no_new_privileges;
    container.app_armor = Some(apparmor_profile).filter(|name| !name.is_empty());
    if let Some(adjustment) = process.oom_score_adj {
        container.oom_score_adj = adjustment;
    }
    Ok(console_size.map(|size| (size.width, size.height)).filter(|size| *size != (0, 0)))
}

/// Converts capability names to numbers. Unknown names, which may exist on other kernels, are logged and ignored.
fn capability_numbers(names: &[String]) -> Vec<u32> {
    let (known, unknown): (Vec<_>, Vec<_>) = names.iter().partition(|name| capabilities::number(name).is_some());
    if !unknown.is_empty() {
        tracing::warn!(?unknown, "ignoring unknown capabilities");
    }
    known.into_iter().filter_map(|name| capabilities::number(name)).collect()
}

fn limit(rlimit: &config::Rlimit) -> Result<Limit, String> {
    let found = corten_shim::LIMIT_NAMES.iter().zip(0..).find(|(name, _)| **name == rlimit.kind);
    let (_, resource) = found.ok_or_else(|| format!("unknown rlimit {:?}", rlimit.kind))?;
    Ok(Limit { resource, soft: rlimit.soft, hard: rlimit.hard })
}

fn device(spec: &config::Device) -> Result<Device, String> {
    let is_block = match spec.kind.as_str() {
        "b" => true,
        "c" | "u" => false,
        other => return Err(format!("the device {} of type {other:?} is not supported", spec.path.display())),
    };
    let mode = spec.file_mode.unwrap_or(0o666) & 0o7777;
    Ok(Device {
        target: spec.path.clone(),
        is_block,
        number: (spec.major, spec.minor),
        mode,
        owner: (spec.uid, spec.gid),
    })
}

fn root(config: &Config, bundle: &Path) -> Result<Root, String> {
    let given = config.root.as_ref().ok_or("config.json has no root")?;
    let word = config.linux.rootfs_propagation.as_str();
    let requested = match propagation(word) {
        None if word.is_empty() => {
            MountAttrs { propagation: libc::MS_PRIVATE, recursive: true, ..MountAttrs::default() }
        }
        None => return Err(format!("linux.rootfsPropagation cannot be {word:?}")),
        Some(parsed) => parsed,
    };
    // `pivot_root` fails on a shared mount, so these types are applied after entering the root.
    let is_late = [libc::MS_SHARED, libc::MS_UNBINDABLE].contains(&requested.propagation);
    let private = MountAttrs { propagation: libc::MS_PRIVATE, recursive: true, ..MountAttrs::default() };
    let map = &config.linux.uid_mappings;
    let has_other = |entry: &config::Mount| {
        [&entry.uid_mappings, &entry.gid_mappings].iter().any(|entry| !entry.is_empty() && *entry != map)
    };
    if config.mounts.iter().any(has_other) {
        return Err("uidMappings of a mount other than those of the container are not supported".to_owned());
    }
    let mounts = config.mounts.iter().map(|mount| file_system(mount, bundle)).collect::<Result<Vec<_>, _>>()?;
    Ok(Root {
        path: bundle.join(&given.path),
        ties: if is_late { [private, requested] } else { [requested, MountAttrs::default()] },
        // Do not create device nodes in a bind-mounted host /dev.
        own_devices: !mounts.iter().any(|mount| mount.kind.is_none() && mount.target == Path::new("/dev")),
        mounts,
        hidden: config.linux.masked_paths.clone(),
        protected: config.linux.readonly_paths.clone(),
        covers: false,
    })
}

/// Rejects configurations that would modify the host through a shared namespace.
fn check_namespaces(config: &Config) -> Result<(), String> {
    let linux = &config.linux;
    let find = |kind: Kind| linux.namespaces.iter().find(|namespace| namespace.kind == kind);
    let twice =
        |namespace: &&Namespace| linux.namespaces.iter().filter(|other| other.kind == namespace.kind).count() > 1;
    if let Some(duplicate) = linux.namespaces.iter().find(twice) {
        return Err(format!("linux.namespaces has more than one {:?}", duplicate.kind.file()));
    }
    match find(Kind::Mount) {
        Some(Namespace { path: None, .. }) => {}
        Some(_) => return Err("joining an existing mount namespace is not supported".to_owned()),
        None => return Err("linux.namespaces must include a mount namespace".to_owned()),
    }
    let mut names = [&config.hostname, &config.domainname].into_iter().flatten();
    if names.any(|name| !name.is_empty()) && find(Kind::Uts).is_none() {
        return Err("hostname and domainname need a UTS namespace".to_owned());
    }
    let maps = !linux.uid_mappings.is_empty() || !linux.gid_mappings.is_empty();
    match find(Kind::User) {
        None if maps => return Err("linux.uidMappings need a user namespace".to_owned()),
        Some(Namespace { path: None, .. }) if !maps => return Err("a new user namespace needs uidMappings".to_owned()),
        _ => {}
    }
    if linux.uid_mappings != linux.gid_mappings {
        return Err("linux.gidMappings other than uidMappings are not supported".to_owned());
    }
    if !linux.time_offsets.is_empty() && !matches!(find(Kind::Time), Some(Namespace { path: None, .. })) {
        return Err("linux.timeOffsets need a new time namespace".to_owned());
    }
    for name in linux.sysctl.keys() {
        let path = sysctl_path(name);
        let is_namespaced = sysctl_namespace(&path).is_some_and(|kind| find(kind).is_some());
        if !is_namespaced || Path::new(&path).components().any(|part| part.as_os_str() == "..") {
            return Err(format!("the sysctl {name:?} is not in one of the container's namespaces"));
        }
    }
    Ok(())
}

/// Converts a sysctl name to a path. `net.ipv4.ip_forward` and `net/ipv4/ip_forward` are equivalent.
fn sysctl_path(name: &str) -> String {
    if name.contains('/') { name.to_owned() } else { name.replace('.', "/") }
}

/// Returns the namespace that a sysctl belongs to.
fn sysctl_namespace(path: &str) -> Option<Kind> {
    const IPC: [&str; 8] = ["msgmax", "msgmnb", "msgmni", "sem", "shmall", "shmmax", "shmmni", "shm_rmid_forced"];
    match path.split_once('/')? {
        ("net", _) => Some(Kind::Network),
        ("kernel", "domainname") => Some(Kind::Uts),
        ("kernel", name) if IPC.contains(&name) => Some(Kind::Ipc),
        ("fs", name) if name.starts_with("mqueue/") => Some(Kind::Ipc),
        ("user", _) => Some(Kind::User),
        _ => None,
    }
}

/// Returns the specification of an exec process that joins the namespaces of the init process `pid`.
pub(super) fn exec_process(init: &Process, pid: i32, container: Container) -> Process {
    let ns_path = |kind: Kind| Some(PathBuf::from(format!("/proc/{pid}/ns/{}", kind.file())));
    let namespaces =
        init.namespaces.iter().map(|namespace| Namespace { kind: namespace.kind, path: ns_path(namespace.kind) });
    Process { namespaces: namespaces.collect(), state: init.state.clone(), container, ..Process::default() }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Translates a base configuration with `top` merged into its top level and `linux` into its `linux` section.
    fn translate(top: Value, linux: Value) -> Result<Process, String> {
        let mut config = json!({
            "ociVersion": "1.0.2", "root": {"path": "rootfs", "readonly": true},
            "process": {"args": ["true"], "cwd": "/", "user": {"uid": 5, "gid": 6, "additionalGids": [7]}},
        });
        let mut base_linux =
            json!({"namespaces": [{"type": "mount"}, {"type": "pid"}, {"type": "network", "path": "/n"}]});
        for (to, from) in [(&mut base_linux, linux), (&mut config, top)] {
            let Value::Object(from) = from else { panic!("no object") };
            to.as_object_mut().expect("an object").extend(from);
        }
        config["linux"] = base_linux;
        init_process(Config::parse(config.to_string().as_bytes())?, "a", Path::new("/bundle"))
    }

    #[test]
    fn a_bundle_is_translated_for_the_shim() {
        let process = json!({
            "args": ["sh"], "env": ["A=b"], "cwd": "/srv", "terminal": true, "consoleSize": {"height": 24, "width": 80},
            "user": {"uid": 5, "gid": 6, "additionalGids": [7]}, "noNewPrivileges": true, "oomScoreAdj": 100,
            "capabilities": {"bounding": ["CAP_KILL", "CAP_CHOWN"], "permitted": ["CAP_KILL"], "ambient": ["CAP_KILL"]},
            "rlimits": [{"type": "RLIMIT_NOFILE", "soft": 10, "hard": 20}],
        });
        let linux = json!({
            "devices": [{"path": "/dev/fuse", "type": "c", "major": 10, "minor": 229, "fileMode": 438}],
            "sysctl": {"net.ipv4.ip_forward": "1"}, "maskedPaths": ["/proc/kcore"],
        });
        let translated = translate(json!({"process": process, "annotations": {"x": "y"}}), linux).expect("a container");
        let Process { container, root, state, .. } = &translated;
        assert_eq!((container.capabilities.as_slice(), container.cwd.as_path()), (&[5, 0][..], Path::new("/srv")));
        let sets = container.capability_sets.as_ref().expect("sets");
        assert_eq!((&sets.permitted[..], &sets.effective[..], &sets.ambient[..]), (&[5][..], &[][..], &[5][..]));
        assert_eq!(container.limits, [Limit { resource: 7, soft: 10, hard: 20 }]);
        assert_eq!((container.umask, container.oom_score_adj, translated.window), (Some(0o022), 100, Some((80, 24))));
        assert!(container.read_only_root && container.tty && container.no_new_privileges && !container.seccomp);
        assert_eq!((container.devices[0].number, container.devices[0].mode), ((10, 229), 0o666));
        assert_eq!(translated.sysctls, [("net/ipv4/ip_forward".to_owned(), "1".to_owned())]);
        let root = root.as_ref().expect("a root");
        assert_eq!((root.path.as_path(), root.own_devices), (Path::new("/bundle/rootfs"), true));
        assert_eq!((state.id.as_str(), state.annotations["x"].as_str()), ("a", "y"));
    }

    #[test]
    fn exec_joins_the_namespaces_of_the_init_process() {
        let first = translate(json!({}), json!({})).expect("a container");
        let command = exec_process(&first, 7, Container::default());
        let paths: Vec<_> =
            command.namespaces.iter().filter_map(|namespace| namespace.path.as_ref()?.to_str()).collect();
        assert_eq!(paths, ["/proc/7/ns/mnt", "/proc/7/ns/pid", "/proc/7/ns/net"]);
        assert!(command.root.is_none());
    }

    #[test]
    fn shared_propagation_is_applied_after_entering_the_root() {
        let ties = |word: &str| {
            let translated = translate(json!({}), json!({ "rootfsPropagation": word })).expect("a container");
            translated.root.expect("a root").ties.map(|attrs| (attrs.propagation, attrs.recursive))
        };
        assert_eq!(ties(""), [(libc::MS_PRIVATE, true), (0, false)]);
        assert_eq!(ties("slave"), [(libc::MS_SLAVE, false), (0, false)]);
        assert_eq!(ties("rshared"), [(libc::MS_PRIVATE, true), (libc::MS_SHARED, true)]);
    }

    #[test]
    fn unsafe_or_invalid_configurations_are_rejected() {
        let map = json!([{"containerID": 0, "hostID": 1000, "size": 10}]);
        for (top, linux, expected) in [
            (json!({"hostname": "a"}), json!({}), "hostname and domainname need"),
            (json!({}), json!({"sysctl": {"kernel.panic": "1"}}), "the sysctl \"kernel.panic\" is not in"),
            (json!({}), json!({"sysctl": {"kernel.shmmax": "1"}}), "the sysctl \"kernel.shmmax\" is not in"),
            (json!({}), json!({"sysctl": {"net/../kernel/panic": "1"}}), "the sysctl"),
            (json!({}), json!({"namespaces": []}), "linux.namespaces must include a mount namespace"),
            (json!({}), json!({"namespaces": [{"type": "mount"}, {"type": "mount"}]}), "linux.namespaces has more"),
            (json!({}), json!({"uidMappings": map}), "linux.uidMappings need a user namespace"),
            (json!({"mounts": [{"type": "bind", "uidMappings": map}]}), json!({}), "uidMappings of a mount"),
            (json!({}), json!({"rootfsPropagation": "x"}), "linux.rootfsPropagation cannot be \"x\""),
            (json!({"process": {"args": []}}), json!({}), "process.args is empty"),
            (
                json!({"process": {"args": ["a"], "rlimits": [{"type": "X", "soft": 1, "hard": 1}]}}),
                json!({}),
                "unknown rlimit \"X\"",
            ),
        ] {
            let why = translate(top, linux).expect_err("refused");
            assert!(why.starts_with(expected), "{why}");
        }
    }
}
