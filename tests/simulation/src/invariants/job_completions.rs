//! A Job never has more active pods than it still needs, and creates none after it finishes.

use std::collections::{HashMap, HashSet};

use super::Invariant;
use crate::world::{Change, World};

/// Finalizer that keeps a pod until its result is counted.
const TRACKING_FINALIZER: &str = "batch.kubernetes.io/job-tracking";

/// UIDs of succeeded pods, by Job UID. A pod that the Job itself stops loses its finalizer first and is never counted,
/// as upstream.
#[derive(Default)]
pub(super) struct JobCompletions(HashMap<String, HashSet<String>>);

impl Invariant for JobCompletions {
    fn description(&self) -> &'static str {
        "a Job never runs past its completions"
    }

    fn check_change(&mut self, world: &World, change: &Change) -> Result<(), String> {
        let object = change.object();
        if object.kind == "Job" {
            let (done, completions) = (object.status.succeeded, object.spec.completions.unwrap_or(i64::MAX));
            if done > completions {
                return Err(format!("{} has {done} completions of {completions}", object.title()));
            }
            return Ok(());
        }
        let Some(owner) = object.controller().filter(|owner| owner.kind == "Job") else { return Ok(()) };
        let succeeded = self.0.entry(owner.uid.clone()).or_default();
        // A deleted pod may have been counted as failed before it succeeded.
        let counts = !object.is_terminating()
            && object.metadata.finalizers.iter().any(|finalizer| finalizer == TRACKING_FINALIZER);
        if object.status.phase == "Succeeded" && counts {
            succeeded.insert(object.metadata.uid.clone());
        }
        let Some(job) = change.created().and_then(|_| world.by_uid(&owner.uid)) else { return Ok(()) };
        if job.has_condition("Complete") || job.has_condition("Failed") {
            return Err(format!("{} is finished, but created {}", job.title(), object.title()));
        }
        let active = world.controlled_by(job, "Pod").filter(|pod| pod.is_active()).count();
        let remaining = job
            .spec
            .completions
            .map_or(usize::MAX, |all| usize::try_from(all).unwrap_or(0).saturating_sub(succeeded.len()));
        let limit = remaining.min(job.spec.parallelism.map_or(1, |limit| usize::try_from(limit).unwrap_or(0)));
        if active > limit {
            return Err(format!("{} may run {limit} pods, but {} is number {active}", job.title(), object.title()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::invariants::testing::{History, named, pod};

    fn job_pod(name: &str, phase: &str) -> Value {
        let mut pod = pod(name, "j", phase);
        pod["metadata"]["ownerReferences"][0]["kind"] = "Job".into();
        pod["metadata"]["finalizers"] = json!([TRACKING_FINALIZER]);
        pod
    }

    fn job(status: &Value) -> Value {
        named(json!({"kind": "Job", "spec": {"completions": 3, "parallelism": 2}, "status": status}), "j")
    }

    #[test]
    fn excess_pods_are_reported() {
        let mut history = History::new(JobCompletions::default());
        history.assert_holds(job(&json!({})));
        history.assert_holds(job_pod("a", "Running"));
        history.assert_holds(job_pod("b", "Running"));
        history.assert_violates(job_pod("c", "Pending"), "Job j may run 2 pods, but Pod c is number 3");
        history.assert_holds(job_pod("a", "Succeeded"));
        history.assert_holds(job_pod("b", "Succeeded"));
        history.assert_violates(job_pod("d", "Pending"), "Job j may run 1 pods, but Pod d is number 2");
    }

    #[test]
    fn activity_after_completion_is_reported() {
        let mut history = History::new(JobCompletions::default());
        history.assert_holds(job(&json!({"succeeded": 3, "conditions": [{"type": "Complete", "status": "True"}]})));
        history.assert_violates(job_pod("late", "Pending"), "Job j is finished, but created Pod late");
        history.assert_violates(job(&json!({"succeeded": 4})), "Job j has 4 completions of 3");
    }
}
