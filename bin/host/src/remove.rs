//! Cluster teardown: removes its containers and, for a reset, all of its files.

use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context, bail};
use corten_config::Settings;
use corten_config::cluster::CACHE_FILE;
use corten_config::files::remove;
use corten_config::paths::KEY_FILE;
use corten_roles::options::Engines;

use crate::instance::{ClusterProcess, Lock};
use crate::orphans::Orphans;
use crate::{cluster_files, docker_link, instance, known_servers, kubeconfig, mounts, network_namespace};

/// Entries that corten creates in the data and run directories. Nothing else is ever removed.
const DATA_DIR_ENTRIES: [&str; 28] = [
    CACHE_FILE,
    "cluster-config.tmp",
    "journal",
    "store",
    KEY_FILE,
    "encryption.tmp",
    "encryption.damaged",
    "encryption.replaced",
    cluster_files::OPTIONS,
    "cluster-options.tmp",
    known_servers::FILE,
    "servers.tmp",
    crate::address::PIN_FILE,
    "node-address.tmp",
    corten_network::LAST_ADDRESS_FILE,
    corten_network::WIREGUARD_KEY_FILE,
    "wireguard-keys.tmp",
    "pki",
    "images",
    "agent",
    "runtime",
    "corten-docker",
    "corten-ingress",
    corten_maintenance::RELEASE_FILES,
    "corten.json",
    "corten.tmp",
    "corten.lock",
    ".writable",
];
const RUN_DIR_ENTRIES: [&str; 11] = [
    "config",
    "runtime",
    "agent",
    "docker-volumes",
    "api.sock",
    "cni.sock",
    "corten.log",
    "corten.log.1",
    "corten.pid",
    "corten.tmp",
    ".writable",
];

/// An existing cluster, running or not.
pub(crate) struct ExistingCluster {
    pub(crate) settings: Settings,
    pub(crate) running: Option<ClusterProcess>,
    pub(crate) orphans: Orphans,
    /// The network namespace with its links and rules; `None` if this process cannot reach it.
    pub(crate) namespace: Option<File>,
}

/// A stopped cluster, locked against a new start.
pub(crate) struct StoppedCluster {
    settings: Settings,
    namespace: Option<File>,
    _lock: Lock,
}

/// Finds the cluster; `None` if the data directory never had one. Without saved settings ownership is unknown, so
/// neither directories with matching names nor a cgroup that another cluster may use are touched.
pub(crate) fn find(data_dir: &Path, run_dir: &Path) -> anyhow::Result<Option<ExistingCluster>> {
    let Some(settings) = Settings::load(data_dir)? else {
        if let Some(running) = instance::find(run_dir)? {
            bail!(
                "process {} runs a cluster in --run-dir {}, but there is none in --data-dir {}: pass its --data-dir",
                running.pid,
                run_dir.display(),
                data_dir.display()
            );
        }
        return Ok(None);
    };
    if settings.paths.run_dir != run_dir {
        bail!(
            "the cluster of {} was started with --run-dir {}: pass that directory",
            data_dir.display(),
            settings.paths.run_dir.display()
        );
    }
    let mut running = instance::find(run_dir)?;
    let mut namespace = None;
    if let Some(process) = running.take() {
        namespace = process.network_namespace()?;
        // A process that exits during this check counts as not running.
        running = namespace.is_some().then_some(process);
    }
    let namespace = match &running {
        Some(_) => namespace,
        // Without a running process, only the current namespace is reachable, and only usable if it is the cluster's.
        None if settings.node.network_namespace == network_namespace::current_id()? => {
            Some(File::open("/proc/self/ns/net").context("cannot open this process's network namespace")?)
        }
        None => None,
    };
    if let Some(running) = running.as_ref().filter(|running| !running.uses_data_dir(data_dir)) {
        bail!(
            "process {} runs in --run-dir {} with another data directory than {}: pass its --data-dir",
            running.pid,
            run_dir.display(),
            data_dir.display()
        );
    }
    let orphans = if running.is_some() { Orphans::default() } else { Orphans::count(&settings).unwrap_or_default() };
    Ok(Some(ExistingCluster { settings, running, orphans, namespace }))
}

impl ExistingCluster {
    /// A notice about orphaned pods, if there are any.
    pub(crate) fn orphan_notice(&self) -> Option<String> {
        (!self.orphans.is_empty())
            .then(|| format!("The cluster's process was gone already; {}: ending them.", self.orphans))
    }

    /// Stops the cluster process, if there is one.
    pub(crate) fn stop(self) -> anyhow::Result<StoppedCluster> {
        if let Some(running) = &self.running {
            running.stop()?;
        }
        let lock = Lock::acquire(&self.settings)?;
        Ok(StoppedCluster { settings: self.settings, namespace: self.namespace, _lock: lock })
    }
}

/// Removes the sockets and pods that the new settings would orphan.
pub(crate) fn clean_up_after_change(before: &Settings, now: &Settings) -> anyhow::Result<()> {
    for (_, socket) in before.paths.custom_sockets().filter(|old| now.paths.custom_sockets().all(|new| new != *old)) {
        // The path may have been reused by another program.
        let _ = corten_roles::sockets::remove_stale_socket(socket);
    }
    let runtime =
        |settings: &Settings| settings.paths.external_runtime.as_ref().map(|external| external.socket.clone());
    if runtime(before) != runtime(now) {
        return purge_runtime(before);
    }
    if before.paths.cri_socket.is_some() && now.paths.cri_socket.is_none() {
        // Without the socket these pods could no longer be listed or stopped.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        return runtime.block_on(remove_cri_pods(before));
    }
    Ok(())
}

/// Removes the pods created through the CRI socket, and their state.
async fn remove_cri_pods(settings: &Settings) -> anyhow::Result<()> {
    let engine = settings.paths.cri_engine();
    corten_runtime::purge(&engine).await.context("cannot remove the containers created through --cri-socket")?;
    remove(&engine.data_dir)?;
    remove(&engine.run_dir)
}

/// Removes everything that the cluster has in the configured container runtime.
fn purge_runtime(settings: &Settings) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        if let Some(external) = &settings.paths.external_runtime {
            // If the runtime is down, its containers are still killed through their cgroups.
            if let Err(error) = corten_cri::purge(&external.socket, &settings.paths.owner()).await {
                eprintln!("warning: cannot remove the pods from {}: {error}", external.socket.display());
            }
            let closed = corten_cri::close(&external.socket, &settings.paths.cni_socket()).await;
            closed.context("cannot remove the CNI plugin")?;
        }
        // Remove these first: they are nested below the agent's pods.
        remove_cri_pods(settings).await?;
        for engine in [settings.paths.docker_engine(), settings.paths.build_engine()] {
            corten_runtime::purge(&engine).await.context("cannot remove the Docker containers")?;
            remove(&engine.data_dir)?;
            remove(&engine.run_dir)?;
        }
        corten_runtime::purge(&settings.paths.engine()).await.context("cannot remove the containers")
    })
}

impl StoppedCluster {
    /// Stops all pods and removes their processes, cgroups, mounts, links and rules. Returns true if links and rules
    /// were left because their network namespace is unreachable.
    pub(crate) fn remove_pods(&self) -> anyhow::Result<bool> {
        if let Some(namespace) = &self.namespace {
            network_namespace::enter(namespace)?;
        }
        let settings = &self.settings;
        // First, because a process cannot exit while DRBD holds back its writes.
        let images = corten_volume::Images::new(&settings.paths.volumes_dir(), 0);
        corten_drbd::stop_all(&images, &settings.paths.replicas_run_dir())
            .context("cannot stop a replicated volume")?;
        purge_runtime(settings)?;
        let dirs = [settings.paths.engine().data_dir, settings.paths.agent_dir(), settings.paths.run_dir.clone()];
        // The operator may have mounted a disk for the volumes, which the next start needs.
        if !mounts::unmount_below(&dirs, Some(&settings.paths.volumes_dir()))? {
            mounts::undo_make_shared(&settings.paths.agent_dir())?;
        }
        corten_volume::remove_unused_devices();
        stop_auxiliary_processes(settings)?;
        docker_link::remove(&settings.paths);
        if self.namespace.is_some() {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(corten_network::purge()).context("cannot remove the links and rules")?;
        }
        Ok(self.namespace.is_none() && settings.node.network_namespace != 0)
    }

    /// Removes the external runtime from the saved settings, so that the cluster can restart without it even if it is
    /// down.
    pub(crate) fn forget_runtime(&self) -> anyhow::Result<()> {
        let mut settings = self.settings.clone();
        settings.paths.external_runtime.take().map_or(Ok(()), |_| settings.save())
    }

    /// Removes all of corten's files. Returns the paths of foreign files, which are left in place.
    pub(crate) fn remove_files(&self) -> anyhow::Result<Vec<String>> {
        mounts::unmount_below(&[self.settings.paths.agent_dir()], None)?;
        mounts::undo_make_shared(&self.settings.paths.agent_dir())?;
        self.settings.admin_kubeconfig().map_or(Ok(()), kubeconfig::remove)?;
        corten_agent::remove_pod_logs(&self.settings.paths.agent_dir(), &[]).context("cannot remove the pods' logs")?;
        let mut foreign = Vec::new();
        for (_, socket) in self.settings.paths.custom_sockets() {
            if corten_roles::sockets::remove_stale_socket(socket).is_err() {
                foreign.push(socket.display().to_string());
            }
        }
        // If another program listens there, it is reported with the rest of the directory.
        let _ = corten_roles::sockets::remove_stale_socket(&self.settings.paths.docker_socket());
        for (dir, names) in [
            (&self.settings.paths.run_dir, &RUN_DIR_ENTRIES[..]),
            (&self.settings.paths.data_dir, &DATA_DIR_ENTRIES[..]),
        ] {
            for name in names {
                remove(&dir.join(name))?;
            }
            // The directory itself stays if it is a mount point or contains foreign files.
            if fs::remove_dir(dir).is_err() {
                let entries = fs::read_dir(dir).into_iter().flatten().flatten();
                foreign.extend(entries.map(|entry| entry.path().display().to_string()));
            }
        }
        Ok(foreign)
    }
}

/// Removes the files of a join that failed. Images that were imported before stay.
pub(crate) fn undo_join(settings: &Settings) -> anyhow::Result<()> {
    for name in ["pki", "store", KEY_FILE, CACHE_FILE, crate::address::PIN_FILE, "corten.json", "corten.lock"] {
        remove(&settings.paths.data_dir.join(name))?;
    }
    for dir in settings.private_dirs(&settings.paths.data_dir).iter().chain([&settings.paths.data_dir]) {
        let _ = fs::remove_dir(dir); // only if it is empty
    }
    Ok(())
}

/// Stops the ingress proxy, the DNS server and userspace WireGuard, if they are running.
fn stop_auxiliary_processes(settings: &Settings) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(corten_ingress::stop_proxy(&settings.paths.run_dir));
    runtime
        .block_on(corten_network::stop_processes(&settings.paths.run_dir))
        .context("cannot stop the network's processes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_removed_without_a_cluster() {
        let dir = tempfile::tempdir().expect("a directory");
        let images = dir.path().join("images");
        fs::create_dir_all(images.join("holiday")).expect("created");
        assert!(find(dir.path(), &dir.path().join("run")).expect("looked").is_none());
        assert!(images.join("holiday").exists());
    }

    #[test]
    fn foreign_files_are_preserved() {
        let dir = tempfile::tempdir().expect("a directory");
        let (data, run) = (dir.path().join("data"), dir.path().join("run"));
        fs::create_dir_all(data.join("store/x")).expect("created");
        fs::create_dir_all(&run).expect("created");
        fs::write(data.join("thesis.tex"), "text").expect("written");
        let mut settings = Settings::with_dirs(&data, &run);
        settings.paths.kubeconfig = dir.path().join("admin.conf");
        let photos = dir.path().join("photos");
        fs::create_dir_all(photos.join("holiday")).expect("created");
        settings.paths.cri_socket = Some(photos.clone());
        settings.save().expect("saved");
        let stopped = find(&data, &run).expect("readable").expect("a cluster").stop().expect("stopped");
        let foreign = stopped.remove_files().expect("removed");
        assert_eq!(foreign, [&photos, &data.join("thesis.tex")].map(|path| path.display().to_string()));
        assert!(photos.join("holiday").exists());
        assert!(!run.exists() && !data.join("store").exists());
    }

    #[test]
    fn orphaned_pods_are_reported() {
        let dir = tempfile::tempdir().expect("a directory");
        let (data, run) = (dir.path().join("data"), dir.path().join("run"));
        fs::create_dir_all(&data).expect("created");
        fs::create_dir_all(&run).expect("created");
        Settings::with_dirs(&data, &run).save().expect("saved");
        let mut found = find(&data, &run).expect("readable").expect("a cluster");
        assert_eq!(found.orphan_notice(), None);
        found.orphans.pods = 2;
        let notice = found.orphan_notice().unwrap_or_default();
        assert!(notice.contains("was gone already; 2 pods still run"), "{notice}");
    }

    #[test]
    fn resetting_a_copy_after_a_reboot_leaves_the_original() {
        let directory = tempfile::tempdir().unwrap();
        let [data, copy, run] = ["data", "copy", "run"].map(|name| directory.path().join(name));
        let kubeconfig = directory.path().join("admin.conf");
        let mut settings = Settings::with_dirs(&data, &run);
        settings.paths.kubeconfig = kubeconfig;
        settings.save().unwrap();
        fs::create_dir(&copy).unwrap();
        fs::copy(data.join("corten.json"), copy.join("corten.json")).unwrap();
        find(&copy, &run).unwrap().unwrap().stop().unwrap().remove_files().unwrap();
        assert!(data.join("corten.json").exists() && !copy.exists() && !run.exists());
    }
}
