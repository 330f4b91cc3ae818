//! Programs that fail while their status is good. Only the log shows that, which is too costly to read for a list.

use super::containers::Container;
use super::finding::Diagnosis;
use super::{Context, POD, log_causes};
use crate::log::{Log, LogTail};
use crate::messages::Code;
use crate::messages::logs::Symptom;
use crate::report::{Cause, Finding};

/// The age from which a running container's errors no longer count.
const ERROR_SECONDS: u32 = 300;

pub(super) fn examine<'a>(cx: &Context<'a>, container: Container<'a>) -> Option<Diagnosis> {
    let has_succeeded = container.pod.phase() == "Succeeded" && !container.is_init;
    let is_ready = container.is_running() && container.status.ready;
    let finding = |cause, predicate: &str| {
        let step = format!("See {}.", container.logs_command(false));
        container.with_log(container.finding(cause, predicate).next(step), false)
    };
    let diagnosis = match () {
        () if !cx.is_targeted => None,
        () if has_succeeded => cx.optionally(|| {
            errors(cx, container, finding(Cause::ErrorsLogged, "exited with 0, but its log ends with an error"), None)
        }),
        () if is_ready => {
            let unreachable = finding(Cause::ConnectionFailed, "is ready, but logs a failed connection");
            let denied = finding(Cause::AccessDenied, "is ready, but keeps logging an error");
            let failing = finding(Cause::ErrorsLogged, "is ready, but logs errors");
            log_causes::explain(cx, container, &unreachable)
                .or_else(|| log_causes::repeated_denial(cx, container, &denied))
                .or_else(|| foreign_sessions(cx, container, &failing))
                .or_else(|| errors(cx, container, failing, Some(ERROR_SECONDS)))
        }
        () => None,
    };
    Some(diagnosis?.map(Finding::warning))
}

/// Reports a replica that gets the requests of another's sessions. Programs log those as a mistake of the client.
fn foreign_sessions(cx: &Context<'_>, container: Container<'_>, finding: &Finding) -> Option<Diagnosis> {
    let pod = container.pod;
    let has_them = |log: &&LogTail| log.repeats(|line| Symptom::UnknownSession.is_in(line));
    cx.failure_log(pod, finding).filter(has_them)?;
    cx.log(Log { since_seconds: Some(ERROR_SECONDS), ..finding.log.clone()? }).filter(has_them)?;
    cx.list(POD, &pod.namespace)?
        .iter()
        .find(|other| other.uid != pod.uid && other.replica_key() == pod.replica_key())?;
    let step = "Share the sessions, or give the route the annotation ingress.corten.dev/affinity: cookie.";
    let problem = "it gets requests of unknown sessions, probably those of another replica";
    Some(log_causes::Explanation::new(problem, step).apply(finding.clone()).into())
}

fn errors<'a>(
    cx: &Context<'a>,
    container: Container<'a>,
    finding: Finding,
    since_seconds: Option<u32>,
) -> Option<Diagnosis> {
    let log = cx.failure_log(container.pod, &finding).filter(|log| log.is_failing())?;
    cx.log(Log { since_seconds, ..finding.log.clone()? }).filter(|recent| recent.is_failing())?;
    if log.has_routine_error() {
        cx.add_risk(finding);
        return None;
    }
    Some(log_causes::explain(cx, container, &finding).unwrap_or_else(|| finding.into()))
}
