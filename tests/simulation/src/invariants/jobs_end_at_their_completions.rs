//! A Job never has more active pods than it still needs, and creates none after it finishes.

use std::collections::{HashMap, HashSet};

use super::Invariant;
use crate::world::{Change, World};

/// Finalizer that keeps a pod until its result is counted.
const TRACKING: &str = "batch.kubernetes.io/job-tracking";

/// UIDs of succeeded pods, by Job UID. A pod that the Job itself stops loses its finalizer first and is never counted,
/// as upstream.
#[derive(Default)]
pub(super) struct JobsEnd(HashMap<String, HashSet<String>>);

impl Invariant for JobsEnd {
    fn promise(&self) -> &'static str {
        "a Job never runs past its completions"
    }

    fn changed(&mut self, world: &World, change: &Change) -> Result<(), String> {
        let object = change.object();
        if object.kind == "Job" {
            let (done, wanted) = (object.status.succeeded, object.spec.completions.unwrap_or(i64::MAX));
            if done > wanted {
                return Err(format!("{} has {done} completions of {wanted}", object.title()));
            }
            return Ok(());
        }
        let Some(owner) = object.controller().filter(|owner| owner.kind == "Job") else { return Ok(()) };
        let succeeded = self.0.entry(owner.uid.clone()).or_default();
        // A deleted pod may have been counted as failed before it succeeded.
        let counts = !object.is_leaving() && object.metadata.finalizers.iter().any(|own| own == TRACKING);
        if object.status.phase == "Succeeded" && counts {
            succeeded.insert(object.metadata.uid.clone());
        }
        let Some(job) = change.created().and_then(|_| world.by_uid(&owner.uid)) else { return Ok(()) };
        if job.is("Complete") || job.is("Failed") {
            return Err(format!("{} is finished, but created {}", job.title(), object.title()));
        }
        let active = world.controlled_by(job, "Pod").filter(|pod| pod.is_active()).count();
        let wanted = job
            .spec
            .completions
            .map_or(usize::MAX, |all| usize::try_from(all).unwrap_or(0).saturating_sub(succeeded.len()));
        let most = wanted.min(job.spec.parallelism.map_or(1, |most| usize::try_from(most).unwrap_or(0)));
        if active > most {
            return Err(format!("{} may run {most} pods, but {} is number {active}", job.title(), object.title()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::invariants::testing::{History, named, pod};

    fn work(name: &str, phase: &str) -> Value {
        let mut pod = pod(name, "j", phase);
        pod["metadata"]["ownerReferences"][0]["kind"] = "Job".into();
        pod["metadata"]["finalizers"] = json!([TRACKING]);
        pod
    }

    fn job(status: &Value) -> Value {
        named(json!({"kind": "Job", "spec": {"completions": 3, "parallelism": 2}, "status": status}), "j")
    }

    #[test]
    fn pods_beyond_what_is_needed_are_told() {
        let mut history = History::of(JobsEnd::default());
        history.keeps(job(&json!({})));
        history.keeps(work("a", "Running"));
        history.keeps(work("b", "Running"));
        history.breaks(work("c", "Pending"), "Job j may run 2 pods, but Pod c is number 3");
        history.keeps(work("a", "Succeeded"));
        history.keeps(work("b", "Succeeded"));
        history.breaks(work("d", "Pending"), "Job j may run 1 pods, but Pod d is number 2");
    }

    #[test]
    fn a_job_that_goes_on_after_its_end_is_told() {
        let mut history = History::of(JobsEnd::default());
        history.keeps(job(&json!({"succeeded": 3, "conditions": [{"type": "Complete", "status": "True"}]})));
        history.breaks(work("late", "Pending"), "Job j is finished, but created Pod late");
        history.breaks(job(&json!({"succeeded": 4})), "Job j has 4 completions of 3");
    }
}
