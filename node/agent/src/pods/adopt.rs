//! Reconstructs a worker's initial state. Pure.
//!
//! The runtime reports what is running. What it has lost, as after a reboot, is recovered from the pod status.

use corten_api::api::core::v1::{
    Container, ContainerState as ApiState, ContainerStateTerminated, ContainerStatus, LinuxContainerUser, Pod,
    PodStatus,
};
use corten_base::Timestamp;

use super::model::{ContainerSlot, Observed, Sandbox, TerminationInfo, restarts_all};
use super::status::{ALL_RESTARTING, CONTAINERS_STARTING};
use super::worker::{SIGKILL, UNKNOWN_EXIT_CODE};
use crate::api_pod::{ContainerKind, containers};
use crate::ports::{ContainerState, Exit, Identity, PodState};
use crate::resources;

/// Returns the state of a pod that this agent sees for the first time. `found` is what an earlier agent left in the
/// runtime.
pub(super) fn adopt(pod: &Pod, found: Option<PodState>, now: Timestamp) -> Observed {
    let status = pod.status.clone().unwrap_or_default();
    let restarting = status
        .conditions
        .iter()
        .flatten()
        .find(|condition| condition.type_ == ALL_RESTARTING && condition.status == "True")
        .cloned();
    let all_ended =
        restarting.as_ref().is_some_and(|condition| condition.reason.as_deref() == Some(CONTAINERS_STARTING));
    let mut observed = Observed {
        seen_at: status.start_time.as_ref().map(|time| time.0).or(Some(now)),
        restarting_all: restarting.is_some() && !all_ended,
        final_phase: status.phase.filter(|phase| phase == "Succeeded" || phase == "Failed"),
        ips: status.pod_ips.iter().flatten().filter_map(|pod_ip| pod_ip.ip.parse().ok()).collect(),
        ..Observed::default()
    };
    let lists = [status.container_statuses, status.init_container_statuses, status.ephemeral_container_statuses];
    let statuses: Vec<_> = lists.into_iter().flatten().flatten().collect();
    for status in &statuses {
        observed.slots.insert(status.name.clone(), slot_from_status(status, now));
    }
    let Some(mut found) = found else { return observed };
    // The sandbox is either recreated idempotently or removed; in both cases the planner must know that it exists.
    observed.sandbox = Sandbox::Failed { until: now };
    observed.limits = Some(resources::pod(pod));
    for container in found.containers.iter_mut().filter(|container| container.name.is_empty()) {
        // The runtime knows only the id; the status has the rest.
        let mut newest = observed.slots.values().filter_map(|slot| slot.newest.as_ref());
        if let Some(state) = newest.find(|state| state.id == container.id) {
            *container = ContainerState { exit: container.exit.take(), ..state.clone() };
        }
    }
    found.containers.sort_by_key(|container| container.attempt);
    let broken = found.broken;
    for (kind, container) in pod.spec.iter().flat_map(containers) {
        let attempts: Vec<ContainerState> =
            found.containers.iter().filter(|state| state.name == container.name).cloned().collect();
        let status = statuses.iter().find(|status| status.name == container.name);
        let slot = observed.slots.entry(container.name.clone()).or_default();
        let newest = slot.newest.as_ref().map(|newest| newest.attempt);
        // For containers of a lost shim, only the status remains.
        if attempts.last().is_none_or(|last| newest.is_some_and(|newest| newest > last.attempt)) {
            continue;
        }
        *slot = slot_from_runtime(&container, attempts, status, broken, now);
        slot.record_resources(pod, &container);
        let Some(newest) = slot.newest.as_ref().filter(|_| kind != ContainerKind::Ephemeral) else { continue };
        let ran = status.and_then(|status| status.state.as_ref()).is_some_and(|state| state.running.is_some());
        let since = restarting.as_ref().and_then(|condition| condition.last_transition_time.as_ref());
        if all_ended && newest.exit.is_some() && since.is_some_and(|since| newest.started_at < since.0) {
            (slot.stale, slot.force_restart) = (true, true);
        } else if ran && newest.exit.as_ref().is_some_and(|exit| restarts_all(&container, exit.code)) {
            // It exited while no agent was running.
            observed.restarting_all = true;
        }
    }
    observed
}

/// Adopts containers that neither the status nor an unresponsive runtime could name when the worker began, so that they
/// are not started a second time.
pub(super) fn adopt_missed(observed: &mut Observed, pod: &Pod, found: &PodState, now: Timestamp) {
    for container in &found.containers {
        let known = observed.slots.get(&container.name).and_then(|slot| slot.newest.as_ref());
        if known.is_none_or(|known| known.attempt < container.attempt) {
            observed.slots.extend(adopt(pod, Some(found.clone()), now).slots.remove_entry(&container.name));
        }
    }
}

/// Builds the slot of a container that the runtime knows.
fn slot_from_runtime(
    container: &Container,
    mut attempts: Vec<ContainerState>,
    status: Option<&ContainerStatus>,
    broken: bool,
    now: Timestamp,
) -> ContainerSlot {
    let newest = attempts.pop();
    let mut slot = ContainerSlot { previous: attempts.pop(), stale: broken, ..ContainerSlot::default() };
    let Some(newest) = newest else { return slot };
    let reported = |id: &str| {
        let status = status?;
        let ends = [&status.state, &status.last_state].into_iter().flatten();
        ends.filter_map(|state| state.terminated.as_ref()).find(|end| strip_scheme(end.container_id.as_ref()) == id)
    };
    slot.termination = reported(&newest.id).map(termination_info).unwrap_or_default();
    slot.previous_termination =
        slot.previous.as_ref().and_then(|previous| reported(&previous.id)).map(termination_info).unwrap_or_default();
    let same = status.filter(|status| strip_scheme(status.container_id.as_ref()) == newest.id);
    // Without a probe, nothing would set these later.
    slot.started = container.startup_probe.is_none() || same.is_some_and(|status| status.started == Some(true));
    slot.ready = container.readiness_probe.is_none() || same.is_some_and(|status| status.ready);
    slot.reference = same.map(|status| status.image.clone());

    let exit = newest.exit.clone();
    slot.newest = Some(newest);
    if let Some(exit) = exit {
        slot.record_exit(exit);
    } else if broken {
        slot.record_exit(Exit { code: UNKNOWN_EXIT_CODE, signal: SIGKILL, oom_killed: false, at: now });
    }
    slot
}

/// Builds a slot from the status alone. A container reported as running is treated as terminated with an unknown
/// status.
fn slot_from_status(status: &ContainerStatus, now: Timestamp) -> ContainerSlot {
    let attempt = u32::try_from(status.restart_count).unwrap_or(0);
    let state = status.state.clone().unwrap_or_default();
    let last = status.last_state.as_ref().and_then(|state| state.terminated.clone());
    let id = status.container_id.clone();
    let (newest, previous) = match state {
        ApiState { terminated: Some(end), .. } => (Some(end), last),
        ApiState { running: Some(running), .. } => {
            let end = ContainerStateTerminated {
                exit_code: UNKNOWN_EXIT_CODE,
                reason: Some("ContainerStatusUnknown".to_owned()),
                message: Some("The container could not be located when the pod was started again".to_owned()),
                started_at: running.started_at,
                finished_at: Some(corten_api::meta::Time(now)),
                container_id: id,
                ..ContainerStateTerminated::default()
            };
            (Some(end), last)
        }
        // It was waiting to be restarted.
        _ => (last, None),
    };
    let state = |end: &ContainerStateTerminated, attempt: u32| ContainerState {
        id: strip_scheme(end.container_id.as_ref()).to_owned(),
        name: status.name.clone(),
        attempt,
        image: status.image_id.clone(),
        mounted: Vec::new(),
        pid: None,
        user: status.user.as_ref().and_then(|user| user.linux.as_ref()).map(identity),
        started_at: end.started_at.as_ref().map_or(now, |time| time.0),
        exit: Some(Exit {
            code: end.exit_code,
            signal: end.signal.unwrap_or(0),
            oom_killed: end.reason.as_deref() == Some("OOMKilled"),
            at: end.finished_at.as_ref().map_or(now, |time| time.0),
        }),
    };
    ContainerSlot {
        stale: true,
        reference: newest.is_some().then(|| status.image.clone()),
        termination: newest.as_ref().map(termination_info).unwrap_or_default(),
        previous_termination: previous.as_ref().map(termination_info).unwrap_or_default(),
        newest: newest.map(|end| state(&end, attempt)),
        previous: previous.map(|end| state(&end, attempt.saturating_sub(1))),
        ..ContainerSlot::default()
    }
}

fn identity(user: &LinuxContainerUser) -> Identity {
    let number = |id: i64| u32::try_from(id).unwrap_or_default();
    let groups = user.supplemental_groups.iter().flatten().copied().map(number).collect();
    Identity { uid: number(user.uid), gid: number(user.gid), groups }
}

fn termination_info(end: &ContainerStateTerminated) -> TerminationInfo {
    TerminationInfo { reason: end.reason.clone(), message: end.message.clone() }
}

/// Restores the probe results of running containers from a status that became available only after adoption.
pub(super) fn restore_probe_results(observed: &mut Observed, status: &PodStatus) {
    let statuses = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
    for reported in statuses {
        let Some(slot) = observed.slots.get_mut(&reported.name) else { continue };
        let still_runs = |newest: &ContainerState| {
            newest.exit.is_none() && newest.id == strip_scheme(reported.container_id.as_ref())
        };
        if slot.newest.as_ref().is_some_and(still_runs) {
            slot.ready |= reported.ready;
            slot.started |= reported.started == Some(true);
        }
    }
}

fn strip_scheme(id: Option<&String>) -> &str {
    let id = id.map(String::as_str).unwrap_or_default();
    id.split_once("://").map_or(id, |(_, id)| id)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn containers_of_an_unresponsive_shim_are_adopted_by_status_or_later() {
        let pod = crate::testing::pod(json!({
            "spec": {"containers": [{"name": "a"}, {"name": "b"}]},
            "status": {"containerStatuses": [{"name": "a", "containerID": "corten://1", "restartCount": 0,
                "image": "i", "imageID": "i", "ready": true, "state": {"running": {}}}]},
        }));
        let now = Timestamp::default();
        let container = |(id, name): (&str, &str)| ContainerState {
            id: id.to_owned(),
            name: name.to_owned(),
            attempt: 0,
            image: String::new(),
            mounted: Vec::new(),
            pid: None,
            user: None,
            started_at: now,
            exit: None,
        };
        let found = |containers: [(&str, &str); 2]| {
            let (uid, namespace, name) = Default::default();
            PodState { uid, namespace, name, netns: None, containers: containers.map(container).into(), broken: false }
        };
        let running = |observed: &Observed| ["a", "b"].map(|name| observed.slots[name].is_running());
        let mut observed = adopt(&pod, Some(found([("1", ""), ("2", "")])), now);
        assert_eq!(running(&observed), [true, false]);
        adopt_missed(&mut observed, &pod, &found([("1", "a"), ("2", "b")]), now);
        assert_eq!(running(&observed), [true, true]);
    }
}
