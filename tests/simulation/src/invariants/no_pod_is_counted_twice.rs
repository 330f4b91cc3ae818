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
    fn promise(&self) -> &'static str {
        "no pod is counted twice"
    }

    fn changed(&mut self, _world: &World, change: &Change) -> Result<(), String> {
        let object = change.object();
        match (&*object.kind, object.controller()) {
            ("Pod", Some(owner)) if owner.kind == "Job" => {
                let succeeded = object.status.phase == "Succeeded";
                // A terminating pod counts as failed, unless the Job saw it succeed.
                let failed = object.status.phase == "Failed" || object.is_leaving() || change.after.is_none();
                for (is, ends) in [
                    (succeeded, &mut self.succeeded),
                    (failed, &mut self.failed),
                    (succeeded || failed, &mut self.ended),
                ] {
                    ends.entry(owner.uid.clone()).or_default().extend(is.then(|| object.metadata.uid.clone()));
                }
            }
            ("Job", _) => {
                let status = &object.status;
                let uncounted = &status.uncounted_terminated_pods;
                for (word, counted, waiting, ends) in [
                    ("succeeded", status.succeeded, uncounted.succeeded.len(), &self.succeeded),
                    ("failed", status.failed, uncounted.failed.len(), &self.failed),
                    (
                        "ended",
                        status.succeeded + status.failed,
                        uncounted.succeeded.len() + uncounted.failed.len(),
                        &self.ended,
                    ),
                ] {
                    let ended = ends.get(&object.metadata.uid).map_or(0, HashSet::len);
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

    fn settled(&self, world: &World) -> Result<(), String> {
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
    use crate::invariants::testing::{History, gone, named, pod, set};

    #[test]
    fn a_job_that_counts_a_pod_twice_is_told() {
        let mut history = History::of(NoPodIsCountedTwice::default());
        let job = |status| named(json!({"kind": "Job", "status": status}), "j");
        let mut done = pod("a", "j", "Succeeded");
        done["metadata"]["ownerReferences"][0]["kind"] = "Job".into();
        history.keeps(job(json!({})));
        history.keeps(done.clone());
        history.keeps(job(json!({"uncountedTerminatedPods": {"succeeded": ["uid-a"]}})));
        history.keeps(gone(done));
        history.keeps(job(json!({"succeeded": 1})));
        history.breaks(
            job(json!({"succeeded": 1, "uncountedTerminatedPods": {"succeeded": ["uid-a"]}})),
            "Job j counts 1 and 1 pods that succeeded, of 1",
        );
        history.breaks(job(json!({"succeeded": 1, "failed": 1})), "Job j counts 2 and 0 pods that ended, of 1");
    }

    #[test]
    fn a_set_that_counts_what_is_gone_is_told_in_the_end() {
        let mut history = History::of(NoPodIsCountedTwice::default());
        let mut own = set("s", 1, "d");
        own["status"]["replicas"] = 1.into();
        history.keeps(own);
        history.is_unsettled("ReplicaSet s counts 1 pods of 0");
        history.keeps(pod("a", "s", "Running"));
        history.is_settled();
    }
}
