//! Every workload eventually reaches its desired state.

use super::Invariant;
use crate::world::{Object, World};

pub(super) struct CountsConverge;

impl Invariant for CountsConverge {
    fn promise(&self) -> &'static str {
        "replica counts converge"
    }

    fn settled(&self, world: &World) -> Result<(), String> {
        for object in world.objects.values() {
            let (spec, status, wanted) = (&object.spec, &object.status, object.spec.replicas);
            let there = |pods: Vec<&Object>| {
                let healthy = pods.iter().filter(|pod| pod.is_healthy()).count();
                i64::try_from(healthy).unwrap_or(i64::MAX)
            };
            let good = match &*object.kind {
                "Deployment" => {
                    let pods = there(world.pods_of(object));
                    [status.replicas, status.updated_replicas, status.available_replicas, pods] == [wanted; 4]
                }
                "ReplicaSet" | "StatefulSet" => {
                    let pods = there(world.controlled_by(object, "Pod").collect());
                    [status.replicas, status.ready_replicas, status.available_replicas, pods] == [wanted; 4]
                }
                "DaemonSet" => {
                    let nodes = i64::try_from(world.of_kind("Node").count()).unwrap_or(i64::MAX);
                    [status.desired_number_scheduled, status.number_available, status.updated_number_scheduled]
                        == [nodes; 3]
                }
                "Job" => object.is("Complete") || object.is("Failed"),
                "Pod" => !object.is_leaving(),
                _ => true,
            };
            // These kinds report `observedGeneration`.
            let seen = !["Deployment", "ReplicaSet", "StatefulSet", "DaemonSet"].contains(&&*object.kind)
                || status.observed_generation == object.metadata.generation;
            if object.is_leaving() || !good || !seen {
                let paused = if spec.paused { ", paused" } else { "" };
                return Err(format!("{}{paused}", object.summary()));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::invariants::testing::{History, gone, pod, set};

    #[test]
    fn a_set_without_its_pods_is_told() {
        let mut history = History::of(CountsConverge);
        let mut own = set("s", 1, "d");
        own["status"] = json!({"replicas": 1, "readyReplicas": 1, "availableReplicas": 1, "observedGeneration": 1});
        history.keeps(own);
        history.is_unsettled("ReplicaSet s desired 1 current 1 ready 1 updated 0 available 1 observed 1/1");
        history.keeps(pod("a", "s", "Running"));
        history.is_settled();
        history.keeps(gone(pod("a", "s", "Running")));
        history.is_unsettled("ReplicaSet s desired 1 current 1 ready 1 updated 0 available 1 observed 1/1");
    }
}
