//! Checks that this host can start containers, by starting one.
//!
//! The test container has an empty image. It passes if its start gets as far as the search for its program, which
//! follows the cgroups, namespaces, mounts and capabilities.

use std::path::Path;

use corten_spec::{AppArmor, ContainerSpec, PodSpec, Seccomp};

use super::Engine;
use crate::types::{Error, ImageLayers, Result};

/// Name and UID of the pod, and ID of its container.
const NAME: &str = "corten-self-test";

impl Engine {
    /// Starts and removes a test pod, unless other pods exist. Call it before anything else uses the engine.
    pub async fn self_test(&self) {
        if self.dirs.pods().iter().all(|uid| uid == NAME) {
            let result = self.start_test_container().await;
            *self.self_test_failure.lock() = result.err();
        }
        if let Err(error) = self.remove_pod(NAME).await {
            tracing::warn!(%error, "cannot remove the test pod");
        }
    }

    /// Why [`Self::self_test`] failed; `None` if it passed, or if a container has started since.
    pub fn self_test_failure(&self) -> Option<Error> {
        self.self_test_failure.lock().clone()
    }

    async fn start_test_container(&self) -> Result<()> {
        self.create_pod(pod()).await?;
        let directory = self.dirs.pod(NAME);
        let layer = directory.join("layer");
        std::fs::create_dir_all(&layer).map_err(Error::io("CreateContainerError", "cannot create the test image"))?;
        let spec = container(&directory);
        let images = ImageLayers::from([(spec.image.clone(), vec![layer])]);
        match self.start_container(spec, &images).await {
            Err(error) if !error.message.contains("executable file not found") => Err(error),
            _ => Ok(()),
        }
    }
}

fn pod() -> PodSpec {
    PodSpec {
        uid: NAME.to_owned(),
        namespace: "kube-system".to_owned(),
        name: NAME.to_owned(),
        hostname: NAME.to_owned(),
        ..PodSpec::default()
    }
}

fn container(directory: &Path) -> ContainerSpec {
    ContainerSpec {
        id: NAME.to_owned(),
        pod_uid: NAME.to_owned(),
        name: NAME.to_owned(),
        args: vec![NAME.to_owned()],
        seccomp: Seccomp::Unconfined,
        // Loading the default profile would delay every start after a boot.
        app_armor: AppArmor::Unconfined,
        log_path: directory.join("self-test.log"),
        stop_signal: libc::SIGKILL,
        ..ContainerSpec::default()
    }
}
