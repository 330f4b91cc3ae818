//! CRI status of sandboxes created through the CRI socket. Performs no I/O.

use std::path::Path;

use corten_agent::ports::{ContainerState, PodState};
use corten_grpc::cri::{ContainerResources, ContainerState as Phase, ContainerStatus, PodSandboxStatus};

use super::records::{Container, Sandbox};
use super::spec::{log_path, namespaces};
use crate::server::view::network;
use crate::server::view::{CriPodView, linux, phase, process_status};

/// Exit codes of a container that failed to start and of one whose exit is unknown, as in containerd.
const NOT_STARTED: i32 = 128;
const UNKNOWN: i32 = 255;

/// Builds the CRI status of a sandbox. `state` is `None` if the runtime has lost it, as after a reboot. `dir` holds its
/// files.
pub(super) fn to_cri(sandbox: &Sandbox, state: Option<&PodState>, dir: &Path) -> CriPodView {
    let is_alive = state.is_some_and(|state| !state.broken);
    let status = PodSandboxStatus {
        id: sandbox.id.clone(),
        metadata: sandbox.config.metadata.clone(),
        state: phase(sandbox.is_ready && is_alive).into(),
        created_at: sandbox.created_at,
        network: Some(network(sandbox.ips.iter().cloned())),
        linux: Some(linux(namespaces(&sandbox.config))),
        labels: sandbox.config.labels.clone(),
        annotations: sandbox.config.annotations.clone(),
        runtime_handler: sandbox.handler.clone(),
    };
    let state_of = |id: &str| state.into_iter().flat_map(|state| &state.containers).find(|state| state.id == id);
    let container = |record: &Container| ContainerStatus {
        id: record.id.clone(),
        metadata: record.config.metadata.clone(),
        created_at: record.created_at,
        image: record.config.image.clone(),
        image_ref: record.image.clone(),
        image_id: record.image.clone(),
        labels: record.config.labels.clone(),
        annotations: record.config.annotations.clone(),
        mounts: record.config.mounts.clone(),
        log_path: log_path(sandbox, record, dir).to_string_lossy().into_owned(),
        resources: Some(ContainerResources { linux: record.config.linux.clone().and_then(|linux| linux.resources) }),
        ..lifecycle_status(record, state_of(&record.id), is_alive)
    };
    CriPodView { status, containers: sandbox.containers.iter().map(container).collect() }
}

/// Returns the lifecycle fields of a container's status.
fn lifecycle_status(container: &Container, state: Option<&ContainerState>, is_alive: bool) -> ContainerStatus {
    let exited = |exit_code, reason: &str| ContainerStatus {
        state: Phase::ContainerExited.into(),
        started_at: container.started_at,
        finished_at: container.started_at,
        exit_code,
        reason: reason.to_owned(),
        message: container.failure.clone(),
        ..ContainerStatus::default()
    };
    match state {
        // A container that was running when its shim died never reports an exit.
        Some(state) if is_alive || state.exit.is_some() => process_status(state),
        _ if !container.failure.is_empty() => exited(NOT_STARTED, "StartError"),
        // A container whose start is in progress still counts as created.
        None if container.started_at == 0 || is_alive => {
            ContainerStatus { state: Phase::ContainerCreated.into(), ..ContainerStatus::default() }
        }
        _ => exited(UNKNOWN, "Unknown"),
    }
}

#[cfg(test)]
mod tests {
    use corten_agent::ports::Exit;
    use corten_base::Timestamp;
    use corten_grpc::cri::PodSandboxState;

    use super::*;

    fn state(containers: Vec<ContainerState>, broken: bool) -> PodState {
        let (uid, namespace, name) = ("u1".to_owned(), String::new(), String::new());
        PodState { uid, namespace, name, netns: None, containers, broken }
    }

    fn container(code: Option<i32>) -> ContainerState {
        let at = Timestamp::from_second(9).expect("a time");
        ContainerState {
            id: "c1".to_owned(),
            name: String::new(),
            attempt: 0,
            image: String::new(),
            mounted: Vec::new(),
            pid: None,
            user: None,
            started_at: at,
            exit: code.map(|code| Exit { code, signal: 0, oom_killed: false, at }),
        }
    }

    #[test]
    fn container_state_follows_record_and_runtime() {
        use Phase::{ContainerCreated as Created, ContainerExited as Exited, ContainerRunning as Running};
        let status = |started_at, failure: &str, state: Option<PodState>| {
            let record =
                Container { id: "c1".to_owned(), started_at, failure: failure.to_owned(), ..Container::default() };
            let pod = Sandbox { is_ready: true, containers: vec![record], ..Sandbox::default() };
            let reported = to_cri(&pod, state.as_ref(), Path::new("/")).containers.remove(0);
            (reported.state(), reported.exit_code)
        };
        let (runs, ended) = (vec![container(None)], vec![container(Some(3))]);
        assert_eq!(status(0, "", Some(state(vec![], false))), (Created, 0));
        assert_eq!(status(5, "", Some(state(vec![], false))), (Created, 0), "it is about to start");
        assert_eq!(status(5, "", Some(state(runs.clone(), false))), (Running, 0));
        assert_eq!(status(5, "", Some(state(ended.clone(), false))), (Exited, 3));
        assert_eq!(status(5, "", Some(state(ended, true))), (Exited, 3));
        assert_eq!(status(5, "no such file", Some(state(vec![], false))), (Exited, NOT_STARTED));
        assert_eq!(status(5, "", Some(state(runs, true))), (Exited, UNKNOWN));
        assert_eq!(status(5, "", None), (Exited, UNKNOWN));
        assert_eq!(status(0, "", None), (Created, 0));
    }

    #[test]
    fn sandbox_is_ready_unless_stopped_or_broken() {
        let ready = |is_ready, state: Option<PodState>| {
            let pod = Sandbox { is_ready, ..Sandbox::default() };
            to_cri(&pod, state.as_ref(), Path::new("/")).status.state() == PodSandboxState::SandboxReady
        };
        assert!(ready(true, Some(state(vec![], false))));
        assert!(!ready(false, Some(state(vec![], false))), "it was stopped");
        assert!(!ready(true, Some(state(vec![], true))) && !ready(true, None));
    }
}
