//! Pod counts in a status never exceed the actual number of pods.

use std::collections::{HashMap, HashSet};

use super::Invariant;
use crate::world::{Change, World};

/// UIDs of finished pods, by Job UID. Deleted pods stay counted.
#[derive(Default)]
pub(super) struct NoPodIsCountedTwice {
    succeeded: HashMap<String, HashSet<String>>,
    failed: HashMap<String, HashSet<String>>,
    ended: HashMap<String, HashSet<String>>,
}

impl Invariant for NoPodIsCountedTwice {
    fn description(&self) -> &'static str {
        "no pod is counted twice"
    }

    fn check_change(&mut self, _world: &World, change: &Change) -> Result<(), String> {
        let object = change.object();
        match (&*object.kind, object.controller()) {
            ("Pod", Some(owner)) if owner.kind == "Job" => {
                let succeeded = object.status.phase == "Succeeded";
                // A terminating pod counts as failed, unless the Job saw it succeed.
                let failed = object.status.phase == "Failed" || object.is_terminating() || change.after.is_none();
                for (applies, by_job) in [
                    (succeeded, &mut self.succeeded),
                    (failed, &mut self.failed),
                    (succeeded || failed, &mut self.ended),
                ] {
                    by_job.entry(owner.uid.clone()).or_default().extend(applies.then(|| object.metadata.uid.clone()));
                }
            }
            ("Job", _) => {
                let status = &object.status;
                let uncounted = &status.uncounted_terminated_pods;
                for (word, counted, waiting, by_job) in [
                    ("succeeded", status.succeeded, uncounted.succeeded.len(), &self.succeeded),
                    ("failed", status.failed, uncounted.failed.len(), &self.failed),
                    (
                        "ended",
                        status.succeeded + status.failed,
                        uncounted.succeeded.len() + uncounted.failed.len(),
                        &self.ended,
                    ),
                ] {
                    let ended = by_job.get(&object.metadata.uid).map_or(0, HashSet::len);
                    if usize::try_from(counted).unwrap_or(0) + waiting > ended {
                        let title = object.title();
                        return Err(format!("{title} counts {counted} and {waiting} pods that {word}, of {ended}"));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn check_converged(&self, world: &World) -> Result<(), String> {
        for pod in world.of_kind("Pod") {
            let controllers = pod.metadata.owner_references.iter().filter(|owner| owner.controller).count();
            if controllers > 1 {
                return Err(format!("{} counts for {controllers} owners", pod.title()));
            }
        }
        for set in world.of_kind("ReplicaSet") {
            let active = world.controlled_by(set, "Pod").filter(|pod| pod.is_active()).count();
            if usize::try_from(set.status.replicas).ok() != Some(active) {
                return Err(format!("{} counts {} pods of {active}", set.title(), set.status.replicas));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::invariants::testing::{History, deleted, named, pod, replica_set_object};

    #[test]
    fn job_counting_a_pod_twice_is_reported() {
        let mut history = History::new(NoPodIsCountedTwice::default());
        let job = |status| named(json!({"kind": "Job", "status": status}), "j");
        let mut done = pod("a", "j", "Succeeded");
        done["metadata"]["ownerReferences"][0]["kind"] = "Job".into();
        history.assert_holds(job(json!({})));
        history.assert_holds(done.clone());
        history.assert_holds(job(json!({"uncountedTerminatedPods": {"succeeded": ["uid-a"]}})));
        history.assert_holds(deleted(done));
        history.assert_holds(job(json!({"succeeded": 1})));
        history.assert_violates(
            job(json!({"succeeded": 1, "uncountedTerminatedPods": {"succeeded": ["uid-a"]}})),
            "Job j counts 1 and 1 pods that succeeded, of 1",
        );
        history
            .assert_violates(job(json!({"succeeded": 1, "failed": 1})), "Job j counts 2 and 0 pods that ended, of 1");
    }

    #[test]
    fn replica_set_counting_a_missing_pod_does_not_converge() {
        let mut history = History::new(NoPodIsCountedTwice::default());
        let mut replica_set = replica_set_object("s", 1, "d");
        replica_set["status"]["replicas"] = 1.into();
        history.assert_holds(replica_set);
        history.assert_unconverged("ReplicaSet s counts 1 pods of 0");
        history.assert_holds(pod("a", "s", "Running"));
        history.assert_converged();
    }
}
