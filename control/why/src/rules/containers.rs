//! Containers that cannot start, exit or are killed.

use std::sync::LazyLock;

use corten_api::api::core::v1::{self as core, ContainerStateTerminated as Exit, ContainerStatus};
use corten_api::quantity::Quantity;
use corten_spec::Hint;
use jiff::Timestamp;

use super::commands::start_failure;
use super::finding::Diagnosis;
use super::text::{self, kubectl};
use super::{Context, STUCK_SECONDS, images, log_causes, logged_errors, ports, probes, references};
use crate::log::Log;
use crate::messages::nodes;
use crate::object::{Object, RECENT_SECONDS};
use crate::optional::{OrEmpty, amount, time};
use crate::report::{Cause, Finding, Source};

/// How long an init container may run before it is reported, unless its log shows what it waits for.
const INIT_SECONDS: i64 = 300;
/// How long a container runs before its exit is no longer a failed start.
const STARTED_SECONDS: i64 = 15;
const MIN_MEMORY_BYTES: i64 = 256 << 10;

/// A container of a pod, with its status.
#[derive(Clone, Copy)]
pub(super) struct Container<'a> {
    pub(super) pod: &'a Object,
    pub(super) name: &'a str,
    pub(super) spec: &'a core::Container,
    pub(super) status: &'a ContainerStatus,
    /// Whether it must complete before the others start. A sidecar need not.
    pub(super) is_init: bool,
}

impl<'a> Container<'a> {
    pub(super) fn all(pod: &'a Object) -> impl Iterator<Item = Self> {
        static UNREPORTED: LazyLock<ContainerStatus> = LazyLock::new(ContainerStatus::default);
        let (spec, status) = (&pod.as_pod().spec, &pod.as_pod().status);
        let init = (spec.init_containers.or_empty(), &status.init_container_statuses, true);
        let lists = [init, (&spec.containers, &status.container_statuses, false)];
        lists.into_iter().flat_map(move |(specs, statuses, is_init)| {
            specs.iter().map(move |spec| {
                let status = statuses.iter().flatten().find(|status| status.name == spec.name).unwrap_or(&UNREPORTED);
                let is_init = is_init && spec.restart_policy.or_empty() != "Always";
                Self { pod, name: &spec.name, spec, status, is_init }
            })
        })
    }

    /// Returns `command` and `args`.
    pub(super) fn command_line(self) -> impl Iterator<Item = &'a str> {
        self.spec.command.or_empty().iter().chain(self.spec.args.or_empty()).map(String::as_str)
    }

    pub(super) fn env(self) -> &'a [core::EnvVar] {
        self.spec.env.or_empty()
    }

    /// Returns the limit of a resource as it is written.
    pub(super) fn limit(self, resource: &str) -> Option<&'a str> {
        amount(&self.spec.resources.or_empty().limits, resource)
    }

    pub(super) fn is_sidecar(&self) -> bool {
        self.spec.restart_policy.or_empty() == "Always"
    }

    pub(super) fn is_running(&self) -> bool {
        self.status.state.or_empty().running.is_some()
    }

    /// Returns its exit, if it has not been restarted since.
    pub(super) fn exit(self) -> Option<&'a Exit> {
        self.status.state.or_empty().terminated.as_ref()
    }

    pub(super) fn has_run(&self) -> bool {
        self.is_running() || self.exit().is_some() || self.status.restart_count > 0
    }

    /// Returns when it started, if it runs.
    pub(super) fn started(&self) -> Option<Timestamp> {
        time(&self.status.state.or_empty().running.as_ref()?.started_at)
    }

    pub(super) fn running_seconds(&self, cx: &Context<'_>) -> i64 {
        cx.since(self.started())
    }

    /// Whether another container of the pod runs at the same time.
    pub(super) fn has_siblings(&self) -> bool {
        let is_concurrent = |other: &Self| other.is_sidecar() || !self.is_init && !other.is_init;
        Self::all(self.pod).any(|other| other.name != self.name && is_concurrent(&other))
    }

    pub(super) fn user(&self) -> Option<i64> {
        let actual = self.status.user.as_ref().and_then(|user| Some(user.linux.as_ref()?.uid));
        let of_pod = self.pod.as_pod().spec.security_context.or_empty().run_as_user;
        actual.or(self.spec.security_context.or_empty().run_as_user).or(of_pod)
    }

    /// Creates a finding whose summary begins with the container.
    pub(super) fn finding(&self, cause: Cause, predicate: impl AsRef<str>) -> Finding {
        let noun = if self.is_init { "Init container" } else { "Container" };
        Finding::new(cause, self.pod, format!("{noun} {:?} {}.", self.name, predicate.as_ref()))
    }

    /// Adds the end of the log to the evidence.
    pub(super) fn with_log(&self, finding: Finding, previous: bool) -> Finding {
        Finding { log: Some(Log::new(self.pod, self.name, previous)), ..finding }
    }

    pub(super) fn logs_command(&self, previous: bool) -> String {
        let flag = if previous { " --previous" } else { "" };
        kubectl(self.pod, format!("logs {} -c {}{flag}", text::word(&self.pod.name), text::word(self.name)))
    }

    fn restart_policy(&self) -> &str {
        self.spec.restart_policy.as_deref().or(self.pod.as_pod().spec.restart_policy.as_deref()).unwrap_or("Always")
    }
}

pub(super) fn examine<'a>(cx: &Context<'a>, pod: &'a Object) -> Diagnosis {
    // Sidecars are stopped when the pod ends, and their exit codes do not count.
    let counts = |container: &Container<'_>| !pod.pod.is_finished || !container.is_sidecar();
    let mut diagnosis = Diagnosis::default();
    for container in Container::all(pod).filter(counts) {
        let Some(finding) = examine_one(cx, container) else {
            diagnosis.merge(logged_errors::examine(cx, container).unwrap_or_default());
            continue;
        };
        let is_early = finding.cause == Cause::InitContainerStuck && container.running_seconds(cx) < INIT_SECONDS;
        let is_explained = matches!(finding.cause, Cause::OOMKilled | Cause::PostStartHookFailed);
        match (!is_explained).then(|| log_causes::explain(cx, container, &finding)).flatten() {
            Some(explained) => diagnosis.merge(explained),
            None if is_early && !cx.is_targeted => {}
            None if finding.cause == Cause::InitContainerStuck => {
                let is_stuck = !is_early || cx.failure_log(pod, &finding).is_some_and(|log| log.is_repeating());
                diagnosis.findings.extend(init_server(cx, container, &finding).or(is_stuck.then_some(finding)));
            }
            None => diagnosis.add(finding),
        }
    }
    diagnosis
}

/// Explains a stuck init container that listens on a port, if the socket cannot be another program's.
fn init_server(cx: &Context<'_>, container: Container<'_>, finding: &Finding) -> Option<Finding> {
    let pod = container.pod;
    if container.has_siblings() || pod.uses_host_network() {
        return None;
    }
    let listeners = cx.listeners(pod, "TCP").filter(|listeners| !listeners.0.is_empty())?;
    let step = text::edit(pod, "If it is a sidecar, give it restartPolicy: Always");
    let finding = finding.clone().with(Source::Probe, ports::describe(pod, "TCP", listeners));
    Some(log_causes::Explanation::new("it runs a server", step).apply(finding))
}

/// Reports a memory limit so small that it must have the wrong unit. It makes the sandbox or the start fail.
pub(super) fn tiny_memory_limit(pod: &Object) -> Option<Finding> {
    Container::all(pod).find_map(|container| {
        let limit = container.limit("memory")?;
        (1..MIN_MEMORY_BYTES).contains(&limit.parse::<Quantity>().ok()?.units()).then(|| {
            container
                .finding(
                    Cause::ContainerConfigInvalid,
                    format!("has a memory limit of {limit}, in which no program can start"),
                )
                .with(Source::Spec, "a plain number is in bytes, and m means thousandths of a byte")
                .next(text::edit(pod, "Use the unit Mi or Gi"))
        })
    })
}

fn examine_one(cx: &Context<'_>, container: Container<'_>) -> Option<Finding> {
    let last = container.status.last_state.or_empty().terminated.as_ref();
    if container.is_running() {
        return running(cx, container, last);
    }
    if let Some(exit) = container.exit() {
        let is_done = container.is_init || container.restart_policy() != "Always";
        let is_fine = exit.exit_code == 0 && (is_done || container.status.restart_count == 0);
        let is_resuming = is_lost(exit) && !container.pod.pod.is_finished;
        return (!is_fine && !is_resuming).then(|| exited(cx, container, exit, false));
    }
    let waiting = container.status.state.or_empty().waiting.or_empty();
    let (reason, message) = (waiting.reason.or_empty(), waiting.message.or_empty());
    let finding = match reason {
        "" | "ContainerCreating" | "PodInitializing" => return None,
        "PostStartHookError" => return Some(hook_failure(container).with(Source::Log, message)),
        "CrashLoopBackOff" if let Some(last) = last => {
            return (!is_lost(last)).then(|| exited(cx, container, last, true));
        }
        _ if reason.contains("Image") => {
            // The summary names the image, which the beginning of the message repeats.
            let detail = nodes::pull_detail(message);
            return Some(
                images::pull_failure(container, reason, message).with(Source::Status, format!("{reason}: {detail}")),
            );
        }
        _ if let (_, _, Some(Hint::NodeSetup)) = Hint::split(message) => container
            .finding(Cause::StartFailed, "cannot get its device")
            .next("Correct what the message names on the pod's node, or in the settings of the device plugin."),
        "CreateContainerConfigError" => references::missing(container.pod, message).unwrap_or_else(|| {
            let change = match nodes::requires_non_root(message) {
                true => "Set securityContext.runAsUser to a user ID other than 0",
                false => "Correct the field that the message names",
            };
            let finding = container.finding(Cause::ContainerConfigInvalid, "has a configuration that cannot run");
            finding.next(text::edit(container.pod, change))
        }),
        _ => start_failure(container, message),
    };
    Some(finding.with(Source::Status, format!("{reason}: {message}")))
}

fn running(cx: &Context<'_>, container: Container<'_>, last: Option<&Exit>) -> Option<Finding> {
    let seconds = container.running_seconds(cx);
    let recent = last.filter(|last| cx.since(time(&last.finished_at)) < RECENT_SECONDS);
    let sandbox_created = container.pod.condition("PodReadyToStartContainers").last_transition_time;
    let is_crash = |last: &Exit| !is_lost(last) && sandbox_created < time(&last.finished_at);
    // Between two crashes a container runs. It has recovered once it clearly outlives its previous run.
    let is_repeated = |last: &Exit| container.status.restart_count >= 2 && run_seconds(last) < RECENT_SECONDS;
    let has_outlived = |last: &Exit| seconds > 2 * run_seconds(last) + 5;
    if let Some(last) = recent.filter(|last| is_repeated(last) && is_crash(last) && !has_outlived(last)) {
        return Some(exited(cx, container, last, true));
    }
    if container.is_init && seconds >= STUCK_SECONDS {
        let finding = container.finding(Cause::InitContainerStuck, "has not finished, so the pod cannot start");
        let finding = finding.warning().with(Source::Status, format!("running for {}", text::duration(seconds)));
        let step = format!("See what it waits for: {}.", container.logs_command(false));
        return Some(container.with_log(finding.next(step), false));
    }
    // A failed start that has been overcome, such as one before the database was up, says nothing about now.
    let is_overcome = |last: &Exit| has_outlived(last) || container.status.ready;
    let has_failed = |last: &Exit| is_crash(last) && (run_seconds(last) >= STARTED_SECONDS || !is_overcome(last));
    let notable = recent.filter(|last| last.reason.or_empty() == "OOMKilled" || cx.is_targeted && has_failed(last));
    let restart = || notable.map(|last| exited(cx, container, last, true).warning());
    (!container.is_init).then(|| probes::unready(cx, container)).flatten().or_else(restart)
}

/// Whether a container ended because its node did.
fn is_lost(exit: &Exit) -> bool {
    exit.reason.or_empty() == "ContainerStatusUnknown" || exit.reason.or_empty() == "Unknown"
}

fn hook_failure(container: Container<'_>) -> Finding {
    container
        .finding(Cause::PostStartHookFailed, "is killed because its postStart hook fails")
        .with(Source::Status, format!("restarts: {}", container.status.restart_count))
        .next(text::edit(container.pod, "The hook runs without waiting for the program. Correct lifecycle.postStart"))
}

/// Whether a failed hook caused an exit. A program that crashes also takes its hook down, but with its own exit code.
fn is_killed_by_hook(cx: &Context<'_>, container: Container<'_>, exit: &Exit) -> bool {
    container.spec.lifecycle.or_empty().post_start.is_some()
        && [0, 137, 143].contains(&exit.exit_code)
        && cx.warnings(container.pod).iter().any(|event| {
            event.reason == "FailedPostStartHook"
                && event.is_about_container(container.name)
                && cx.since(event.time()) < RECENT_SECONDS
        })
}

pub(super) fn run_seconds(exit: &Exit) -> i64 {
    time(&exit.finished_at).zip(time(&exit.started_at)).map_or(0, |(end, start)| end.duration_since(start).as_secs())
}

/// Explains an exit. `previous` says whether it is the last state and not the current one.
fn exited(cx: &Context<'_>, container: Container<'_>, exit: &Exit, previous: bool) -> Finding {
    let (code, reason, message) = (exit.exit_code, exit.reason.or_empty(), exit.message.or_empty());
    if reason == "StartError" || reason == "ContainerCannotRun" {
        return start_failure(container, message).with(Source::Status, format!("{reason}: {message}"));
    }
    let finding = match reason {
        "OOMKilled" => out_of_memory(container),
        _ if is_lost(exit) => {
            container.finding(Cause::ContainerFailed, "was interrupted by a restart of its node").next("Run it again.")
        }
        _ if is_killed_by_hook(cx, container, exit) => hook_failure(container),
        _ => probes::killed(cx, container, exit).unwrap_or_else(|| crashed(container, code, previous)),
    };
    let meaning = match code {
        126 => " (not executable)",
        127 => " (command not found)",
        132 => " (SIGILL: the CPU lacks an instruction)",
        134 => " (SIGABRT)",
        137 => " (SIGKILL)",
        139 => " (SIGSEGV)",
        143 => " (SIGTERM)",
        _ => "",
    };
    let (ran, ago) = (text::duration(run_seconds(exit)), text::duration(cx.since(time(&exit.finished_at))));
    let restarts = container.status.restart_count;
    let status =
        format!("ended {ago} ago with exit code {code}{meaning}, after running for {ran}; restarts: {restarts}");
    container.with_log(finding.with(Source::Status, status).with(Source::Log, message), previous)
}

fn crashed(container: Container<'_>, code: i32, previous: bool) -> Finding {
    let read_log = format!("Fix the error in its log: {}.", container.logs_command(previous));
    let words: Vec<&str> = container.command_line().collect();
    let is_split =
        matches!(words[..], [shell, "-c", script, _, ..] if shell.ends_with("sh") && !script.contains([' ', '$']));
    match code {
        _ if is_split => container
            .finding(Cause::BadCommand, "runs its program without arguments, because sh -c takes only one word")
            .next(text::edit(container.pod, "Put the whole command line in one string after -c")),
        0 => container
            .finding(Cause::ContainerExits, "exits successfully and is restarted each time")
            .next(text::edit(container.pod, "Run the program in the foreground"))
            .next("For a task that ends, use a Job."),
        126 | 127 => container
            .finding(Cause::BadCommand, "runs a command that is missing or not executable")
            .next(text::edit(container.pod, "Correct command and args, or use an image that has the program"))
            .next(if code == 127 {
                "If the file exists, its interpreter or C library is missing, or it has CRLF line endings."
            } else {
                "The file needs mode 0755."
            }),
        _ if container.is_init => {
            container.finding(Cause::InitContainerFailed, format!("fails with exit code {code}")).next(read_log)
        }
        _ if container.pod.pod.is_finished || container.restart_policy() == "Never" => {
            container.finding(Cause::ContainerFailed, format!("failed with exit code {code}")).next(read_log)
        }
        _ if container.is_running() && container.status.restart_count == 1 => {
            container.finding(Cause::CrashLoop, format!("has crashed with exit code {code}")).next(read_log)
        }
        _ => container.finding(Cause::CrashLoop, format!("keeps crashing with exit code {code}")).next(read_log),
    }
}

fn out_of_memory(container: Container<'_>) -> Finding {
    let pod = container.pod;
    let Some(limit) = container.limit("memory") else {
        return container
            .finding(Cause::OOMKilled, "was killed because its pod or node ran out of memory")
            .with(Source::Spec, "it has no memory limit")
            .next(text::edit(pod, "Set resources.requests.memory to what the program needs"));
    };
    let bytes = limit.parse::<Quantity>().map_or(0, |limit| limit.units());
    let doubled = Quantity::from_bytes(bytes.saturating_mul(2));
    let step = match text::template(pod) {
        Some(workload) => {
            let command =
                format!("set resources {workload} -c {} --limits=memory={doubled}", text::word(container.name));
            format!("Make the program use less, or raise the limit: {}.", kubectl(pod, command))
        }
        None => text::edit(pod, "Raise resources.limits.memory"),
    };
    container
        .finding(Cause::OOMKilled, format!("was killed for running out of memory; its limit is {limit}"))
        .next(step)
}
