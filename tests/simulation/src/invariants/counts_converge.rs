//! Every workload eventually reaches its desired state.

use super::Invariant;
use crate::world::{Object, World};

pub(super) struct CountsConverge;

impl Invariant for CountsConverge {
    fn description(&self) -> &'static str {
        "replica counts converge"
    }

    fn check_converged(&self, world: &World) -> Result<(), String> {
        for object in world.objects.values() {
            let (spec, status, desired) = (&object.spec, &object.status, object.spec.replicas);
            let count_healthy = |pods: Vec<&Object>| {
                let healthy = pods.iter().filter(|pod| pod.is_healthy()).count();
                i64::try_from(healthy).unwrap_or(i64::MAX)
            };
            let good = match &*object.kind {
                "Deployment" => {
                    let pods = count_healthy(world.pods_of(object));
                    [status.replicas, status.updated_replicas, status.available_replicas, pods] == [desired; 4]
                }
                "ReplicaSet" | "StatefulSet" => {
                    let pods = count_healthy(world.controlled_by(object, "Pod").collect());
                    [status.replicas, status.ready_replicas, status.available_replicas, pods] == [desired; 4]
                }
                "DaemonSet" => {
                    let nodes = i64::try_from(world.of_kind("Node").count()).unwrap_or(i64::MAX);
                    [status.desired_number_scheduled, status.number_available, status.updated_number_scheduled]
                        == [nodes; 3]
                }
                "Job" => object.has_condition("Complete") || object.has_condition("Failed"),
                "Pod" => !object.is_terminating(),
                _ => true,
            };
            // These kinds report `observedGeneration`.
            let observed = !["Deployment", "ReplicaSet", "StatefulSet", "DaemonSet"].contains(&&*object.kind)
                || status.observed_generation == object.metadata.generation;
            if object.is_terminating() || !good || !observed {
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
    use crate::invariants::testing::{History, deleted, pod, replica_set_object};

    #[test]
    fn replica_set_without_its_pods_is_reported() {
        let mut history = History::new(CountsConverge);
        let mut replica_set = replica_set_object("s", 1, "d");
        replica_set["status"] =
            json!({"replicas": 1, "readyReplicas": 1, "availableReplicas": 1, "observedGeneration": 1});
        history.assert_holds(replica_set);
        history.assert_unconverged("ReplicaSet s desired 1 current 1 ready 1 updated 0 available 1 observed 1/1");
        history.assert_holds(pod("a", "s", "Running"));
        history.assert_converged();
        history.assert_holds(deleted(pod("a", "s", "Running")));
        history.assert_unconverged("ReplicaSet s desired 1 current 1 ready 1 updated 0 available 1 observed 1/1");
    }
}
