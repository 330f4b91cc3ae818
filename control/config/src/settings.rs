//! The record of a machine's last start, from which `status`, `down` and `reset` find the cluster.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::Context;
use corten_pki::Pki;
use corten_store::Directory;
use serde::{Deserialize, Serialize};

use crate::identity::Identity;
use crate::network::Network;
use crate::options::Values;
use crate::paths::{KEY_FILE, Paths};
use crate::{files, formats};

const FILE: &str = "corten.json";

/// The content of corten.json.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    /// Format version of the file.
    #[serde(default = "formats::first")]
    pub version: u32,
    /// This machine's node.
    #[serde(flatten)]
    pub node: Identity,
    /// Its locations.
    #[serde(flatten)]
    pub paths: Paths,
    /// The cluster's network.
    #[serde(flatten)]
    pub network: Network,
    /// The options that this machine was given.
    #[serde(flatten)]
    pub sources: Sources,
}

/// The options that a machine was given, by their origin.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Sources {
    /// The command-line flags in effect. The first release did not record them.
    pub flags: Option<Values>,
    /// The options in the configuration file at startup.
    pub file_options: Values,
    /// The options from the snapshot that was restored here, or from the server that this one joined.
    pub inherited: Values,
    /// Read only if there are no `flags`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unsafe_sysctls: Vec<String>,
    /// Read only if there are no `flags`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    disabled_controllers: Vec<String>,
}

impl Sources {
    /// Records the options of a start.
    #[must_use]
    pub fn new(flags: Values, file_options: Values, inherited: Values) -> Self {
        Self { flags: Some(flags), file_options, inherited, ..Self::default() }
    }

    /// Returns the options that the operator gave to this machine.
    #[must_use]
    pub fn given(&self) -> Values {
        self.flags.clone().unwrap_or_default().over(&self.file_options)
    }

    /// Returns the options that were given or inherited.
    #[must_use]
    pub fn all(&self) -> Values {
        self.given().over(&self.inherited)
    }
}

impl Settings {
    /// Returns default settings for these directories, sufficient for cleanup.
    #[must_use]
    pub fn with_dirs(data_dir: &Path, run_dir: &Path) -> Self {
        Self {
            version: formats::SETTINGS,
            node: Identity {
                name: String::new(),
                ip: Ipv4Addr::UNSPECIFIED.into(),
                second_ip: None,
                external_ip: None,
                port: 0,
                api_port: 0,
                server: None,
                network_namespace: 0,
            },
            paths: Paths::new(data_dir, run_dir),
            network: Network::default(),
            sources: Sources::default(),
        }
    }

    /// Returns the path of the administrator's kubeconfig; a worker has none.
    #[must_use]
    pub fn admin_kubeconfig(&self) -> Option<&Path> {
        (!self.node.is_worker()).then_some(&self.paths.kubeconfig)
    }

    /// Returns the files of the store.
    #[must_use]
    pub fn store_directory(&self) -> Directory {
        let Self { paths, sources, .. } = self;
        let key_file = sources.all().path("encryption-key-file").unwrap_or_else(|| paths.data_dir.join(KEY_FILE));
        // A server that joined or was restored must never start an empty cluster with that cluster's keys.
        let must_exist = Pki::was_used(&paths.pki_dir()) || !sources.inherited.0.is_empty();
        Directory { path: paths.store_dir(), key_file, must_exist }
    }

    /// Returns the root-only subdirectories of `parent`, which is the data or run directory.
    #[must_use]
    pub fn private_dirs(&self, parent: &Path) -> Vec<PathBuf> {
        let paths = &self.paths;
        let [runtime_data, runtime_run] = paths.runtime_dirs();
        let all = [paths.images_dir(), paths.agent_dir(), paths.agent_run_dir(), runtime_data, runtime_run];
        let store = (!self.node.is_worker()).then(|| paths.store_dir());
        all.into_iter().chain(store).filter(|path| path.parent() == Some(parent)).collect()
    }

    /// Returns the flags of this start. The first release recorded only their effects.
    #[must_use]
    pub fn flags(&self) -> Values {
        let Self { node, paths, network, sources, .. } = self;
        if let Some(flags) = &sources.flags {
            return flags.clone();
        }
        let mut flags = Values::default();
        flags.set("api-port", node.api_port);
        flags.set("node-port", node.port);
        flags.set("node-cidr-mask-size", network.node_cidr_mask_size);
        let runtime = paths.external_runtime.as_ref();
        for (name, path) in [
            ("run-dir", Some(&paths.run_dir)),
            ("cgroup-root", Some(&paths.cgroup_root)),
            ("kubeconfig", Some(&paths.kubeconfig)),
            ("pod-manifest-path", Some(&paths.pod_manifest_path).filter(|path| path.is_absolute())),
            ("cri-socket", paths.cri_socket.as_ref()),
            ("container-runtime-endpoint", runtime.map(|runtime| &runtime.socket)),
            ("image-service-endpoint", runtime.filter(|it| it.image_socket != it.socket).map(|it| &it.image_socket)),
        ] {
            if let Some(path) = path {
                flags.set(name, path.display());
            }
        }
        let lists = [
            ("allowed-unsafe-sysctls", &sources.unsafe_sysctls),
            ("disable-controllers", &sources.disabled_controllers),
        ];
        let lists = lists.into_iter().filter(|(_, list)| !list.is_empty());
        flags.0.extend(lists.map(|(name, list)| (name.into(), list.clone())));
        flags
    }

    /// Whether a cluster has been started in the data directory.
    #[must_use]
    pub fn was_saved(&self) -> bool {
        self.paths.data_dir.join(FILE).exists()
    }

    /// Loads the settings of the cluster in `data_dir`, if there is one.
    pub fn load(data_dir: &Path) -> anyhow::Result<Option<Self>> {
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

    /// Saves the settings in the data directory.
    pub fn save(&self) -> anyhow::Result<()> {
        files::update(&self.paths.data_dir.join(FILE), serde_json::to_string_pretty(self)?.as_bytes(), 0o644)
    }

    /// Follows a data directory that was moved or copied, so that no command acts on the original by mistake.
    fn located_in(mut self, data_dir: &Path) -> Self {
        let Self { paths, sources, .. } = &mut self;
        if paths.data_dir.canonicalize().ok() == data_dir.canonicalize().ok() {
            return self;
        }
        let previous = std::mem::replace(&mut paths.data_dir, data_dir.to_owned());
        let follow = |path: &Path| {
            let moved = std::path::absolute(data_dir.join(path.strip_prefix(&previous).ok()?)).ok()?;
            // Another disk that is mounted below the previous directory may have stayed there.
            (moved.exists() || !path.exists()).then_some(moved)
        };
        let optional = [&mut paths.public_docker_socket, &mut paths.cri_socket];
        let required = [&mut paths.kubeconfig, &mut paths.pod_manifest_path, &mut paths.run_dir];
        for path in optional.into_iter().flatten().chain(required) {
            if let Some(moved) = follow(path) {
                *path = moved;
            }
        }
        for options in sources.flags.iter_mut().chain([&mut sources.inherited]) {
            let values = options.0.iter_mut().filter(|(name, _)| *name != "cgroup-root").flat_map(|(_, values)| values);
            for value in values {
                if let Some(moved) = follow(Path::new(value)) {
                    *value = moved.display().to_string();
                }
            }
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_paths_follow_a_moved_data_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let [old, new] = ["old", "new"].map(|name| dir.path().join(name));
        let settings = |data_dir: &Path| {
            let mut settings = Settings::with_dirs(data_dir, Path::new("/run/x"));
            settings.paths.pod_manifest_path = data_dir.join("manifests");
            settings.sources.inherited.set("datastore-cafile", data_dir.join("pki/etcd.crt").display());
            let flags = settings.sources.flags.insert(Values::default());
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
    fn settings_round_trip() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(Settings::load(dir.path()).expect("readable"), None);
        let settings = Settings::with_dirs(dir.path(), Path::new("/run/x"));
        settings.save().expect("saved");
        assert_eq!(Settings::load(dir.path()).expect("readable"), Some(settings));
        fs::write(dir.path().join(FILE), r#"{"version": 9}"#).unwrap();
        assert!(Settings::load(dir.path()).unwrap_err().to_string().contains("has format version 9"));
        fs::write(dir.path().join(FILE), "").unwrap();
        assert_eq!(Settings::load(dir.path()).unwrap(), None);
    }
}
