//! Preflight checks, and creation of the data and run directories.

use std::fs;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Component, Path};

use anyhow::{Context, bail};
use rustix::thread::CapabilitySet;

use crate::address::check_node_name;
use crate::settings::Settings;
use crate::{control, kubeconfig};

/// The store preallocates its log, and images need space as well.
const LEAST_FREE_BYTES: u64 = 64 << 20;
const MAX_SOCKET_PATH_BYTES: usize = 107;
const NEEDED: [(&str, CapabilitySet); 2] =
    [("CAP_SYS_ADMIN", CapabilitySet::SYS_ADMIN), ("CAP_NET_ADMIN", CapabilitySet::NET_ADMIN)];

/// Validates the settings.
pub(crate) fn check(settings: &Settings) -> anyhow::Result<()> {
    if let Err(why) = check_node_name(&settings.node_name) {
        bail!("{:?} is not a valid node name: {why}; set one with --node-name", settings.node_name);
    }
    if settings.api_port == settings.node_port {
        bail!("--api-port and --node-port are both {}: they must differ", settings.api_port);
    }
    settings.ranges.check(settings.node_ip, settings.node_cidr_mask_size)?;
    let plain = |path: &Path| !path.components().any(|part| matches!(part, Component::ParentDir | Component::CurDir));
    let root = &settings.cgroup_root;
    if !root.is_absolute() || root == Path::new("/") || !plain(root) {
        bail!("--cgroup-root {} must be a path such as /corten", root.display());
    }
    if settings.data_dir == settings.run_dir {
        bail!("--data-dir and --run-dir are both {}: they must differ", settings.data_dir.display());
    }
    if control::socket(&settings.run_dir).as_os_str().len() > MAX_SOCKET_PATH_BYTES {
        bail!("--run-dir {} is too long for the sockets in it: choose a shorter path", settings.run_dir.display());
    }
    if let Some(runtime) = settings.foreign_runtime.as_ref().filter(|own| !own.socket.exists()) {
        bail!("socket {} does not exist: start the container runtime first", runtime.socket.display());
    }
    if let (Some(socket), Some(runtime)) = (&settings.cri_socket, &settings.foreign_runtime)
        && [&runtime.socket, &runtime.image_socket].contains(&socket)
    {
        bail!("--cri-socket {} is the container runtime's socket: choose another path", socket.display());
    }
    crate::registries::check(settings)?;
    kubeconfig::check(&settings.kubeconfig)
}

/// Fails if this process lacks the capabilities to create containers.
pub(crate) fn privileges() -> anyhow::Result<()> {
    let own = rustix::thread::capabilities(None).context("cannot read this process's capabilities")?;
    let missing: Vec<&str> =
        NEEDED.iter().filter(|(_, needed)| !own.effective.contains(*needed)).map(|(name, _)| *name).collect();
    if !missing.is_empty() {
        bail!("corten needs to run as root to create containers; this process lacks {}", missing.join(" and "));
    }
    Ok(())
}

/// Fails if the machine's capacity is too small for the node settings.
pub(crate) fn room(settings: &Settings) -> anyhow::Result<()> {
    let machine = corten_agent::Machine::look(&settings.agent_dir());
    settings.node.check_room(&machine).map_err(anyhow::Error::msg)
}

/// Creates `dir` and the subdirectories that hold Secrets with mode 0700. If `dir` exists it keeps its mode, since it
/// may be shared with other programs.
fn make_private(folder: &Path, own: &[std::path::PathBuf]) -> std::io::Result<()> {
    let private = |path: &Path| fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    private(folder)?;
    for path in own {
        private(path)?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o700))?;
    }
    Ok(())
}

/// Creates a directory and its private subdirectories, and checks that it is writable.
fn make(option: &str, folder: &Path, settings: &Settings) -> anyhow::Result<()> {
    let attempt = || -> std::io::Result<()> {
        make_private(folder, &settings.own_folders(folder))?;
        let probe = folder.join(".writable");
        fs::write(&probe, "x")?;
        fs::remove_file(&probe)
    };
    attempt().with_context(|| format!("{option} {} is not writable", folder.display()))
}

/// Creates the run directory. Called last, so that a failed check leaves none behind.
pub(crate) fn run_folder(settings: &Settings) -> anyhow::Result<()> {
    make("--run-dir", &settings.run_dir, settings)
}

/// Checks the CRI socket path and the free disk space, then creates the data directory. A failed check creates nothing.
pub(crate) fn data_folder(settings: &Settings) -> anyhow::Result<()> {
    let dir = &settings.data_dir;
    if let Some(socket) = &settings.cri_socket {
        let option = || format!("--cri-socket {} cannot be used", socket.display());
        let is_made = |folder: &Path| folder == settings.run_dir || folder == settings.data_dir;
        if !socket.parent().is_some_and(|parent| parent.is_dir() || is_made(parent)) {
            return Err(anyhow::anyhow!("its directory does not exist")).with_context(option);
        }
        control::clear(socket).with_context(option)?;
    }
    free_space(settings)?;
    make("--data-dir", dir, settings)
}

/// Fails if the disk of the data directory is nearly full.
pub(crate) fn free_space(settings: &Settings) -> anyhow::Result<()> {
    let dir = &settings.data_dir;
    let above = dir.ancestors().find(|path| path.exists()).unwrap_or(dir);
    let disk = rustix::fs::statvfs(above).with_context(|| format!("cannot stat the file system of {}", dir.display()))?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    if free < LEAST_FREE_BYTES {
        bail!(
            "the disk of --data-dir {} has {} MiB free, and at least {} MiB are needed: free some, or choose another folder",
            dir.display(),
            free >> 20,
            LEAST_FREE_BYTES >> 20
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_holds_secrets_is_for_root_alone() {
        let folder = tempfile::tempdir().expect("a folder");
        let (data, run) = (folder.path().join("data"), folder.path().join("run"));
        fs::create_dir_all(data.join("store")).expect("made by an earlier version");
        fs::set_permissions(&data, fs::Permissions::from_mode(0o755)).expect("set");
        let settings = Settings::assumed(&data, &run);
        data_folder(&settings).and_then(|()| run_folder(&settings)).expect("made");
        let mode = |path: &Path| fs::metadata(path).expect("there").permissions().mode() & 0o777;
        assert_eq!([mode(&data), mode(&run)], [0o755, 0o700], "an existing directory keeps its mode");
        for name in ["store", "images", "agent", "runtime"] {
            assert_eq!(mode(&data.join(name)), 0o700, "{name}");
        }
        assert_eq!(mode(&run.join("runtime")), 0o700);
    }

    #[test]
    fn files_of_others_are_no_place_for_a_socket() {
        let folder = tempfile::tempdir().expect("a folder");
        let with = |socket: &str| {
            let mut settings = Settings::assumed(&folder.path().join("data"), &folder.path().join("run"));
            settings.cri_socket = Some(folder.path().join(socket));
            data_folder(&settings)
        };
        let refused = |socket: &str| {
            let why = with(socket).expect_err(socket).to_string();
            assert!(why.contains("--cri-socket"), "{why}");
        };
        refused("missing/cri.sock");
        assert!(!folder.path().join("data").exists(), "a failed check creates no directory");
        with("run/cri.sock").expect("the path is free");
        refused("data/store");
        assert!(folder.path().join("data/store").is_dir());
    }
}
