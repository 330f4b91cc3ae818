//! CRI status of sandboxes created through the CRI socket. Performs no I/O.

use std::path::Path;

use corten_agent::ports::{ContainerState, PodState};
use corten_grpc::cri::{
    ContainerResources, ContainerState as Phase, ContainerStatus, PodIp, PodSandboxNetworkStatus, PodSandboxStatus,
};

use super::records::{Container, Sandbox};
use super::spec::{log_path, namespaces};
use crate::server::view::{Shown, linux, phase, process};

/// Exit codes of a container that failed to start and of one whose exit is unknown, as in containerd.
const NOT_STARTED: i32 = 128;
const UNKNOWN: i32 = 255;

/// Builds the CRI status of a sandbox. `state` is `None` if the runtime has lost it, as after a reboot. `dir` holds its
/// files.
pub(super) fn shown(own: &Sandbox, state: Option<&PodState>, folder: &Path) -> Shown {
    let is_alive = state.is_some_and(|state| !state.broken);
    let mut ips = own.ips.iter().cloned();
    let network = PodSandboxNetworkStatus {
        ip: ips.next().unwrap_or_default(),
        additional_ips: ips.map(|ip| PodIp { ip }).collect(),
    };
    let status = PodSandboxStatus {
        id: own.id.clone(),
        metadata: own.config.metadata.clone(),
        state: phase(own.is_ready && is_alive).into(),
        created_at: own.created_at,
        network: Some(network),
        linux: Some(linux(namespaces(&own.config))),
        labels: own.config.labels.clone(),
        annotations: own.config.annotations.clone(),
        runtime_handler: own.handler.clone(),
    };
    let told = |id: &str| state.into_iter().flat_map(|state| &state.containers).find(|state| state.id == id);
    let container = |inside: &Container| ContainerStatus {
        id: inside.id.clone(),
        metadata: inside.config.metadata.clone(),
        created_at: inside.created_at,
        image: inside.config.image.clone(),
        image_ref: inside.image.clone(),
        image_id: inside.image.clone(),
        labels: inside.config.labels.clone(),
        annotations: inside.config.annotations.clone(),
        mounts: inside.config.mounts.clone(),
        log_path: log_path(own, inside, folder).to_string_lossy().into_owned(),
        resources: Some(ContainerResources { linux: inside.config.linux.clone().and_then(|linux| linux.resources) }),
        ..life(inside, told(&inside.id), is_alive)
    };
    Shown { status, containers: own.containers.iter().map(container).collect() }
}

/// Returns the lifecycle fields of a container's status.
fn life(own: &Container, state: Option<&ContainerState>, is_alive: bool) -> ContainerStatus {
    let ended = |exit_code, reason: &str| ContainerStatus {
        state: Phase::ContainerExited.into(),
        started_at: own.started_at,
        finished_at: own.started_at,
        exit_code,
        reason: reason.to_owned(),
        message: own.failure.clone(),
        ..ContainerStatus::default()
    };
    match state {
        // A container that was running when its shim died never reports an exit.
        Some(state) if is_alive || state.exit.is_some() => process(state),
        _ if !own.failure.is_empty() => ended(NOT_STARTED, "StartError"),
        // A container whose start is in progress still counts as created.
        None if own.started_at == 0 || is_alive => {
            ContainerStatus { state: Phase::ContainerCreated.into(), ..ContainerStatus::default() }
        }
        _ => ended(UNKNOWN, "Unknown"),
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
    fn containers_live_once() {
        use Phase::{ContainerCreated as Created, ContainerExited as Exited, ContainerRunning as Running};
        let told = |started_at, failure: &str, state: Option<PodState>| {
            let own =
                Container { id: "c1".to_owned(), started_at, failure: failure.to_owned(), ..Container::default() };
            let pod = Sandbox { is_ready: true, containers: vec![own], ..Sandbox::default() };
            let own = shown(&pod, state.as_ref(), Path::new("/")).containers.remove(0);
            (own.state(), own.exit_code)
        };
        let (runs, ended) = (vec![container(None)], vec![container(Some(3))]);
        assert_eq!(told(0, "", Some(state(vec![], false))), (Created, 0));
        assert_eq!(told(5, "", Some(state(vec![], false))), (Created, 0), "it is about to start");
        assert_eq!(told(5, "", Some(state(runs.clone(), false))), (Running, 0));
        assert_eq!(told(5, "", Some(state(ended.clone(), false))), (Exited, 3));
        assert_eq!(told(5, "", Some(state(ended, true))), (Exited, 3));
        assert_eq!(told(5, "no such file", Some(state(vec![], false))), (Exited, NOT_STARTED));
        assert_eq!(told(5, "", Some(state(runs, true))), (Exited, UNKNOWN));
        assert_eq!(told(5, "", None), (Exited, UNKNOWN));
        assert_eq!(told(0, "", None), (Created, 0));
    }

    #[test]
    fn a_pod_is_ready_while_it_is_whole() {
        let ready = |is_ready, state: Option<PodState>| {
            let pod = Sandbox { is_ready, ..Sandbox::default() };
            shown(&pod, state.as_ref(), Path::new("/")).status.state() == PodSandboxState::SandboxReady
        };
        assert!(ready(true, Some(state(vec![], false))));
        assert!(!ready(false, Some(state(vec![], false))), "it was stopped");
        assert!(!ready(true, Some(state(vec![], true))) && !ready(true, None));
    }
}
