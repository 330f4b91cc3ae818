//! Pods: finds the stage at which a pod is held up.

use corten_client::EventCode;

use super::containers::Container;
use super::finding::Diagnosis;
use super::text;
use super::{CLAIM, Context, NODE, STUCK_SECONDS, containers, network_policies, nodes, probes, references, scheduling};
use crate::messages::nodes::Eviction;
use crate::messages::{self, Code};
use crate::object::Object;
use crate::optional::{OrEmpty, time};
use crate::report::{Cause, Finding, Source};
use crate::snapshot::Lookup;

/// How long a pod may be created without an error. Pulling a large image is slow.
const START_SECONDS: i64 = 600;

pub(super) fn examine<'a>(cx: &Context<'a>, pod: &'a Object) -> Diagnosis {
    match pod.phase() {
        "Succeeded" if cx.is_targeted => {
            return Container::all(pod).find_map(|it| super::logged_errors::examine(cx, it)).unwrap_or_default();
        }
        "Succeeded" => return Diagnosis::default(),
        "Failed" => return failed(cx, pod),
        _ if pod.pod.node.is_empty() => return scheduling::examine(cx, pod),
        _ => {}
    }
    if let Some(finding) = containers::tiny_memory_limit(pod) {
        return finding.into();
    }
    // Whatever else goes wrong follows from a volume that cannot be used.
    if let Some(claim) =
        cx.claims_of(pod).find(|claim| pod.pod.ready_since.is_none() && super::storage::is_waiting(cx, claim))
    {
        return cx.examine(claim);
    }
    // After a restart of its node, a pod stays in this phase while its volumes are mounted again.
    if pod.phase() == "Running"
        && pod.condition("PodReadyToStartContainers").status == "False"
        && let Some(finding) = sandbox_failure(cx, pod)
    {
        return finding.into();
    }
    let mut diagnosis = containers::examine(cx, pod);
    let is_failing = |finding: &Finding| {
        use Cause::{CrashLoop, InitContainerFailed, InitContainerStuck, ReadinessProbeFailed};
        matches!(finding.cause, CrashLoop | InitContainerFailed | InitContainerStuck | ReadinessProbeFailed)
    };
    if diagnosis.findings.iter().any(is_failing) {
        diagnosis.findings.extend(network_policies::blocked_dns(cx, pod));
        diagnosis.findings.extend(super::storage::full_claims(cx, pod));
    }
    if diagnosis.has_errors() || pod.pod.ready_since.is_some() {
        return diagnosis;
    }
    diagnosis.merge(unready(cx, pod));
    diagnosis
}

/// Returns the findings of the claims that a pod waits for.
pub(super) fn claims<'a>(cx: &Context<'a>, pod: &'a Object) -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    for name in &pod.pod.claims {
        match cx.get(CLAIM, &pod.namespace, name) {
            Lookup::Found(claim) if claim.deleted.is_some() => diagnosis.add(
                Finding::new(Cause::MissingClaim, pod, format!("PersistentVolumeClaim {name:?} is being deleted."))
                    .with(Source::Spec, format!("a volume uses claim {name}"))
                    .next("Create the claim again when its deletion has finished."),
            ),
            Lookup::Found(claim) if claim.phase() == "Bound" && !super::storage::is_unavailable(claim) => {}
            Lookup::Found(claim) => diagnosis.merge(cx.examine(claim)),
            Lookup::Missing if cx.since(pod.created) >= super::SETTLE_SECONDS => diagnosis.add(
                Finding::new(Cause::MissingClaim, pod, format!("PersistentVolumeClaim {name:?} does not exist."))
                    .lacking(CLAIM.1, name)
                    .with(Source::Spec, format!("a volume uses claim {name}"))
                    .next(format!("Create the claim in namespace {}.", pod.namespace))
                    .next(text::edit(pod, "Or correct claimName")),
            ),
            Lookup::Missing | Lookup::Unknown => diagnosis.is_progressing = true,
        }
    }
    diagnosis
}

/// Examines a scheduled pod that is not ready although none of its containers reports a failure.
fn unready<'a>(cx: &Context<'a>, pod: &'a Object) -> Diagnosis {
    let changes = ["PodScheduled", "Initialized", "Ready"].map(|name| pod.condition(name).last_transition_time);
    let age = cx.since(changes.into_iter().max().flatten().or(pod.created));
    let has_ready_containers = pod.has_condition("ContainersReady");
    let ready = pod.condition("Ready");
    if has_ready_containers && ready.reason == "ReadinessGatesNotReady" {
        if cx.since(pod.condition("ContainersReady").last_transition_time) < STUCK_SECONDS {
            return Diagnosis::progressing();
        }
        let summary = "The containers are ready, but a readiness gate is not.";
        return Finding::new(Cause::ReadinessGatePending, pod, summary)
            .with_condition(ready)
            .next("Check the controller that sets this condition.")
            .next(text::edit(pod, "If there is none, remove readinessGates"))
            .into();
    }
    if has_ready_containers || cx.since(pod.created) >= STUCK_SECONDS {
        let node = node_failure(cx, pod);
        if node.has_findings() {
            return node;
        }
    }
    if pod.phase() != "Pending" || Container::all(pod).any(|container| container.is_running()) {
        return left_running(cx, pod).or_else(|| stalled(cx, pod, age)).map_or_else(Diagnosis::progressing, Into::into);
    }
    if !pod.has_condition("PodReadyToStartContainers") {
        let mut diagnosis = claims(cx, pod);
        if !diagnosis.has_findings() {
            diagnosis.findings.extend(sandbox_failure(cx, pod));
        }
        if diagnosis.has_findings() {
            return diagnosis;
        }
    }
    if age < START_SECONDS {
        return Diagnosis::progressing();
    }
    Finding::new(Cause::StartFailed, pod, "The containers have not started, and the node reports no error.")
        .warning()
        .with(Source::Status, format!("waiting on node {} for {}", pod.pod.node, text::duration(age)))
        .next(format!(
            "See whether an image is still being pulled, or a postStart hook is running: {}.",
            text::describe(pod)
        ))
        .into()
}

/// Reports a container that keeps a pod from completing after another has done its work.
fn left_running(cx: &Context<'_>, pod: &Object) -> Option<Finding> {
    let main = || Container::all(pod).filter(|container| !container.is_init && !container.is_sidecar());
    let (done, exit) =
        main().find_map(|container| Some((container, container.exit().filter(|exit| exit.exit_code == 0)?)))?;
    let running = main().find(Container::is_running)?;
    let seconds = cx.since(time(&exit.finished_at));
    // A server does not end by itself, but another container may still be working.
    let is_server = || cx.listeners(pod, "TCP").is_some_and(|listeners| !listeners.0.is_empty());
    (seconds >= START_SECONDS || seconds >= STUCK_SECONDS && is_server()).then(|| {
        running
            .finding(
                Cause::NotProgressing,
                format!("keeps running after {:?} has finished, so the pod does not complete", done.name),
            )
            .warning()
            .with(Source::Status, format!("{} finished {} ago", done.name, text::duration(seconds)))
            .next(text::edit(pod, "If it is a sidecar, move it to initContainers with restartPolicy: Always"))
    })
}

/// Reports a pod that has been unready for `age` seconds, if that is far longer than its probes allow.
fn stalled(cx: &Context<'_>, pod: &Object, age: i64) -> Option<Finding> {
    let running = Container::all(pod).filter(Container::is_running);
    let seconds = running.map(|container| container.running_seconds(cx)).fold(age, i64::min);
    let allowed = Container::all(pod).map(probes::allowed_seconds).fold(START_SECONDS, i64::saturating_add);
    let is_reported =
        pod.phase() == "Pending" && Container::all(pod).any(|container| container.is_init && container.is_running());
    (seconds >= allowed && !is_reported && cx.get(NODE, "", &pod.pod.node).found().is_some()).then(|| {
        Finding::new(Cause::NotProgressing, pod, "The pod does not become ready, and no container reports an error.")
            .warning()
            .with_condition(pod.condition("Ready"))
            .with_event(cx.warnings(pod).first())
            .next(format!("See what it waits for: {}.", text::describe(pod)))
    })
}

/// Returns a finding if the pod's node is gone or not ready.
pub(super) fn node_failure<'a>(cx: &Context<'a>, pod: &'a Object) -> Diagnosis {
    let name = pod.pod.node.as_str();
    match cx.get(NODE, "", name) {
        Lookup::Found(node) if !nodes::is_ready(node) => cx.examine(node),
        Lookup::Missing => Finding::new(Cause::NodeNotReady, pod, format!("The pod's node {name:?} does not exist."))
            .with(Source::Spec, format!("nodeName: {name}"))
            .next(text::edit(pod, "Remove or correct nodeName"))
            .into(),
        _ => Diagnosis::default(),
    }
}

/// Volumes and the sandbox report their failures only in events.
fn sandbox_failure(cx: &Context<'_>, pod: &Object) -> Option<Finding> {
    let reasons = ["FailedMount", "FailedAttachVolume", "FailedMapVolume", "FailedCreatePodSandBox"];
    let event = cx.warnings(pod).iter().find(|event| reasons.contains(&event.reason.as_str()))?;
    let node = text::word(&pod.pod.node);
    let finding = references::missing(pod, &event.message).unwrap_or_else(|| {
        if event.reason == "FailedCreatePodSandBox" {
            return Finding::new(Cause::StartFailed, pod, "The node cannot create the pod's sandbox.")
                .next(format!("Run `corten doctor` on node {node}, unless the message names a field of the pod."));
        }
        if let Some(EventCode::VolumeDataMissing { path }) = event.code() {
            let path = text::word(path.to_str().unwrap_or_default());
            let image = path.strip_suffix(".img");
            let volume = image.unwrap_or(path).rsplit('/').next();
            let is_lost = |claim: &&Object| claim.as_claim().spec.volume_name.as_deref() == volume;
            let claim = cx.claims_of(pod).find(is_lost).map_or("CLAIM", |claim| text::word(&claim.name));
            let restore =
                format!("corten backup restore latest --namespace {} --claim {claim}", text::word(&pod.namespace));
            let create = image.map_or_else(|| format!("run `mkdir -p -m 777 {path}` there, or "), |_| String::new());
            return Finding::new(Cause::VolumeMountFailed, pod, format!("A volume's data is missing on node {node}."))
                .next(format!("Restore it with `{restore}` on a server, or put a copy at {path} on that node."))
                .next(format!("Or accept the loss and start empty: {create}delete the claim and the pod."));
        }
        let volume = messages::nodes::volume(&event.message);
        let volume = volume.map_or_else(|| "A volume".to_owned(), |name| format!("Volume {name:?}"));
        Finding::new(Cause::VolumeMountFailed, pod, format!("{volume} cannot be mounted."))
            .next(format!("Make its source available on node {node}."))
            .next(text::edit(pod, "Or correct the volume"))
    });
    Some(finding.with_event(Some(event)))
}

fn failed<'a>(cx: &Context<'a>, pod: &'a Object) -> Diagnosis {
    let (reason, message) = (pod.as_pod().status.reason.or_empty(), pod.as_pod().status.message.or_empty());
    let finding = if reason == "Evicted" {
        let change = match Eviction::find(message) {
            Some(Eviction::Memory) => "Raise the memory request to what the pod uses",
            Some(Eviction::StorageLimit) => "Write less to local storage, or raise the limit that was exceeded",
            None => "Free resources on the node, or request what the pod uses",
        };
        Finding::new(Cause::Evicted, pod, "The node evicted the pod.").next(text::edit(pod, change))
    } else {
        let containers = if reason.is_empty() { containers::examine(cx, pod) } else { Diagnosis::default() };
        if containers.has_findings() {
            return containers;
        }
        let finding = Finding::new(Cause::PodFailed, pod, "The pod failed.");
        let step = match reason {
            "DeadlineExceeded" => text::edit(pod, "Raise activeDeadlineSeconds"),
            _ => format!("See {}, then recreate the pod.", text::describe(pod)),
        };
        if reason.is_empty() { finding } else { finding.because(reason) }.next(step)
    };
    finding.with(Source::Status, message).with(Source::Spec, format!("node: {}", pod.pod.node)).into()
}
