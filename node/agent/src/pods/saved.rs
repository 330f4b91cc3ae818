//! Saved pod specs, from which a later agent restarts containers without the API server: one file for each running pod.
//!
//! The files are in the run directory, because the environments hold the values of Secrets, and because a reboot also
//! removes the sandboxes and mounts that they refer to.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use corten_api::Typed;
use corten_api::api::core::v1::{Pod, PodStatus};
use corten_base::if_found;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::config::Config;
use crate::ports::ContainerSpec;

const VERSION: u32 = 1;

/// The content of a file.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct SavedPod {
    version: u32,
    pod: Value,
    pub(super) ips: Vec<IpAddr>,
    /// The latest attempt of each container that has started, by name.
    pub(super) containers: BTreeMap<String, ContainerSpec>,
}

impl SavedPod {
    pub(super) fn pod(&self) -> Option<Pod> {
        Pod::from_ref(&self.pod).ok()
    }
}

/// The directory of the files.
pub(super) struct SavedPods(PathBuf);

impl SavedPods {
    pub(super) fn of(config: &Config) -> Option<Self> {
        config.run_dir.as_ref().map(|dir| Self(dir.join("pods")))
    }

    /// Returns `None` if the file is missing, damaged or of another version.
    pub(super) fn load(&self, uid: &str) -> Option<SavedPod> {
        let saved: SavedPod = serde_json::from_slice(&fs::read(self.0.join(uid)).ok()?).ok()?;
        (saved.version == VERSION).then_some(saved)
    }

    /// Saves a pod, and adds a container to those that were saved before.
    pub(super) fn save(&self, pod: &Pod, ips: &[IpAddr], started: Option<ContainerSpec>) -> io::Result<()> {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let mut containers = self.load(uid).unwrap_or_default().containers;
        containers.extend(started.map(|spec| (spec.name.clone(), spec)));
        // The runtime has the state of the containers.
        let start_time = pod.status.as_ref().and_then(|status| status.start_time.clone());
        let pod = Pod { status: Some(PodStatus { start_time, ..PodStatus::default() }), ..pod.clone() };
        let saved = SavedPod { version: VERSION, pod: pod.to_value()?, ips: ips.to_vec(), containers };
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        corten_base::write_atomic(&self.0.join(uid), &serde_json::to_vec(&saved)?[..], 0o600)
    }

    pub(super) fn remove(&self, uid: &str) {
        if let Err(error) = if_found(fs::remove_file(self.0.join(uid))) {
            tracing::warn!(pod = uid, %error, "cannot remove the saved spec of a pod");
        }
    }

    /// Removes the files of all other pods.
    pub(super) fn retain(&self, uids: &[String]) {
        let names = fs::read_dir(&self.0).into_iter().flatten().flatten().map(|entry| entry.file_name());
        names
            .filter_map(|name| name.into_string().ok())
            .filter(|uid| !uids.contains(uid))
            .for_each(|uid| self.remove(&uid));
    }
}
