//! Nodes that are not ready or are short of a resource.

use super::finding::Diagnosis;
use super::text::{self, word};
use super::{Context, STUCK_SECONDS};
use crate::json::Json;
use crate::object::Object;
use crate::report::{Cause, Finding, Source};

pub(super) fn is_ready(node: &Object) -> bool {
    node.has_condition("Ready")
}

pub(super) fn examine(cx: &Context<'_>, node: &Object) -> Diagnosis {
    let (name, ready) = (word(&node.name), node.condition("Ready"));
    if !is_ready(node) {
        if cx.since(node.created) < STUCK_SECONDS && ready["status"] != "Unknown" {
            return Diagnosis::progressing();
        }
        let (problem, step) = match ready["status"].text() {
            "False" => ("is not ready", "Run `corten doctor` on it."),
            _ => (
                "does not report its status",
                "Check that the machine is up and reaches a server, and run `corten status` on it.",
            ),
        };
        let since = ready["lastTransitionTime"].time().or(node.created);
        return Finding::new(Cause::NodeNotReady, node, format!("Node {:?} {problem}.", node.name))
            .with_condition(ready)
            .with(Source::Status, format!("not ready for {}", text::duration(cx.since(since))))
            .next(step)
            .next(format!("If it is gone for good: `kubectl delete node {name}`."))
            .into();
    }
    let pressures = [
        (
            "MemoryPressure",
            "memory",
            "Find the largest pods with `kubectl top pods -A --sort-by=memory`, and limit or move them.",
        ),
        (
            "DiskPressure",
            "disk space",
            "Free space on the file system of its data directory. `corten image ls` and `corten registry ls` show what \
             images take.",
        ),
        ("PIDPressure", "process IDs", "Find the pod that leaks processes, or raise kernel.pid_max."),
    ];
    let mut diagnosis = Diagnosis::default();
    for (condition, resource, step) in pressures.into_iter().filter(|(condition, ..)| node.has_condition(condition)) {
        let summary = format!("Node {:?} is short of {resource}, so it evicts and refuses pods.", node.name);
        diagnosis
            .add(Finding::new(Cause::NodePressure, node, summary).with_condition(node.condition(condition)).next(step));
    }
    diagnosis
}
