//! A cluster's effective settings, saved for `status`, `down` and `reset`.

use std::fs;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::Context;
use corten_agent::settings::NodeSettings;
use corten_apiserver::AuditConfig;
use corten_join::ServerUrl;
use corten_network::{Overlay, VXLAN_PORT};
use corten_pki::Pki;
use corten_roles::BackupConfig;
use corten_runtime::LogLimits;
use corten_store::Directory;
use serde::{Deserialize, Serialize};

use crate::cluster_config::{ClusterConfig, Membership};
use crate::options::Values;
use crate::options::datastore::Datastore;
use crate::orphans::Orphans;
use crate::ranges::Ranges;
use crate::{files, formats};

/// Cluster DNS domain.
pub(crate) const DOMAIN: &str = "cluster.local";
/// Default data directory.
pub(crate) const DATA_DIR: &str = "/var/lib/corten";
/// Default run directory.
pub(crate) const RUN_DIR: &str = "/run/corten";
/// Default root cgroup.
pub(crate) const CGROUP_ROOT: &str = "/corten";
/// Default path of the admin kubeconfig.
pub(crate) const KUBECONFIG: &str = "/etc/corten/admin.conf";

/// Default prefix length of a node's pod CIDR, as upstream.
pub(crate) const NODE_CIDR_MASK_SIZE: u8 = 24;

const FILE: &str = "corten.json";
/// Default name of the store's key file.
pub(crate) const KEY_FILE: &str = "encryption.keys";
/// Subdirectory and child cgroup for pods created through the CRI socket.
const CRI_SUBDIR: &str = "cri";

/// A cluster's settings, stored in its data directory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Settings {
    /// Format version of the file.
    #[serde(default = "formats::first")]
    pub(crate) version: u32,
    /// Name of this machine's node.
    pub(crate) node_name: String,
    /// IP address of the node.
    pub(crate) node_ip: Ipv4Addr,
    /// Pod and service CIDRs.
    #[serde(default)]
    pub(crate) ranges: Ranges,
    /// Prefix length of each node's pod CIDR.
    #[serde(default = "node_cidr_mask_size")]
    pub(crate) node_cidr_mask_size: u8,
    /// The API server, if this machine is a worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) server: Option<ServerUrl>,
    /// How pod traffic travels between nodes.
    #[serde(default)]
    pub(crate) overlay: Overlay,
    /// UDP port of the VXLAN overlay.
    #[serde(default = "overlay_port")]
    pub(crate) overlay_port: u16,
    /// Addresses for LoadBalancer Services. Not saved.
    #[serde(skip)]
    pub(crate) load_balancer_pool: Vec<RangeInclusive<Ipv4Addr>>,
    /// Port of the API server.
    pub(crate) api_port: u16,
    /// Port of the kubelet API.
    pub(crate) node_port: u16,
    /// Parent of all cgroups.
    pub(crate) cgroup_root: PathBuf,
    /// The administrator's kubeconfig.
    pub(crate) kubeconfig: PathBuf,
    /// Directory for persistent state.
    pub(crate) data_dir: PathBuf,
    /// Directory for runtime state, which does not survive a reboot.
    pub(crate) run_dir: PathBuf,
    /// Unsafe sysctls that pods may set.
    #[serde(default)]
    pub(crate) unsafe_sysctls: Vec<String>,
    /// Names of disabled controllers.
    #[serde(default)]
    pub(crate) disabled_controllers: Vec<String>,
    /// Scheduler profiles. Not saved.
    #[serde(skip)]
    pub(crate) scheduler_profiles: Vec<corten_scheduler::Profile>,
    /// Inode number of the cluster's network namespace.
    pub(crate) network_namespace: u64,
    /// Directory of static pod manifests.
    #[serde(default)]
    pub(crate) pod_manifest_path: PathBuf,
    /// Grace periods for graceful node shutdown, by pod priority.
    #[serde(default)]
    pub(crate) shutdown_graces: Vec<ShutdownGrace>,
    /// Node resource and eviction settings. Not saved.
    #[serde(skip)]
    pub(crate) node: NodeSettings,
    /// Container log rotation limits.
    #[serde(skip)]
    pub(crate) logs: LogLimits,
    /// Sockets of the external container runtime, if one is used.
    #[serde(default)]
    pub(crate) foreign_runtime: Option<ExternalRuntime>,
    /// Socket of the built-in CRI server for `crictl`, if enabled.
    #[serde(default)]
    pub(crate) cri_socket: Option<PathBuf>,
    /// A second socket of the Docker API.
    #[serde(default)]
    pub(crate) docker_socket: Option<PathBuf>,
    /// Name or ID of the group that may use `docker_socket`.
    #[serde(default)]
    pub(crate) docker_group: Option<String>,
    /// Size limit of the build cache, unless it is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) build_cache_size: Option<u64>,
    /// Registry configuration in the format of k3s's registries.yaml, if `--private-registry` names one.
    #[serde(default)]
    pub(crate) private_registry: Option<PathBuf>,
    /// Whether the host's firewall is left unchanged.
    #[serde(default)]
    pub(crate) disable_firewall_rules: bool,
    /// Whether imported images are neither sent to nor taken from other nodes.
    #[serde(default)]
    pub(crate) disable_image_sharing: bool,
    /// Directory of container logs. Absent in the settings of releases that kept logs in the data directory.
    #[serde(default)]
    pub(crate) pod_logs_dir: Option<PathBuf>,
    /// Additional names and addresses in the API server's certificate.
    #[serde(skip)]
    pub(crate) tls_sans: Vec<String>,
    /// The command-line flags in effect. The first release did not record them.
    #[serde(default)]
    pub(crate) flags: Option<Values>,
    /// The options in the configuration file at startup.
    #[serde(default)]
    pub(crate) file_options: Values,
    /// The options from the snapshot that was restored here, or from the server that this one joined.
    #[serde(default)]
    pub(crate) inherited: Values,
    /// Options of the store. Not saved; see [`Self::options`].
    #[serde(skip)]
    pub(crate) datastore: Datastore,
    /// Scheduled snapshots. Not saved.
    #[serde(skip)]
    pub(crate) backup: BackupConfig,
    /// The audit log. Not saved.
    #[serde(skip)]
    pub(crate) audit: Option<AuditConfig>,
    /// The OpenID provider. Not saved.
    #[serde(skip)]
    pub(crate) oidc: Option<corten_apiserver::OidcConfig>,
    /// The ACME server. Not saved.
    #[serde(skip)]
    pub(crate) acme: Option<corten_ingress_controller::AcmeConfig>,
    /// The optional admission plugins that are enabled. Not saved.
    #[serde(skip)]
    pub(crate) admission_plugins: Vec<corten_apiserver::OptionalPlugin>,
    /// Load balancers in front of the ingress proxies. Not saved.
    #[serde(skip)]
    pub(crate) trusted_proxies: Vec<ipnet::IpNet>,
    /// Size limit of the history journal in bytes. Not saved.
    #[serde(skip)]
    pub(crate) history_size: u64,
    /// Time that the registry keeps replaced images; `None` for ever. Not saved.
    #[serde(skip)]
    pub(crate) registry_retention: Option<std::time::Duration>,
}

/// An external CRI runtime, such as containerd.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ExternalRuntime {
    /// Socket of its runtime service.
    pub(crate) socket: PathBuf,
    /// Socket of its image service.
    pub(crate) image_socket: PathBuf,
}

fn overlay_port() -> u16 {
    VXLAN_PORT
}

fn node_cidr_mask_size() -> u8 {
    NODE_CIDR_MASK_SIZE
}

/// Shutdown grace period for a pod priority, written as `PRIORITY=SECONDS`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShutdownGrace {
    /// The lowest priority that it applies to.
    pub(crate) priority: i32,
    pub(crate) seconds: u32,
}

impl FromStr for ShutdownGrace {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('=').and_then(|(priority, seconds)| {
            Some(Self { priority: priority.trim().parse().ok()?, seconds: seconds.trim().parse().ok()? })
        });
        parts.ok_or_else(|| "it must be a priority and seconds, such as 0=20".to_owned())
    }
}

/// Returns the image store directory. `corten image` uses it without loading the settings.
pub(crate) fn images_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("images")
}

impl Settings {
    /// Returns the API server URL.
    pub(crate) fn url(&self) -> String {
        self.server.as_ref().map_or_else(|| format!("https://{}:{}", self.node_ip, self.api_port), ToString::to_string)
    }

    /// Returns the settings that all nodes share.
    pub(crate) fn cluster_config(&self) -> ClusterConfig {
        let Self { ranges, node_cidr_mask_size, overlay, overlay_port, .. } = *self;
        ClusterConfig { ranges, node_cidr_mask_size, overlay, overlay_port }
    }

    /// Returns these settings with the server's values for those that all nodes share.
    pub(crate) fn with_cluster_config(&self, config: ClusterConfig) -> Self {
        let ClusterConfig { ranges, node_cidr_mask_size, overlay, overlay_port } = config;
        Self { ranges, node_cidr_mask_size, overlay, overlay_port, ..self.clone() }
    }

    /// Returns the cluster that this machine has joined, if it is a worker.
    pub(crate) fn membership(&self) -> Option<Membership> {
        self.server.clone().map(|server| Membership { server, config: self.cluster_config() })
    }

    /// Fails on a worker.
    pub(crate) fn require_server(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.server.is_none(),
            "this machine is a worker: run this command on the server, {}",
            self.url()
        );
        Ok(())
    }

    /// Returns the path of the administrator's kubeconfig; a worker has none.
    pub(crate) fn admin_kubeconfig(&self) -> Option<&Path> {
        self.server.is_none().then_some(&self.kubeconfig)
    }

    pub(crate) fn store_dir(&self) -> PathBuf {
        self.data_dir.join("store")
    }

    /// Returns the options that were given or inherited.
    pub(crate) fn options(&self) -> Values {
        self.flags.clone().unwrap_or_default().over(&self.file_options).over(&self.inherited)
    }

    pub(crate) fn store_directory(&self) -> Directory {
        let key_file = self.options().path("encryption-key-file").unwrap_or_else(|| self.data_dir.join(KEY_FILE));
        // A server that joined or was restored must never start an empty cluster with that cluster's keys.
        let must_exist = Pki::was_used(&self.pki_dir()) || !self.inherited.0.is_empty();
        Directory { path: self.store_dir(), key_file, must_exist }
    }

    /// Whether a cluster has been started in the data directory.
    pub(crate) fn was_saved(&self) -> bool {
        self.data_dir.join(FILE).exists()
    }

    pub(crate) fn pki_dir(&self) -> PathBuf {
        self.data_dir.join("pki")
    }

    pub(crate) fn images_dir(&self) -> PathBuf {
        images_dir(&self.data_dir)
    }

    pub(crate) fn agent_dir(&self) -> PathBuf {
        self.data_dir.join("agent")
    }

    /// Returns the directory of `local-path` volumes.
    pub(crate) fn volumes_dir(&self) -> PathBuf {
        self.agent_dir().join("volumes")
    }

    pub(crate) fn agent_run_dir(&self) -> PathBuf {
        self.run_dir.join("agent")
    }

    /// Returns the ID that distinguishes this cluster's pods from others in an external runtime.
    pub(crate) fn owner(&self) -> String {
        self.data_dir.to_string_lossy().into_owned()
    }

    /// Returns the socket through which the CNI plugin of an external runtime reaches corten.
    pub(crate) fn cni_socket(&self) -> PathBuf {
        self.run_dir.join("cni.sock")
    }

    /// Returns the root-only subdirectories of `parent`, which is the data or run directory.
    pub(crate) fn private_dirs(&self, parent: &Path) -> Vec<PathBuf> {
        let engine = self.engine();
        let all = [self.images_dir(), self.agent_dir(), self.agent_run_dir(), engine.data_dir, engine.run_dir];
        let store = self.server.is_none().then(|| self.store_dir());
        all.into_iter().chain(store).filter(|path| path.parent() == Some(parent)).collect()
    }

    /// Returns the directories and cgroup of the built-in runtime.
    pub(crate) fn engine(&self) -> corten_runtime::EngineConfig {
        corten_runtime::EngineConfig {
            data_dir: self.data_dir.join("runtime"),
            run_dir: self.run_dir.join("runtime"),
            cgroup_root: self.cgroup_root.clone(),
            logs: self.logs,
            is_inner: false,
        }
    }

    /// Returns the runtime configuration for pods created through the CRI socket. It is nested in the node's, and
    /// hidden from the agent.
    pub(crate) fn cri_engine(&self) -> corten_runtime::EngineConfig {
        self.engine().nested(CRI_SUBDIR)
    }

    /// Returns the sockets whose paths the user has chosen, with their options.
    pub(crate) fn custom_sockets(&self) -> impl Iterator<Item = (&'static str, &PathBuf)> {
        let all = [("--cri-socket", &self.cri_socket), ("--docker-socket", &self.docker_socket)];
        all.into_iter().filter_map(|(option, path)| Some((option, path.as_ref()?)))
    }

    /// Returns the configuration of the Docker API. Its engines are nested like the CRI socket's.
    pub(crate) fn docker(&self) -> corten_roles::DockerConfig {
        corten_roles::DockerConfig {
            socket: docker_socket(&self.run_dir),
            public_socket: self.docker_socket.clone(),
            group: self.docker_group.clone(),
            // Not `docker`: a data directory that is shared with other programs may have dockerd's.
            data_dir: self.data_dir.join("corten-docker"),
            mount_dir: self.run_dir.join("docker-volumes"),
            engine: self.engine().nested("docker"),
            build_engine: self.engine().nested("build"),
            build_cache_size: self.build_cache_size,
        }
    }

    /// Loads the settings of the cluster in `data_dir`, if there is one.
    pub(crate) fn load(data_dir: &Path) -> anyhow::Result<Option<Self>> {
        let path = data_dir.join(FILE);
        match fs::read(&path) {
            // Release 0.1.0 did not sync this file, so a power failure could empty it.
            Ok(bytes) if bytes.iter().all(|byte| *byte == 0) => Ok(None),
            Ok(bytes) => {
                formats::check_json(&path, &bytes, formats::SETTINGS)?;
                serde_json::from_slice(&bytes).map(|saved: Self| Some(saved.located_in(data_dir))).with_context(|| {
                    format!(
                        "{} is damaged: delete it, and start the cluster with the settings that it had",
                        path.display()
                    )
                })
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// Returns the previous settings, if any. Fails if the run directory, root cgroup or runtime changed while pods may
    /// still use the old one.
    pub(crate) fn check_pod_locations(&self) -> anyhow::Result<Option<Self>> {
        let Some(before) = Self::load(&self.data_dir)? else { return Ok(None) };
        if before.pod_locations() != self.pod_locations() {
            self.check_relocation(
                &before,
                Orphans::count(&before).context("stop the cluster first with `corten down`")?,
            )?;
        }
        Ok(Some(before))
    }

    /// Returns the run directory, the root cgroup and the external runtime's socket.
    fn pod_locations(&self) -> (&Path, &Path, Option<&Path>) {
        (&self.run_dir, &self.cgroup_root, self.foreign_runtime.as_ref().map(|external| &*external.socket))
    }

    /// Fails if these settings would orphan pods that were started with `before`.
    fn check_relocation(&self, before: &Self, orphans: Orphans) -> anyhow::Result<()> {
        let (old, new) = (before.pod_locations(), self.pod_locations());
        // A pod whose supervisor does not respond still has its directory.
        let has_any = |engine: corten_runtime::EngineConfig| {
            fs::read_dir(engine.run_dir.join("pods")).is_ok_and(|mut entries| entries.next().is_some())
        };
        let has_pods = !orphans.is_empty()
            || [before.engine(), before.cri_engine(), before.docker().engine].into_iter().any(has_any);
        if has_pods && (old.0, old.1) != (new.0, new.1) {
            anyhow::bail!(
                "pods of the cluster in {} still run below --run-dir {} and --cgroup-root {}: \
                 pass these values, or stop the pods first with `corten down`",
                self.data_dir.display(),
                before.run_dir.display(),
                before.cgroup_root.display()
            );
        }
        if !orphans.is_empty() && old.2 != new.2 {
            let runtime = old.2.map_or("corten's own".to_owned(), |socket| socket.display().to_string());
            anyhow::bail!(
                "{orphans} in the cluster's previous container runtime ({runtime}): stop them first with `corten down`"
            );
        }
        Ok(())
    }

    /// Saves the settings in the data directory.
    pub(crate) fn save(&self) -> anyhow::Result<()> {
        let (path, text) = (self.data_dir.join(FILE), serde_json::to_string_pretty(self)?);
        if fs::read(&path).is_ok_and(|saved| saved == text.as_bytes()) {
            return Ok(());
        }
        files::replace(&path, text.as_bytes(), 0o644)
    }

    /// Follows a data directory that was moved or copied, so that no command acts on the original by mistake.
    fn located_in(mut self, data_dir: &Path) -> Self {
        if self.data_dir.canonicalize().ok() == data_dir.canonicalize().ok() {
            return self;
        }
        let previous = std::mem::replace(&mut self.data_dir, data_dir.to_owned());
        let follow = |path: &Path| {
            let moved = std::path::absolute(data_dir.join(path.strip_prefix(&previous).ok()?)).ok()?;
            // Another disk that is mounted below the previous directory may have stayed there.
            (moved.exists() || !path.exists()).then_some(moved)
        };
        let optional =
            [&mut self.pod_logs_dir, &mut self.private_registry, &mut self.docker_socket, &mut self.cri_socket];
        let required = [&mut self.kubeconfig, &mut self.pod_manifest_path, &mut self.run_dir];
        for path in optional.into_iter().flatten().chain(required) {
            if let Some(moved) = follow(path) {
                *path = moved;
            }
        }
        for options in self.flags.iter_mut().chain([&mut self.inherited]) {
            let values = options.0.iter_mut().filter(|(name, _)| *name != "cgroup-root").flat_map(|(_, values)| values);
            for value in values {
                if let Some(moved) = follow(Path::new(value)) {
                    *value = moved.display().to_string();
                }
            }
        }
        self
    }

    /// Returns default settings for these directories, sufficient for cleanup.
    pub(crate) fn with_dirs(data_dir: &Path, run_dir: &Path) -> Self {
        Self {
            version: formats::SETTINGS,
            node_name: String::new(),
            node_ip: Ipv4Addr::UNSPECIFIED,
            ranges: Ranges::default(),
            node_cidr_mask_size: NODE_CIDR_MASK_SIZE,
            server: None,
            overlay: Overlay::default(),
            overlay_port: VXLAN_PORT,
            load_balancer_pool: Vec::new(),
            api_port: 0,
            node_port: 0,
            cgroup_root: PathBuf::from(CGROUP_ROOT),
            kubeconfig: PathBuf::from(KUBECONFIG),
            data_dir: data_dir.to_owned(),
            run_dir: run_dir.to_owned(),
            unsafe_sysctls: Vec::new(),
            disabled_controllers: Vec::new(),
            scheduler_profiles: Vec::new(),
            network_namespace: 0,
            pod_manifest_path: PathBuf::new(),
            shutdown_graces: Vec::new(),
            node: NodeSettings::default(),
            logs: LogLimits::default(),
            foreign_runtime: None,
            cri_socket: None,
            docker_socket: None,
            docker_group: None,
            build_cache_size: None,
            private_registry: None,
            disable_firewall_rules: false,
            disable_image_sharing: false,
            pod_logs_dir: None,
            tls_sans: Vec::new(),
            flags: None,
            file_options: Values::default(),
            inherited: Values::default(),
            datastore: Datastore::default(),
            backup: BackupConfig::default(),
            audit: None,
            oidc: None,
            acme: None,
            admission_plugins: Vec::new(),
            trusted_proxies: Vec::new(),
            history_size: 0,
            registry_retention: None,
        }
    }
}

/// Returns the path of the Docker socket in the run directory.
pub(crate) fn docker_socket(run_dir: &Path) -> PathBuf {
    run_dir.join("docker.sock")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changing_directories_does_not_orphan_pods() {
        let dir = tempfile::tempdir().expect("a directory");
        let (run, elsewhere) = (dir.path().join("run"), dir.path().join("elsewhere"));
        let settings = |run: &Path| Settings::with_dirs(dir.path(), run);
        settings(&run).save().expect("saved");
        settings(&elsewhere).check_pod_locations().expect("nothing runs");
        fs::create_dir_all(settings(&run).engine().run_dir.join("pods/uid")).expect("created");
        let why = settings(&elsewhere).check_pod_locations().expect_err("a pod may run").to_string();
        assert!(why.contains(&run.display().to_string()), "{why}");
        settings(&run).check_pod_locations().expect("the same directories");
        fs::remove_dir_all(settings(&run).engine().run_dir.join("pods")).expect("removed");
        fs::create_dir_all(settings(&run).cri_engine().run_dir.join("pods/id")).expect("created");
        settings(&elsewhere).check_pod_locations().expect_err("a pod created through the CRI socket may run");
    }

    #[test]
    fn changing_the_runtime_does_not_orphan_pods() {
        let settings = |run: &str, socket: Option<&str>, image_socket: &str| {
            let mut settings = Settings::with_dirs(Path::new("/no/data"), Path::new(run));
            let image_socket = PathBuf::from(image_socket);
            settings.foreign_runtime = socket.map(|socket| ExternalRuntime { socket: socket.into(), image_socket });
            settings
        };
        let before = settings("/no/run", Some("/a.sock"), "/a.sock");
        for (now, allowed) in [
            (settings("/no/run", Some("/a.sock"), "/images.sock"), true),
            (settings("/no/run", Some("/b.sock"), "/b.sock"), false),
            (settings("/no/run", None, ""), false),
            (settings("/elsewhere", Some("/a.sock"), "/a.sock"), false),
        ] {
            assert_eq!(now.check_relocation(&before, Orphans { pods: 1, containers: 0 }).is_ok(), allowed, "{now:?}");
            now.check_relocation(&before, Orphans::default()).expect("nothing runs");
        }
    }

    #[test]
    fn saved_paths_follow_a_moved_data_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let [old, new] = ["old", "new"].map(|name| dir.path().join(name));
        let settings = |data_dir: &Path| {
            let mut settings = Settings::with_dirs(data_dir, Path::new("/run/x"));
            settings.pod_manifest_path = data_dir.join("manifests");
            settings.inherited.set("datastore-cafile", data_dir.join("pki/etcd.crt").display());
            let flags = settings.flags.insert(Values::default());
            flags.set("encryption-key-file", data_dir.join("keys").display());
            flags.set("snapshot-dir", old.join("other-disk").display());
            flags.set("kubeconfig", dir.path().join("older/admin.conf").display());
            flags.set("cgroup-root", old.join("cgroup").display());
            settings
        };
        settings(&old).save().expect("saved");
        fs::rename(&old, &new).expect("moved");
        fs::create_dir_all(old.join("other-disk")).expect("created");
        assert_eq!(Settings::load(&new).expect("readable"), Some(settings(&new)));
    }

    #[test]
    fn parses_shutdown_grace_periods() {
        let grace = |priority, seconds| Ok(ShutdownGrace { priority, seconds });
        assert_eq!(["0=20", "-5=1"].map(str::parse), [grace(0, 20), grace(-5, 1)]);
        for wrong in ["", "20", "0=", "=1", "0=-1", "0=1s"] {
            assert!(wrong.parse::<ShutdownGrace>().is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn settings_round_trip() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(Settings::load(dir.path()).expect("readable"), None);
        let settings = Settings::with_dirs(dir.path(), Path::new("/run/x"));
        settings.save().expect("saved");
        assert_eq!(Settings::load(dir.path()).expect("readable"), Some(settings));
    }
}
