//! Checks that this host can start containers, by starting one.
//!
//! The test container has an empty image. It passes if its start gets as far as the search for its program, which follows
//! the cgroups, namespaces, mounts and capabilities.

use std::path::Path;
use std::time::Duration;

use super::Engine;
use crate::types::{AppArmor, ContainerSpec, Error, PodSpec, Resources, Result, Seccomp, User};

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
        std::fs::create_dir_all(directory.join("layer"))
            .map_err(Error::io("CreateContainerError", "cannot create the test image"))?;
        match self.start_container(container(&directory)).await {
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
        host_network: false,
        host_pid: false,
        host_ipc: false,
        share_pid: false,
        sysctls: Vec::new(),
        own_users: false,
        resources: Resources::default(),
        qos: "BestEffort".to_owned(),
        grace: Duration::ZERO,
    }
}

fn container(directory: &Path) -> ContainerSpec {
    ContainerSpec {
        id: NAME.to_owned(),
        pod_uid: NAME.to_owned(),
        name: NAME.to_owned(),
        attempt: 0,
        image: String::new(),
        layers: vec![directory.join("layer")],
        args: vec![NAME.to_owned()],
        env: Vec::new(),
        cwd: "/".into(),
        mounts: Vec::new(),
        image_volumes: Vec::new(),
        devices: Vec::new(),
        user: User::default(),
        cap_add: Vec::new(),
        cap_drop: Vec::new(),
        privileged: false,
        read_only_root: false,
        no_new_privileges: false,
        seccomp: Seccomp::Unconfined,
        // Loading the default profile would delay every start after a boot.
        app_armor: AppArmor::Unconfined,
        unmasked: false,
        resources: Resources::default(),
        log_path: directory.join("self-test.log"),
        tty: false,
        stdin: false,
        stdin_once: false,
        stop_signal: libc::SIGKILL,
        oom_score_adj: 0,
        target: None,
    }
}
