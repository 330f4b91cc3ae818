//! Option precedence: command line, configuration file, saved flags, options inherited from a snapshot or another
//! server, defaults.

use std::path::Path;

use anyhow::Context;

use super::{AUDIT_OPTIONS, DATASTORE_OPTIONS, Options, SNAPSHOT_OPTIONS, Values, file};
use crate::cluster_config::Membership;
use crate::settings::{DATA_DIR, Settings};
use crate::{address, cluster_files};

/// Returns the flags that apply to later starts too, because omitting one would move the cluster, cut off its clients
/// or end its backups or its audit log.
pub(super) fn saved() -> impl Iterator<Item = &'static str> {
    SAVED.into_iter().chain(DATASTORE_OPTIONS).chain(SNAPSHOT_OPTIONS).chain(AUDIT_OPTIONS).chain(super::edge_options())
}

const SAVED: [&str; 24] = [
    "history-size",
    "config",
    "node-name",
    "node-ip",
    "tls-san",
    "api-port",
    "node-port",
    "node-cidr-mask-size",
    "overlay",
    "overlay-port",
    "load-balancer-pool",
    "enable-admission-plugins",
    "run-dir",
    "cgroup-root",
    "kubeconfig",
    "pod-logs-dir",
    "pod-manifest-path",
    "private-registry",
    "registry-retention",
    "docker-socket",
    "docker-group",
    "build-cache-size",
    "disable-firewall-rules",
    "disable-image-sharing",
];
/// Flags that concern one invocation and are never recorded.
const TRANSIENT: [&str; 3] = ["detach", "forget", "data-dir"];
/// Flags whose omission needs no warning. The address ranges cannot change.
const NO_WARNING: [&str; 3] = ["log", "cluster-cidr", "service-cidr"];

/// The options in effect, and where they came from.
pub(crate) struct Configuration {
    pub(crate) options: Options,
    /// Given or saved flags.
    pub(crate) flags: Values,
    pub(crate) file_options: Values,
    pub(crate) inherited: Values,
    /// Flags of the previous start that no longer apply.
    pub(crate) dropped: Values,
    pub(crate) previous: Option<Settings>,
    /// The cluster that this machine has joined or is joining.
    pub(crate) membership: Option<Membership>,
}

impl Configuration {
    /// Completes the command line from the configuration file and the data directory.
    pub(crate) fn load(given: &Values) -> anyhow::Result<Self> {
        let data_dir = match given.path("data-dir") {
            Some(directory) => directory,
            None => file::load(given.path("config").as_deref())?.path("data-dir").unwrap_or(DATA_DIR.into()),
        };
        let previous = Settings::load(&data_dir)?;
        let forgotten = given.0.get("forget").cloned().unwrap_or_default();
        let before = previous.as_ref().map(flags_of).unwrap_or_default();
        let before = before.filter(|name| !forgotten.iter().any(|forgotten| forgotten == name));
        let file_options = match (given.path("config"), before.path("config")) {
            (None, Some(saved)) => {
                file::load(Some(&saved)).context("saved --config (`--forget config` discards it)")?
            }
            (named, _) => file::load(named.as_deref())?,
        };
        let address_is_gone =
            before.first("node-ip").and_then(|ip| ip.parse().ok()).is_some_and(|ip| !address::is_local(ip));
        let (flags, dropped) = inherit(given, &file_options, &before, address_is_gone);
        Self::new(&data_dir, &flags, file_options, dropped, previous)
    }

    /// Exactly the options of the previous start, regardless of later edits to the configuration file.
    pub(crate) fn resume(data_dir: &Path) -> anyhow::Result<Self> {
        let previous = Settings::load(data_dir)?.with_context(|| format!("no cluster in {}", data_dir.display()))?;
        Self::new(data_dir, &flags_of(&previous), previous.file_options.clone(), Values::default(), Some(previous))
    }

    fn new(
        data_dir: &Path,
        flags: &Values,
        file_options: Values,
        dropped: Values,
        previous: Option<Settings>,
    ) -> anyhow::Result<Self> {
        let saved = || previous.as_ref().map(|saved| saved.inherited.clone()).unwrap_or_default();
        let forgotten = flags.0.get("forget").cloned().unwrap_or_default();
        let inherited = cluster_files::pending_options(data_dir)?.unwrap_or_else(saved);
        let inherited = inherited.filter(|name| !forgotten.iter().any(|forgotten| forgotten == name));
        let mut all = flags.over(&file_options).over(&inherited);
        all.set("data-dir", data_dir.display());
        let flags = flags.filter(|name| !TRANSIENT.contains(&name));
        let membership = previous.as_ref().and_then(Settings::membership);
        Ok(Self { options: all.parse()?, flags, file_options, inherited, dropped, previous, membership })
    }

    /// Takes over the options of the cluster that this machine joins as a server.
    pub(crate) fn inherit(&mut self, inherited: Values) -> anyhow::Result<()> {
        let mut all = self.flags.over(&self.file_options).over(&inherited);
        all.set("data-dir", self.data_dir().display());
        (self.options, self.inherited) = (all.parse()?, inherited);
        Ok(())
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.options.data_dir
    }
}

/// The flags of this start, and those of the previous start that are dropped.
fn inherit(given: &Values, file: &Values, before: &Values, address_is_gone: bool) -> (Values, Values) {
    let omitted = before.filter(|name| !given.0.contains_key(name) && !file.0.contains_key(name));
    let is_saved = |name: &str| saved().any(|saved| saved == name) && !(name == "node-ip" && address_is_gone);
    (given.over(&omitted.filter(is_saved)), omitted.filter(|name| !is_saved(name) && !NO_WARNING.contains(&name)))
}

/// The flags of a previous start. The first release recorded only their effects.
fn flags_of(settings: &Settings) -> Values {
    if let Some(flags) = &settings.flags {
        return flags.clone();
    }
    let mut flags = Values::default();
    flags.set("api-port", settings.api_port);
    flags.set("node-port", settings.node_port);
    flags.set("node-cidr-mask-size", settings.node_cidr_mask_size);
    let runtime = settings.foreign_runtime.as_ref();
    for (name, path) in [
        ("run-dir", Some(&settings.run_dir)),
        ("cgroup-root", Some(&settings.cgroup_root)),
        ("kubeconfig", Some(&settings.kubeconfig)),
        ("pod-manifest-path", Some(&settings.pod_manifest_path).filter(|path| path.is_absolute())),
        ("cri-socket", settings.cri_socket.as_ref()),
        ("container-runtime-endpoint", runtime.map(|runtime| &runtime.socket)),
        ("image-service-endpoint", runtime.filter(|it| it.image_socket != it.socket).map(|it| &it.image_socket)),
    ] {
        if let Some(path) = path {
            flags.set(name, path.display());
        }
    }
    let lists =
        [("allowed-unsafe-sysctls", &settings.unsafe_sysctls), ("disable-controllers", &settings.disabled_controllers)];
    flags
        .0
        .extend(lists.into_iter().filter(|(_, list)| !list.is_empty()).map(|(name, list)| (name.into(), list.clone())));
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(text: &str) -> Values {
        file::parse(text, Path::new("/")).unwrap()
    }

    #[test]
    fn saved_flags_yield_to_the_command_line_and_the_file() {
        let before = values("{api-port: 1, node-port: 2, tls-san: a, max-pods: 9, pod-max-pids: 9, log: debug}");
        let (flags, dropped) = inherit(&values("api-port: 3"), &values("{node-port: 4, max-pods: 5}"), &before, false);
        assert_eq!((flags, dropped), (values("{api-port: 3, tls-san: a}"), values("pod-max-pids: 9")));
    }

    #[test]
    fn a_saved_address_is_dropped_when_the_host_loses_it() {
        let (none, before) = (Values::default(), values("node-ip: 192.0.2.1"));
        assert_eq!(inherit(&none, &none, &before, false), (before.clone(), none.clone()));
        assert_eq!(inherit(&none, &none, &before, true), (none, before));
    }

    #[test]
    fn settings_of_the_first_release_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let released = serde_json::json!({
            "nodeName": "n1", "nodeIp": "192.0.2.1", "nodeCidrMaskSize": 25, "apiPort": 7443, "nodePort": 7444,
            "ranges": {"clusterCidr": "10.52.0.0/16", "serviceCidr": "10.53.0.0/16"}, "cgroupRoot": "/c.scope",
            "kubeconfig": "/k/admin.conf", "dataDir": directory.path(), "runDir": "/r", "unsafeSysctls": [],
            "disabledControllers": ["service"], "networkNamespace": 1, "podManifestPath": "/m", "criSocket": null,
            "shutdownGraces": [{"priority": 0, "seconds": 20}],
            "foreignRuntime": {"socket": "/c.sock", "imageSocket": "/c.sock"},
        });
        std::fs::write(directory.path().join("corten.json"), released.to_string()).unwrap();
        let resumed = Configuration::resume(directory.path()).unwrap().settings().unwrap();
        let resumed = serde_json::to_value(resumed).unwrap();
        for (key, value) in released.as_object().unwrap() {
            if !["nodeIp", "networkNamespace", "shutdownGraces"].contains(&key.as_str()) {
                assert_eq!(&resumed[key], value, "{key}");
            }
        }
    }
}
