//! Table tests of the planner and of status generation.

use std::fmt::Write;

use corten_api::api::core::v1::Pod;
use corten_base::Timestamp;
use expect_test::{Expect, expect};
use serde_json::{Value, json};

use super::adopt::restore_probe_results;
use super::images::ImageFailure;
use super::model::{ContainerSlot, ImageState, Observed, PostStart, Sandbox, StopRequest, StopStage, Stopping};
use super::plan::{Action, Plan, plan};
use super::status::status;
use crate::ports::{ContainerState, Exit, Identity};

/// Runtime version.
const RUNTIME: &str = "containerd://1.7.24";

/// A timestamp in Unix seconds.
fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(seconds).expect("a time")
}

fn pod(spec: Value) -> Pod {
    let metadata = json!({"name": "web", "namespace": "demo", "uid": "u", "generation": 1});
    serde_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("a pod")
}

fn one() -> Pod {
    pod(json!({"containers": [{"name": "c", "image": "web:1"}], "terminationGracePeriodSeconds": 30}))
}

fn missing(reason: &'static str, message: &str) -> ImageFailure {
    ImageFailure { reference: "web:1".to_owned(), reason, message: message.to_owned() }
}

fn present() -> ImageState {
    ImageState::Present(Box::default())
}

fn running(attempt: u32) -> ContainerSlot {
    let state = ContainerState {
        id: format!("id{attempt}"),
        name: "c".to_owned(),
        attempt,
        image: "sha256:1".to_owned(),
        mounted: Vec::new(),
        pid: Some(7),
        user: None,
        started_at: at(100),
        exit: None,
    };
    ContainerSlot { newest: Some(state), image: present(), started: true, ready: true, ..ContainerSlot::default() }
}

fn ended(attempt: u32, code: i32, delay: u64) -> ContainerSlot {
    let mut slot = running(attempt);
    slot.record_exit(Exit { code, signal: 0, oom_killed: false, at: at(110) });
    slot.delay = Some(std::time::Duration::from_secs(delay));
    slot
}

/// A container being stopped, with this deadline.
fn ending(stage: StopStage, deadline: i64) -> ContainerSlot {
    ContainerSlot { stopping: Some(Stopping { deadline: at(deadline), stage }), ..running(0) }
}

fn with(slots: impl IntoIterator<Item = (&'static str, ContainerSlot)>) -> Observed {
    let slots = slots.into_iter().map(|(name, slot)| (name.to_owned(), slot)).collect();
    Observed { sandbox: Sandbox::Ready, slots, seen_at: Some(at(100)), ..Observed::default() }
}

fn stopping(observed: Observed, grace: u64) -> Observed {
    let grace = std::time::Duration::from_secs(grace);
    Observed { stop: Some(StopRequest { since: at(120), grace }), ..observed }
}

fn check(pod: &Pod, observed: &Observed, expected: Expect) {
    let plan = plan(pod, observed, at(120));
    let mut text = String::new();
    for action in &plan.actions {
        let _ = writeln!(text, "{action:?}");
    }
    if let Some(wake) = plan.wake {
        let _ = writeln!(text, "wake at {}", wake.as_second());
    }
    expected.assert_eq(&text);
}

#[test]
fn a_new_pod_gets_its_sandbox_then_its_image_then_its_container() {
    check(
        &one(),
        &Observed::default(),
        expect![[r#"
        CreateSandbox
    "#]],
    );
    check(
        &one(),
        &with([]),
        expect![[r#"
        FetchImage("c")
    "#]],
    );
    check(
        &one(),
        &with([("c", ContainerSlot { image: ImageState::Pulling, ..ContainerSlot::default() })]),
        expect![""],
    );
    check(
        &one(),
        &with([("c", ContainerSlot { image: present(), ..ContainerSlot::default() })]),
        expect![[r#"
        Start("c")
    "#]],
    );
    check(&one(), &with([("c", running(0))]), expect![""]);
}

#[test]
fn failures_are_retried_after_backoff() {
    let failed = |until| Observed { sandbox: Sandbox::Failed { until: at(until) }, ..Observed::default() };
    check(
        &one(),
        &failed(121),
        expect![[r#"
        wake at 121
    "#]],
    );
    check(
        &one(),
        &failed(120),
        expect![[r#"
        CreateSandbox
    "#]],
    );
    let image = |until| {
        let (missing, until) = (missing("ErrImagePull", ""), at(until));
        let image = ImageState::Failed { failure: missing, until, recheck_at: until, backing_off: false };
        with([("c", ContainerSlot { image, ..ContainerSlot::default() })])
    };
    check(
        &one(),
        &image(130),
        expect![[r#"
        wake at 130
    "#]],
    );
    check(
        &one(),
        &image(119),
        expect![[r#"
        FetchImage("c")
    "#]],
    );
}

#[test]
fn exited_containers_follow_the_restart_policy() {
    check(
        &one(),
        &with([("c", ended(0, 1, 0))]),
        expect![[r#"
        Start("c")
    "#]],
    );
    check(
        &one(),
        &with([("c", ended(1, 0, 20))]),
        expect![[r#"
        wake at 130
    "#]],
    );
    let policy = |policy: &str| pod(json!({"restartPolicy": policy, "containers": [{"name": "c"}]}));
    check(
        &policy("OnFailure"),
        &with([("c", ended(0, 1, 0))]),
        expect![[r#"
        Start("c")
    "#]],
    );
    // The sandbox is kept until the API server has the terminal phase.
    check(&policy("OnFailure"), &with([("c", ended(0, 0, 0))]), expect![""]);
    check(&policy("Never"), &with([("c", ended(0, 1, 0))]), expect![""]);
    let reported = Observed { final_phase: Some("Failed".to_owned()), ..with([("c", ended(0, 1, 0))]) };
    check(
        &policy("Never"),
        &reported,
        expect![[r#"
        RemoveSandbox
    "#]],
    );
    let done = Observed { sandbox: Sandbox::Absent, ..with([("c", ended(0, 1, 0))]) };
    check(&policy("Never"), &done, expect![""]);
}

#[test]
fn outdated_container_is_stopped_once_the_new_image_is_present() {
    let outdated = |image| with([("c", ContainerSlot { reference: Some("web:0".to_owned()), image, ..running(0) })]);
    check(
        &one(),
        &outdated(ImageState::Unknown),
        expect![[r#"
        FetchImage("c")
    "#]],
    );
    check(&one(), &outdated(ImageState::Pulling), expect![""]);
    check(
        &one(),
        &outdated(present()),
        expect![[r#"
        Stop { container: "c", until: 1970-01-01T00:02:30Z, why: "Container c definition changed, will be restarted" }
    "#]],
    );
}

#[test]
fn a_deleted_pod_stops_within_its_grace_period_and_is_removed() {
    check(
        &one(),
        &stopping(with([("c", running(0))]), 5),
        expect![[r#"
        Stop { container: "c", until: 1970-01-01T00:02:05Z, why: "Stopping container c" }
    "#]],
    );
    let going = |stage, deadline| stopping(with([("c", ending(stage, deadline))]), 5);
    check(
        &one(),
        &going(StopStage::AwaitingSignal, 125),
        expect![[r#"
        Signal("c")
    "#]],
    );
    let signalled = |kill_at| StopStage::Signalled { kill_at: at(kill_at) };
    check(
        &one(),
        &going(signalled(125), 125),
        expect![[r#"
        wake at 125
    "#]],
    );
    check(
        &one(),
        &going(signalled(150), 150),
        expect![[r#"
        Stop { container: "c", until: 1970-01-01T00:02:05Z, why: "Stopping container c" }
        wake at 150
    "#]],
    );
    check(
        &one(),
        &going(signalled(120), 120),
        expect![[r#"
        Kill("c")
    "#]],
    );
    check(&one(), &going(StopStage::Killed, 119), expect![""]);
    check(
        &one(),
        &stopping(with([("c", ended(0, 0, 0))]), 5),
        expect![[r#"
        RemoveSandbox
    "#]],
    );
    let gone = Observed { sandbox: Sandbox::Absent, ..with([("c", ended(0, 0, 0))]) };
    check(
        &one(),
        &stopping(gone, 5),
        expect![[r#"
        Finish
    "#]],
    );
}

#[test]
fn init_containers_run_one_by_one_and_sidecars_stay() {
    let pod = pod(json!({
        "initContainers": [{"name": "side", "restartPolicy": "Always"}, {"name": "init"}],
        "containers": [{"name": "c"}],
    }));
    let ready = || ContainerSlot { image: present(), ..ContainerSlot::default() };
    check(
        &pod,
        &with([("side", ready()), ("init", ready()), ("c", ready())]),
        expect![[r#"
        Start("side")
    "#]],
    );
    check(
        &pod,
        &with([("side", running(0)), ("init", ready()), ("c", ready())]),
        expect![[r#"
        Start("init")
    "#]],
    );
    check(
        &pod,
        &with([("side", running(0)), ("init", ended(0, 0, 0)), ("c", ready())]),
        expect![[r#"
        Start("c")
    "#]],
    );
    check(
        &pod,
        &with([("side", ended(0, 0, 0)), ("init", ended(0, 0, 0)), ("c", running(0))]),
        expect![[r#"
        Start("side")
    "#]],
    );
    let both = with([("side", running(0)), ("init", ended(0, 0, 0)), ("c", running(0))]);
    check(
        &pod,
        &stopping(both, 9),
        expect![[r#"
        Stop { container: "side", until: 1970-01-01T00:02:09Z, why: "Stopping container side" }
        Stop { container: "c", until: 1970-01-01T00:02:09Z, why: "Stopping container c" }
    "#]],
    );
    // A sidecar is signalled after all later containers have exited.
    let waits = || ending(StopStage::AwaitingSignal, 129);
    check(
        &pod,
        &stopping(with([("side", waits()), ("init", ended(0, 0, 0)), ("c", waits())]), 9),
        expect![[r#"
        Signal("c")
    "#]],
    );
    check(
        &pod,
        &stopping(with([("side", waits()), ("init", ended(0, 0, 0)), ("c", ended(0, 0, 0))]), 9),
        expect![[r#"
        Signal("side")
    "#]],
    );
}

#[test]
fn containers_wait_for_the_post_start_hook_of_the_one_before() {
    let hook = json!({"postStart": {"sleep": {"seconds": 1}}});
    let pod = pod(json!({"containers": [{"name": "c", "lifecycle": hook}, {"name": "d"}]}));
    let ready = || ContainerSlot { image: present(), ..ContainerSlot::default() };
    check(
        &pod,
        &with([("c", ready()), ("d", ready())]),
        expect![[r#"
        Start("c")
    "#]],
    );
    let hooked = |post_start| ContainerSlot { post_start, ..running(0) };
    check(&pod, &with([("c", hooked(PostStart::Running)), ("d", ready())]), expect![""]);
    check(
        &pod,
        &with([("c", hooked(PostStart::Done)), ("d", ready())]),
        expect![[r#"
        Start("d")
    "#]],
    );
}

#[test]
fn a_pre_stop_hook_counts_against_the_grace_period() {
    check(
        &one(),
        &stopping(with([("c", ending(StopStage::Hook, 125))]), 5),
        expect![[r#"
        wake at 125
    "#]],
    );
    check(
        &one(),
        &stopping(with([("c", ending(StopStage::Hook, 120))]), 0),
        expect![[r#"
        Signal("c")
    "#]],
    );
    // The process always gets at least two seconds after the signal.
    let mut late = Stopping { deadline: at(120), stage: StopStage::Hook };
    late.mark_signalled(at(120));
    assert_eq!(late.stage, StopStage::Signalled { kill_at: at(122) });
    let mut early = Stopping { deadline: at(150), stage: StopStage::AwaitingSignal };
    early.mark_signalled(at(120));
    assert_eq!(early.stage, StopStage::Signalled { kill_at: at(150) });
    early.shorten(at(125), at(121));
    assert_eq!(early.stage, StopStage::Signalled { kill_at: at(125) });
}

#[test]
fn ephemeral_containers_start_immediately_and_run_once() {
    let pod = pod(json!({
        "initContainers": [{"name": "init"}], "containers": [{"name": "c"}], "ephemeralContainers": [{"name": "debug"}],
    }));
    let ready = || ContainerSlot { image: present(), ..ContainerSlot::default() };
    let init = ContainerSlot { image: ImageState::Pulling, ..ContainerSlot::default() };
    check(
        &pod,
        &with([("init", init), ("debug", ready())]),
        expect![[r#"
        Start("debug")
    "#]],
    );
    check(&pod, &with([("init", ended(0, 0, 0)), ("c", running(0)), ("debug", ended(0, 1, 0))]), expect![""]);
}

#[test]
fn container_restart_rules_override_the_pod_policy() {
    let rule = json!({"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}});
    let with_policy = |policy: &str| {
        let container = json!({"name": "c", "restartPolicy": policy, "restartPolicyRules": [rule]});
        pod(json!({"restartPolicy": "Never", "containers": [container]}))
    };
    let phase = |pod: &Pod, code| super::model::final_phase(pod, &with([("c", ended(0, code, 0))]));
    assert_eq!(phase(&with_policy("Never"), 42), None);
    assert_eq!(phase(&with_policy("Never"), 1), Some("Failed"));
    assert_eq!(phase(&with_policy("OnFailure"), 1), None);
    assert_eq!(phase(&with_policy("OnFailure"), 0), Some("Succeeded"));
}

#[test]
fn replanning_does_not_extend_the_grace_period() {
    let observed = stopping(with([("c", running(0))]), 5);
    let Some(Action::Stop { until, .. }) = plan(&one(), &observed, at(121)).actions.pop() else {
        panic!("it is not stopped");
    };
    let mut progress = Stopping { deadline: until, stage: StopStage::AwaitingSignal };
    progress.mark_signalled(at(121));
    let slot = ContainerSlot { stopping: Some(progress), ..running(0) };
    let again = plan(&one(), &stopping(with([("c", slot)]), 5), at(122));
    assert_eq!(again, Plan { actions: vec![], wake: Some(at(125)) });
}

/// The status as one line per subject.
fn describe(pod: &Pod, observed: &Observed) -> String {
    let status = status(pod, observed, None, &[[192, 0, 2, 1].into()], RUNTIME, at(120));
    let mut text = format!("{}\n", status.phase.unwrap_or_default());
    for container in status.init_container_statuses.iter().chain(&status.container_statuses).flatten() {
        let show = |state: &Option<corten_api::api::core::v1::ContainerState>| {
            let state = state.clone().unwrap_or_default();
            match (state.waiting, state.running, state.terminated) {
                (Some(waiting), ..) => {
                    format!("{} {}", waiting.reason.unwrap_or_default(), waiting.message.unwrap_or_default())
                }
                (_, Some(_), _) => "running".to_owned(),
                (.., Some(ended)) => format!("{} {}", ended.reason.unwrap_or_default(), ended.exit_code),
                _ => "-".to_owned(),
            }
        };
        let (ready, count) = (container.ready, container.restart_count);
        let (state, last) = (show(&container.state), show(&container.last_state));
        let _ = writeln!(text, "{} ready={ready} restarts={count} {} / {}", container.name, state.trim_end(), last);
    }
    for condition in status.conditions.iter().flatten() {
        let why = [condition.reason.as_deref(), condition.message.as_deref()]
            .into_iter()
            .flatten()
            .collect::<Vec<_>>()
            .join(": ");
        let _ = writeln!(text, "{}={} {why}", condition.type_, condition.status);
    }
    text.lines().map(|line| format!("{}\n", line.trim_end())).collect()
}

#[test]
fn scheduled_condition_follows_the_generation() {
    let mut pod = one();
    pod.metadata.generation = Some(7);
    let scheduled = serde_json::json!({"conditions": [{"type": "PodScheduled", "status": "True"}]});
    pod.status = serde_json::from_value(scheduled).ok();
    let status = status(&pod, &Observed::default(), None, &[[192, 0, 2, 1].into()], RUNTIME, at(120));
    let scheduled = status.conditions.into_iter().flatten().find(|condition| condition.type_ == "PodScheduled");
    assert_eq!(scheduled.and_then(|condition| condition.observed_generation), Some(7));
}

#[test]
fn status_reports_phase_container_states_and_conditions() {
    expect![[r#"
        Pending
        c ready=false restarts=0 ContainerCreating / -
        PodReadyToStartContainers=False
        Initialized=True
        Ready=False ContainersNotReady: containers with unready status: [c]
        ContainersReady=False ContainersNotReady: containers with unready status: [c]
        PodScheduled=True
    "#]]
    .assert_eq(&describe(&one(), &Observed { seen_at: Some(at(100)), ..Observed::default() }));
    expect![[r#"
        Running
        c ready=true restarts=0 running / -
        PodReadyToStartContainers=True
        Initialized=True
        Ready=True
        ContainersReady=True
        PodScheduled=True
    "#]]
    .assert_eq(&describe(&one(), &with([("c", running(0))])));
    expect![[r#"
        Running
        c ready=false restarts=2 CrashLoopBackOff back-off 20s restarting failed container=c pod=web_demo(u) / Error 1
        PodReadyToStartContainers=True
        Initialized=True
        Ready=False ContainersNotReady: containers with unready status: [c]
        ContainersReady=False ContainersNotReady: containers with unready status: [c]
        PodScheduled=True
    "#]]
    .assert_eq(&describe(&one(), &with([("c", ended(2, 1, 20))])));
    let failed = ImageState::Failed {
        failure: missing("ImagePullBackOff", "Back-off pulling image \"web:1\""),
        until: at(130),
        recheck_at: at(130),
        backing_off: true,
    };
    expect![[r#"
        Pending
        c ready=false restarts=0 ImagePullBackOff Back-off pulling image "web:1" / -
        PodReadyToStartContainers=True
        Initialized=True
        Ready=False ContainersNotReady: containers with unready status: [c]
        ContainersReady=False ContainersNotReady: containers with unready status: [c]
        PodScheduled=True
    "#]]
    .assert_eq(&describe(&one(), &with([("c", ContainerSlot { image: failed, ..ContainerSlot::default() })])));
    let never = pod(json!({"restartPolicy": "Never", "containers": [{"name": "c"}]}));
    expect![[r#"
        Succeeded
        c ready=false restarts=0 Completed 0 / -
        PodReadyToStartContainers=True
        Initialized=True PodCompleted
        Ready=False PodCompleted
        ContainersReady=False PodCompleted
        PodScheduled=True
    "#]]
    .assert_eq(&describe(&never, &with([("c", ended(0, 0, 0))])));
    expect![[r#"
        Failed
        c ready=false restarts=0 Error 3 / -
        PodReadyToStartContainers=True
        Initialized=True
        Ready=False PodFailed
        ContainersReady=False PodFailed
        PodScheduled=True
    "#]]
    .assert_eq(&describe(&never, &with([("c", ended(0, 3, 0))])));
}

#[test]
fn a_container_stopped_for_replacement_is_reported_as_waiting() {
    let never = pod(json!({"restartPolicy": "Never", "containers": [{"name": "c"}]}));
    let text = describe(&never, &with([("c", ContainerSlot { force_restart: true, ..ended(0, 0, 0) })]));
    assert!(text.starts_with("Running\nc ready=false restarts=0 ContainerCreating / Completed 0\n"), "{text}");
}

#[test]
fn a_pod_is_ready_once_its_readiness_gates_pass() {
    let gates = json!([{"conditionType": "one"}, {"conditionType": "two"}]);
    let mut pod = pod(json!({"containers": [{"name": "c"}], "readinessGates": gates}));
    let mut ready = |one: &str| {
        let conditions = json!([{"type": "one", "status": one}, {"type": "two", "status": "True"}]);
        pod.status = serde_json::from_value(json!({"conditions": conditions})).expect("a status");
        let text = describe(&pod, &with([("c", running(0))]));
        text.lines().filter(|line| line.contains("Ready=")).collect::<Vec<_>>().join("; ")
    };
    assert_eq!(ready("True"), "Ready=True; ContainersReady=True");
    let why = "the status of pod readiness gate \"one\" is not \"True\", but False";
    assert_eq!(ready("False"), format!("Ready=False ReadinessGatesNotReady: {why}; ContainersReady=True"));
    pod.status = None;
    let text = describe(&pod, &with([("c", running(0))]));
    assert!(text.contains("corresponding condition of pod readiness gate \"two\" does not exist."), "{text}");
}

#[test]
fn status_reports_container_user_and_volume_mounts() {
    let mounts = json!([
        {"name": "a", "mountPath": "/a"},
        {"name": "a", "mountPath": "/b", "readOnly": true},
        {"name": "a", "mountPath": "/c", "readOnly": true, "recursiveReadOnly": "IfPossible"},
    ]);
    let pod = pod(json!({"containers": [{"name": "c", "image": "web:1", "volumeMounts": mounts}]}));
    let mut slot = running(0);
    let user = Identity { uid: 7, gid: 8, groups: vec![8, 9] };
    slot.newest = slot.newest.map(|newest| ContainerState { user: Some(user), ..newest });
    let status = status(&pod, &with([("c", slot)]), None, &[[192, 0, 2, 1].into()], RUNTIME, at(120));
    let reported = json!(status.container_statuses.and_then(|all| all.into_iter().next()));
    assert_eq!(reported["user"], json!({"linux": {"uid": 7, "gid": 8, "supplementalGroups": [8, 9]}}));
    assert_eq!(reported["containerID"], "containerd://id0");
    let expected = json!([
        {"name": "a", "mountPath": "/a"},
        {"name": "a", "mountPath": "/b", "readOnly": true, "recursiveReadOnly": "Disabled"},
        {"name": "a", "mountPath": "/c", "readOnly": true, "recursiveReadOnly": "Enabled"},
    ]);
    assert_eq!(reported["volumeMounts"], expected);
}

#[test]
fn node_shutdown_fails_a_pod_without_deleting_it() {
    let shutdown = Some(StopRequest { since: at(120), grace: std::time::Duration::from_secs(5) });
    let going = Observed { shutdown, ..with([("c", running(0))]) };
    check(
        &one(),
        &going,
        expect![[r#"
        Stop { container: "c", until: 1970-01-01T00:02:05Z, why: "Stopping container c" }
    "#]],
    );
    assert!(describe(&one(), &going).starts_with("Running\n"), "as long as something runs");
    let over = Observed { shutdown, ..with([("c", ended(0, 0, 0))]) };
    // Neither started again nor removed from the API.
    check(&one(), &over, expect![""]);
    expect![[r#"
        Failed
        c ready=false restarts=0 Completed 0 / -
        PodReadyToStartContainers=True
        Initialized=True
        Ready=False PodFailed
        ContainersReady=False PodFailed
        DisruptionTarget=True TerminationByKubelet: Pod was terminated in response to imminent node shutdown.
        PodScheduled=True
    "#]]
    .assert_eq(&describe(&one(), &over));
}

#[test]
fn probe_results_are_restored_only_for_running_containers() {
    for (slot, id, recalled) in [(running(1), "id1", true), (running(1), "id0", false), (ended(1, 0, 0), "id1", false)]
    {
        let mut observed = with([("c", ContainerSlot { ready: false, started: false, ..slot })]);
        let reported = json!({"containerStatuses": [{"name": "c", "image": "i", "imageID": "", "restartCount": 1,
            "containerID": format!("containerd://{id}"), "ready": true, "started": true}]});
        restore_probe_results(&mut observed, &serde_json::from_value(reported).expect("a status"));
        let slot = &observed.slots["c"];
        assert_eq!((slot.ready, slot.started), (recalled, recalled), "{id}");
    }
}

fn limited(name: &str, cpu: &str) -> Value {
    json!({"name": name, "resources": {"requests": {"cpu": cpu}, "limits": {"cpu": cpu}}})
}

/// The state of a pod whose first container runs with the resources of this spec.
fn running_as(pod: &Pod, name: &'static str) -> Observed {
    let mut slot = running(0);
    slot.record_resources(pod, crate::api_pod::regular_containers(pod).next().expect("a container"));
    Observed { limits: Some(crate::resources::pod(pod)), ..with([(name, slot)]) }
}

fn actions(pod: &Pod, observed: &Observed) -> Vec<Action> {
    plan(pod, observed, at(120)).actions
}

#[test]
fn a_running_init_container_is_resized_in_place() {
    let sized = |cpu| pod(json!({"initContainers": [limited("init", cpu)], "containers": [limited("c", "1")]}));
    let (before, after) = (running_as(&sized("20m"), "init"), running_as(&sized("25m"), "init"));
    assert_eq!(actions(&sized("25m"), &before), [Action::Resize]);
    assert_eq!(actions(&sized("25m"), &after), []);
    for (observed, cpu, is_in_progress) in [(before, "20m", true), (after, "25m", false)] {
        let reported = json!(status(&sized("25m"), &observed, None, &[], RUNTIME, at(120)));
        let init = &reported["initContainerStatuses"][0];
        assert_eq!([&init["resources"]["limits"]["cpu"], &init["allocatedResources"]["cpu"]], [cpu, "25m"]);
        assert_eq!(describe(&sized("25m"), &observed).contains("PodResizeInProgress=True"), is_in_progress);
    }
}

#[test]
fn the_pod_shrinks_only_after_a_restarting_container_has_exited() {
    let sized = |cpu| {
        let mut container = limited("c", cpu);
        container["resizePolicy"] = json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
        pod(json!({"containers": [container]}))
    };
    let mut observed = running_as(&sized("500m"), "c");
    std::assert_matches!(actions(&sized("600m"), &observed)[..], [Action::Resize, Action::Stop { .. }]);
    std::assert_matches!(actions(&sized("400m"), &observed)[..], [Action::Stop { .. }]);
    observed.slots.insert("c".to_owned(), ended(0, 0, 0));
    assert_eq!(actions(&sized("400m"), &observed), [Action::Resize, Action::Start("c".to_owned())]);
}

#[test]
fn a_pod_level_resize_reaches_the_containers_that_inherit_the_limit() {
    let sized = |memory: &str, container: &Value| {
        pod(json!({"resources": {"limits": {"memory": memory}}, "containers": [container]}))
    };
    let restart = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
    for (container, expected) in [
        (json!({"name": "c"}), (true, false)),
        (json!({"name": "c", "resizePolicy": restart}), (false, true)),
        (json!({"name": "c", "resizePolicy": restart, "resources": {"limits": {"memory": "1Mi"}}}), (false, false)),
    ] {
        let (slot, pod) = (&running_as(&sized("1Gi", &container), "c").slots["c"], sized("2Gi", &container));
        let spec = &pod.spec.as_ref().expect("a spec").containers[0];
        let found = (super::resize::resizes_in_place(&pod, spec, slot), slot.restart_reason(&pod, spec).is_some());
        assert_eq!(found, expected, "{container}");
    }
}

#[test]
fn the_terminal_phase_waits_for_the_last_container() {
    let job = pod(json!({
        "restartPolicy": "Never",
        "initContainers": [{"name": "side", "restartPolicy": "Always"}], "containers": [{"name": "c"}],
    }));
    let phase = |observed: &Observed| {
        let status = status(&job, observed, None, &[], RUNTIME, at(120));
        format!("{} {}", status.phase.unwrap_or_default(), status.reason.unwrap_or_default())
    };
    assert_eq!(phase(&with([("side", running(0)), ("c", ended(0, 0, 0))])), "Running ");
    assert_eq!(phase(&with([("side", ended(0, 143, 0)), ("c", ended(0, 0, 0))])), "Succeeded ");
    let late = |slot| Observed { deadline_exceeded: true, ..with([("side", ended(0, 0, 0)), ("c", slot)]) };
    assert_eq!(phase(&late(running(0))), "Running ");
    assert!(describe(&job, &late(running(0))).contains("\nReady=False PodFailed\n"));
    assert_eq!(phase(&late(ended(0, 143, 0))), "Failed DeadlineExceeded");
}

#[test]
fn containers_that_were_due_to_start_are_terminated_with_their_pod() {
    let mut pod = pod(json!({"initContainers": [{"name": "a"}, {"name": "b"}], "containers": [{"name": "c"}]}));
    let (done, unknown, waiting) = ("Completed 0", "ContainerStatusUnknown 137", "PodInitializing");
    for (slots, expected) in [
        (vec![], [unknown, waiting, waiting]),
        (vec![("a", ended(0, 0, 0))], [done, waiting, waiting]),
        (vec![("a", ended(0, 0, 0)), ("b", ended(0, 0, 0))], [done, done, unknown]),
    ] {
        pod.status = None;
        let mut observed = stopping(with(slots), 5);
        let text = describe(&pod, &observed);
        let states = text.lines().filter_map(|line| line.split_once("restarts=0 ")?.1.strip_suffix(" / -"));
        assert_eq!(Vec::from_iter(states), expected);
        // The status stays the same once it has been written.
        pod.status = Some(status(&pod, &observed, None, &[], RUNTIME, at(120)));
        observed.final_phase = Some("Failed".to_owned());
        assert_eq!(describe(&pod, &observed), text);
    }
}

#[test]
fn a_sidecar_does_not_wait_for_an_ephemeral_container() {
    let pod = pod(json!({
        "initContainers": [{"name": "side", "restartPolicy": "Always"}], "containers": [{"name": "c"}],
        "ephemeralContainers": [{"name": "debug"}],
    }));
    let debug = ending(StopStage::Signalled { kill_at: at(129) }, 129);
    let slots = [("side", ending(StopStage::AwaitingSignal, 129)), ("c", ended(0, 0, 0)), ("debug", debug)];
    assert_eq!(actions(&pod, &stopping(with(slots), 9)), [Action::Signal("side".to_owned())]);
}
