//! Preflight checks, and creation of the data and run directories.

use std::fs;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Component, Path};

use anyhow::{Context, bail};
use corten_cli::control;
use corten_config::identity::check_node_name;
use corten_config::{Configuration, Settings, files};
use corten_roles::options::registries;
use rustix::thread::CapabilitySet;

use crate::{docker_link, kubeconfig};

/// The store preallocates its log, and images need space as well.
const MIN_FREE_BYTES: u64 = 64 << 20;
const MAX_SOCKET_PATH_BYTES: usize = 107;
const REQUIRED_CAPABILITIES: [(&str, CapabilitySet); 2] =
    [("CAP_SYS_ADMIN", CapabilitySet::SYS_ADMIN), ("CAP_NET_ADMIN", CapabilitySet::NET_ADMIN)];

/// Validates the settings.
pub(crate) fn check(config: &Configuration) -> anyhow::Result<()> {
    let Configuration { settings, options, .. } = config;
    if let Err(why) = check_node_name(&settings.node.name) {
        bail!("{:?} is not a valid node name: {why}; set one with --node-name", settings.node.name);
    }
    if settings.node.server.is_none() && settings.node.api_port == settings.node.port {
        bail!("--api-port and --node-port are both {}: they must differ", settings.node.api_port);
    }
    if settings.node.server.is_none() {
        let etcd = options.etcd_listen.map(|address| ("--etcd-listen", address.port()));
        let taken = [settings.node.api_port, settings.node.port];
        if let Some((option, port)) = etcd.filter(|(_, port)| taken.contains(port) || *port == options.peer_port) {
            bail!("{option} has the port {port}, which corten uses already: choose another");
        }
        corten_roles::options::datastore_tls(options)?;
    }
    let is_adding_ipv6 = settings.network.ranges.ipv6.is_none() && options.cluster_cidr.len() > 1;
    if settings.node.ip.is_ipv6() {
        if is_adding_ipv6 {
            bail!(
                "the IPv6 node IP {} cannot be used before the cluster has accepted the IPv6 ranges: start once with an \
                 IPv4 --node-ip",
                settings.node.ip
            );
        }
        settings.network.ranges.require_ipv6(&format!("the IPv6 node IP {}", settings.node.ip))?;
    }
    if let Some(second) = options.node_ip.get(1).filter(|_| !is_adding_ipv6) {
        settings.network.ranges.require_ipv6(&format!("the second address of --node-ip, {second},"))?;
    }
    settings.network.ranges.check(&settings.node.ips(), options.node_cidr_mask_sizes())?;
    if let Some(address) = settings.node.external_ip.filter(|address| settings.network.ranges.contains(*address)) {
        bail!("--node-external-ip {address} is inside the pod or service CIDR: give the machine's public address");
    }
    if let Some(site) = options.node_site.as_ref().filter(|site| !site.is_empty() && !settings.node.is_worker()) {
        bail!(
            "--node-site {site} applies to workers, because servers must reach each other's node IP: omit it, or add `--forget node-site`"
        );
    }
    let plain = |path: &Path| !path.components().any(|part| matches!(part, Component::ParentDir | Component::CurDir));
    let root = &settings.paths.cgroup_root;
    if !root.is_absolute() || root == Path::new("/") || !plain(root) {
        bail!("--cgroup-root {} must be a path such as /corten", root.display());
    }
    if settings.paths.data_dir == settings.paths.run_dir {
        bail!("--data-dir and --run-dir are both {}: they must differ", settings.paths.data_dir.display());
    }
    if control::socket(&settings.paths.run_dir).as_os_str().len() > MAX_SOCKET_PATH_BYTES {
        bail!(
            "--run-dir {} is too long for the sockets in it: choose a shorter path",
            settings.paths.run_dir.display()
        );
    }
    if let Some(runtime) = settings.paths.external_runtime.as_ref().filter(|runtime| !runtime.socket.exists()) {
        bail!("socket {} does not exist: start the container runtime first", runtime.socket.display());
    }
    if let (Some(socket), Some(runtime)) = (&settings.paths.cri_socket, &settings.paths.external_runtime)
        && [&runtime.socket, &runtime.image_socket].contains(&socket)
    {
        bail!("--cri-socket {} is the container runtime's socket: choose another path", socket.display());
    }
    check_docker_socket(config)?;
    registries::check(config)?;
    settings.network.ranges.check_pool(&options.load_balancer_pool, &settings.node.ips())?;
    settings.admin_kubeconfig().map_or(Ok(()), kubeconfig::check)
}

/// Fails if this process lacks the capabilities to create containers.
pub(crate) fn check_privileges() -> anyhow::Result<()> {
    let capabilities = rustix::thread::capabilities(None).context("cannot read this process's capabilities")?;
    let missing: Vec<&str> = REQUIRED_CAPABILITIES
        .iter()
        .filter(|(_, needed)| !capabilities.effective.contains(*needed))
        .map(|(name, _)| *name)
        .collect();
    if !missing.is_empty() {
        bail!("corten needs to run as root to create containers; this process lacks {}", missing.join(" and "));
    }
    Ok(())
}

/// Fails if the machine's capacity is too small for the node settings.
pub(crate) fn check_capacity(config: &Configuration) -> anyhow::Result<()> {
    let machine = corten_agent::Machine::detect(&config.paths().agent_dir());
    corten_agent::reservations::check_capacity(&config.options.node_settings()?, &machine).map_err(anyhow::Error::msg)
}

/// Creates `dir` and the subdirectories that hold Secrets with mode 0700. If `dir` exists it keeps its mode, since it
/// may be shared with other programs.
fn create_private(dir: &Path, subdirs: &[std::path::PathBuf]) -> std::io::Result<()> {
    let private = |path: &Path| fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    private(dir)?;
    for path in subdirs {
        private(path)?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o700))?;
    }
    Ok(())
}

/// Creates a directory and its private subdirectories, and checks that it is writable.
fn create_dir(option: &str, dir: &Path, settings: &Settings) -> anyhow::Result<()> {
    let attempt = || -> std::io::Result<()> {
        create_private(dir, &settings.private_dirs(dir))?;
        let probe = dir.join(".writable");
        fs::write(&probe, "")?;
        fs::remove_file(&probe)
    };
    let result = attempt()
        .or_else(|error| if settings.was_saved() && files::is_disk_full(&error) { Ok(()) } else { Err(error) });
    result.with_context(|| format!("{option} {} is not writable", dir.display()))
}

/// Creates the run directory. Called last, so that a failed check leaves none behind.
pub(crate) fn create_run_dir(settings: &Settings) -> anyhow::Result<()> {
    create_dir("--run-dir", &settings.paths.run_dir, settings)
}

/// Checks the socket paths and the free disk space, then creates the data directory. A failed check creates nothing.
pub(crate) fn create_data_dir(settings: &Settings) -> anyhow::Result<()> {
    let dir = &settings.paths.data_dir;
    docker_link::make_way(&settings.paths);
    for (option, socket) in settings.paths.custom_sockets() {
        let option = || format!("{option} {} cannot be used", socket.display());
        let will_be_created = |dir: &Path| dir == settings.paths.run_dir || dir == settings.paths.data_dir;
        if !socket.parent().is_some_and(|parent| parent.is_dir() || will_be_created(parent)) {
            return Err(anyhow::anyhow!("its directory does not exist")).with_context(option);
        }
        corten_roles::sockets::remove_stale_socket(socket).with_context(option)?;
    }
    // An existing cluster must start, or the pod that filled the disk could not be deleted.
    if !settings.was_saved() {
        check_free_space(settings)?;
    }
    create_dir("--data-dir", dir, settings)
}

/// Fails if the disk of the data directory is nearly full.
pub(crate) fn check_free_space(settings: &Settings) -> anyhow::Result<()> {
    let dir = &settings.paths.data_dir;
    let ancestor = dir.ancestors().find(|path| path.exists()).unwrap_or(dir);
    let disk =
        rustix::fs::statvfs(ancestor).with_context(|| format!("cannot stat the file system of {}", dir.display()))?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    if free < MIN_FREE_BYTES {
        bail!(
            "the disk of --data-dir {} has {} MiB free, and at least {} MiB are needed: free some, or choose another directory",
            dir.display(),
            free >> 20,
            MIN_FREE_BYTES >> 20
        );
    }
    Ok(())
}

fn check_docker_socket(Configuration { settings, options, .. }: &Configuration) -> anyhow::Result<()> {
    match (&options.docker_socket, &options.docker_group) {
        (None, None) => Ok(()),
        (None, Some(_)) => bail!("--docker-group needs --docker-socket, because only root may enter the run directory"),
        (Some(_), _) if settings.paths.external_runtime.is_some() => {
            bail!("--docker-socket needs the built-in runtime: omit it, or --container-runtime-endpoint")
        }
        (Some(socket), _)
            if *socket == settings.paths.docker_socket() || Some(socket) == settings.paths.cri_socket.as_ref() =>
        {
            bail!("--docker-socket {} is another socket of corten: choose another path", socket.display())
        }
        (Some(_), None) => Ok(()),
        (Some(_), Some(group)) => corten_roles::sockets::group_id(group).map(drop).context("invalid --docker-group"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_with_secrets_are_root_only() {
        let dir = tempfile::tempdir().expect("a directory");
        let (data, run) = (dir.path().join("data"), dir.path().join("run"));
        fs::create_dir_all(data.join("store")).expect("made by an earlier version");
        fs::set_permissions(&data, fs::Permissions::from_mode(0o755)).expect("set");
        let settings = Settings::with_dirs(&data, &run);
        create_data_dir(&settings).and_then(|()| create_run_dir(&settings)).expect("created");
        let mode = |path: &Path| fs::metadata(path).expect("there").permissions().mode() & 0o777;
        assert_eq!([mode(&data), mode(&run)], [0o755, 0o700], "an existing directory keeps its mode");
        for name in ["store", "images", "agent", "runtime"] {
            assert_eq!(mode(&data.join(name)), 0o700, "{name}");
        }
        assert_eq!(mode(&run.join("runtime")), 0o700);
    }

    #[test]
    fn cri_socket_never_replaces_other_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let with = |socket: &str| {
            let mut settings = Settings::with_dirs(&dir.path().join("data"), &dir.path().join("run"));
            settings.paths.cri_socket = Some(dir.path().join(socket));
            create_data_dir(&settings)
        };
        let refused = |socket: &str| {
            let why = with(socket).expect_err(socket).to_string();
            assert!(why.contains("--cri-socket"), "{why}");
        };
        refused("missing/cri.sock");
        assert!(!dir.path().join("data").exists(), "a failed check creates no directory");
        with("run/cri.sock").expect("the path is free");
        refused("data/store");
        assert!(dir.path().join("data/store").is_dir());
    }
}
