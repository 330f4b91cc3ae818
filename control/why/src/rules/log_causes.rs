//! Relates the error in a failing container's log to the pod's spec.
//!
//! Invariant: a log only selects the wording. Its text is never copied into a summary or a next step.

use std::path::Path;

use super::containers::Container;
use super::finding::Diagnosis;
use super::mounts::{self, Mount};
use super::{Context, JOB, POD, commands, dependencies, permissions, text, variables};
use crate::log::{Log, LogTail};
use crate::messages::Code;
use crate::messages::connections::FailedConnection;
use crate::messages::logs::{ProgramError, Symptom, path_in};
use crate::optional::OrEmpty;
use crate::report::{Cause, Detail, Finding, Source};

/// How often, and within what time, a running container must log a denial.
const MIN_DENIALS: usize = 3;
const DENIAL_SECONDS: u32 = 180;

/// The reason of a failure, as a clause, and the next step.
pub(super) struct Explanation {
    problem: String,
    step: String,
    detail: Option<Detail>,
}

impl Explanation {
    pub(super) fn new(problem: impl Into<String>, step: impl Into<String>) -> Self {
        Self { problem: problem.into(), step: step.into(), detail: None }
    }

    /// Adds the reason to the summary, and replaces the next step. The code stays, so it does not depend on a log.
    pub(super) fn apply(self, finding: Finding) -> Finding {
        Finding { next_step: String::new(), undo_step: None, detail: self.detail, ..finding }
            .because(&self.problem)
            .next(self.step)
    }
}

/// Returns what the log of a finding shows to be its cause, if anything.
pub(super) fn explain<'a>(cx: &Context<'a>, container: Container<'a>, finding: &Finding) -> Option<Diagnosis> {
    let log = cx.failure_log(container.pod, finding)?;
    // A program that keeps running may have coped with an error.
    let has_failed = matches!(
        finding.cause,
        Cause::CrashLoop
            | Cause::ContainerFailed
            | Cause::InitContainerFailed
            | Cause::BadCommand
            | Cause::ErrorsLogged
    );
    let explained = log.reasons().find_map(|line| {
        let connection = FailedConnection::parse(line);
        if (has_failed || connection.is_some())
            && let Some(explanation) = variables::unexpanded(container, line)
        {
            return Some(explanation.apply(finding.clone()).into());
        }
        let followed =
            connection.and_then(|connection| dependencies::explain(cx, container, &connection, line, finding));
        if followed.is_some() || !has_failed {
            return followed;
        }
        let explained = explain_line(cx, container, line).map(|explanation| explanation.apply(finding.clone()));
        explained.or_else(|| covered(container, line, finding)).map(Into::into)
    });
    explained.or_else(|| match finding.cause {
        Cause::InitContainerStuck => {
            dependencies::awaited(cx, container, finding).or_else(|| repeated_denial(cx, container, finding))
        }
        Cause::ReadinessProbeFailed => repeated_denial(cx, container, finding),
        _ if has_failed => {
            let excerpt = log.excerpt().to_ascii_lowercase();
            if let Some(explanation) = variables::changed_password(cx, container, &excerpt) {
                return Some(explanation.apply(finding.clone()).into());
            }
            let step =
                variables::unset(container, &excerpt).or_else(|| variables::suspect_secrets(container, &excerpt))?;
            Some(finding.clone().next(step).into())
        }
        _ => None,
    })
}

/// Explains a denial that a running container still logs again and again.
pub(super) fn repeated_denial(cx: &Context<'_>, container: Container<'_>, finding: &Finding) -> Option<Diagnosis> {
    let repeated = |log: &LogTail| {
        let denials = log.recent().filter(|line| Symptom::Denial.is_in(&line.to_ascii_lowercase()));
        denials.filter_map(|line| explain_line(cx, container, line)).nth(MIN_DENIALS - 1)
    };
    repeated(cx.failure_log(container.pod, finding)?)?;
    let current = cx.log(Log { since_seconds: Some(DENIAL_SECONDS), ..finding.log.clone()? })?;
    Some(repeated(current)?.apply(finding.clone()).into())
}

fn explain_line(cx: &Context<'_>, container: Container<'_>, line: &str) -> Option<Explanation> {
    let lower = line.to_ascii_lowercase();
    program(&lower)
        .or_else(|| listener(container, &lower))
        .or_else(|| environment(cx, container, &lower))
        .or_else(|| lock(cx, container, &lower))
        .or_else(|| schema(cx, container, &lower))
        .or_else(|| file(container, path_in(line), &lower))
}

fn program(line: &str) -> Option<Explanation> {
    let (problem, step) = match ProgramError::find(line)? {
        ProgramError::Crlf => ("a script has Windows (CRLF) line endings", commands::CONVERT_LINE_ENDINGS),
        ProgramError::NoFileForRequest => (
            "it has no file for a requested path",
            "Check its root, its volumes and the route's prefix. A single-page application needs try_files with /index.html.",
        ),
        ProgramError::WriteToReplica => (
            "its writes reach a replica, as they do through a Service that selects all pods of a database",
            "Use a Service that selects only the primary, or that pod's name under the headless Service.",
        ),
        ProgramError::WrongPlatform => ("a program is for another platform", commands::REBUILD_FOR_NODE),
        ProgramError::SharedLibrary => (
            "a shared library is missing or too old",
            "Install the library that the log names, or build the program on the base image that it runs on.",
        ),
        ProgramError::HeapFull => {
            ("its heap is full", "Raise the program's heap size, and the container's memory limit with it.")
        }
    };
    Some(Explanation::new(problem, step))
}

fn listener(container: Container<'_>, line: &str) -> Option<Explanation> {
    let pod = container.pod;
    let is_taken = Symptom::PortInUse.is_in(line);
    let is_bind = Symptom::BindFailed.is_in(line) && !Symptom::UnixSocket.is_in(line);
    let (problem, change) = match () {
        () if is_taken && pod.uses_host_network() => {
            ("its port is in use on the node, whose network it shares", "Use another port, or remove hostNetwork")
        }
        () if is_taken && container.has_siblings() => (
            "its port is in use, and the containers of a pod share their ports",
            "Configure a different port for each program; containerPort does not do that",
        ),
        () if is_bind && Symptom::PermissionDenied.is_in(line) => {
            ("it may not listen on a privileged port", "Make the program listen on a port above 1023")
        }
        () => return None,
    };
    let detail = (is_taken && pod.uses_host_network()).then_some(Detail::NeedsRoom);
    Some(Explanation { detail, ..Explanation::new(problem, text::edit(pod, change)) })
}

fn lock(cx: &Context<'_>, container: Container<'_>, line: &str) -> Option<Explanation> {
    let pod = container.pod;
    if pod.pod.claims.is_empty() || !Symptom::Lock.is_in(line) {
        return None;
    }
    let others = cx.list(POD, &pod.namespace)?.into_iter().filter(|it| it.uid != pod.uid && !it.pod.is_finished);
    let claim = others.flat_map(|other| &other.pod.claims).find(|claim| pod.pod.claims.contains(claim))?;
    Some(Explanation::new(
        format!("its data is locked, and another pod also mounts claim {claim:?}"),
        text::edit(pod, "Give each pod its own claim, or run one replica with the strategy Recreate"),
    ))
}

fn schema(cx: &Context<'_>, container: Container<'_>, line: &str) -> Option<Explanation> {
    if !Symptom::MissingTable.is_in(line) {
        return None;
    }
    let mut jobs = cx.optionally(|| cx.list(JOB, &container.pod.namespace))?.into_iter();
    let job =
        jobs.find(|job| job.has_condition("Failed") && job.owner.is_none() && job.uid != container.pod.replica_key())?;
    let step = "If that Job migrates the database, remove the cause of its failure, and run it again.";
    Some(Explanation::new(format!("a table is missing, and {} has failed", text::name(job)), step))
}

fn environment(cx: &Context<'_>, container: Container<'_>, line: &str) -> Option<Explanation> {
    let pod = container.pod;
    if Symptom::ApiDenial.is_in(line) {
        return Some(permissions::explain(cx, pod, line));
    }
    if Symptom::TokenFile.is_in(line) && pod.as_pod().spec.automount_service_account_token == Some(false) {
        let step = text::edit(pod, "Set automountServiceAccountToken to true");
        return Some(Explanation::new("its service account token is not mounted", step));
    }
    variables::service_link(cx, container, line)
}

fn file(container: Container<'_>, path: Option<&str>, line: &str) -> Option<Explanation> {
    let mount = path.and_then(|path| Mount::containing(container, path));
    let security = container.spec.security_context.or_empty();
    let has_fs_group = container.pod.as_pod().spec.security_context.or_empty().fs_group.is_some();
    let user = container.user().filter(|user| *user != 0);
    let is_read_only = Symptom::ReadOnly.is_in(line);
    let is_denied = Symptom::FileDenied.is_in(line);
    let is_too_open = Symptom::ModeTooOpen.is_in(line);
    let is_mount_point = mount.map(|mount| Path::new(mount.path())) == path.map(Path::new);
    let (problem, change) = match (mount, user) {
        (Some(mount), _) if is_too_open && mount.is_projection() => {
            (format!("the file modes of {mount} are too open for it"), "Set the volume's defaultMode to 0400 or 0440")
        }
        (Some(mount), _) if is_too_open && has_fs_group => (
            format!("fsGroup makes the files of {mount} group-writable, which it refuses"),
            "Set fsGroupChangePolicy to OnRootMismatch, and restore the mode in an init container",
        ),
        (Some(mount), _) if is_read_only => (
            format!("it writes to {mount}, which is read-only"),
            if mount.is_projection() { "Write elsewhere, or copy the files to an emptyDir" } else { "Remove readOnly" },
        ),
        (None, _) if is_read_only && security.read_only_root_filesystem == Some(true) => (
            "it writes outside its volumes, and readOnlyRootFilesystem is set".to_owned(),
            "Mount an emptyDir on the directory that the log names",
        ),
        (Some(mount), _) if is_denied && mount.is_projection() => (
            format!("the file modes of {mount} do not allow what it does"),
            "Set the volume's defaultMode: 0755 for scripts, or 0440 with securityContext.fsGroup",
        ),
        (Some(mount), Some(user)) if is_denied && Symptom::Chown.is_in(line) => (
            format!("user {user} may not change the owner of {mount}"),
            "Replace the chown with securityContext.fsGroup, or run it in an init container as user 0",
        ),
        (Some(mount), Some(user)) if is_denied => (
            format!("user {user} lacks permission for {mount}"),
            match mount.volume.host_path.is_some() {
                true => "Give that user the directory on the node, or set runAsUser to its owner",
                false => "Set securityContext.fsGroup, and let the program create a subdirectory for its data",
            },
        ),
        (None, Some(user)) if is_denied && path.is_some() => (
            format!("user {user} lacks permission for a file of the image"),
            "Use an image that is made for that user, or mount an emptyDir where it writes",
        ),
        (_, None) if is_denied && !security.capabilities.or_empty().drop.or_empty().is_empty() => (
            "it is denied an operation, and its securityContext drops capabilities".to_owned(),
            "Add the capabilities that it needs, such as CHOWN, SETUID and SETGID",
        ),
        (Some(mount), _) if is_mount_point && Symptom::IsDirectory.is_in(line) => (
            match mount.spec.sub_path.as_deref() {
                Some(key) => format!("{mount} is a directory, because it has no file for subPath {key:?}"),
                None => format!("{mount} is a directory, because it has no subPath"),
            },
            mounts::MOUNT_ONE_FILE,
        ),
        (Some(mount), _) if Symptom::NoSpace.is_in(line) => {
            (format!("{mount} is full"), "Free space, or use a larger volume")
        }
        (Some(mount), _) if Symptom::MissingFile.is_in(line) => {
            (format!("a file is missing in {mount}, which hides the image's files there"), mounts::UNCOVER)
        }
        (None, _) if Symptom::NoSpace.is_in(line) && Symptom::SharedMemory.is_in(line) => {
            ("/dev/shm has only 64 MiB".to_owned(), "Mount an emptyDir with medium: Memory there")
        }
        (None, _) if Symptom::MissingFile.is_in(line) => misplaced(container, path?)?,
        _ => return None,
    };
    Some(Explanation::new(problem, text::edit(container.pod, change)))
}

/// Returns the problem and the change, if the spec suggests why a file outside the container's volumes is missing.
fn misplaced(container: Container<'_>, path: &str) -> Option<(String, &'static str)> {
    let sibling = Container::all(container.pod).find_map(|other| Some((other.name, Mount::containing(other, path)?)));
    if let Some((name, mount)) = sibling {
        let problem = format!("a file is missing, and it lacks the mount of {mount} that container {name:?} has");
        return Some((problem, "Add that mount to this container"));
    }
    let directory = container.spec.working_dir.as_deref()?;
    (Path::new(directory).join(path).parent() == Some(Path::new(directory))).then(|| {
        (
            format!("a file is missing in its workingDir, {directory}"),
            "Correct the path or workingDir, which replaces the image's WORKDIR",
        )
    })
}

/// The image's working directory is not known, so any volume may hide a file that has a relative path.
fn covered(container: Container<'_>, line: &str, finding: &Finding) -> Option<Finding> {
    let is_relative = path_in(line).is_none_or(|path| !path.starts_with('/'));
    let mounts = text::list(Mount::all(container).map(|mount| mount.to_string()));
    (is_relative
        && !mounts.is_empty()
        && Symptom::MissingFile.is_in(&line.to_ascii_lowercase())
        && !Symptom::MissingObject.is_in(line))
    .then(|| finding.clone().with(Source::Spec, format!("the image's files are hidden under {mounts}")))
}
