//! Tests of the scheduler core without I/O: API objects go in, and decisions are compared as text.

mod affinity;
mod config_file;
mod fit;
mod preemption;
mod properties;
mod queue;
mod scores;
mod speed;
mod spread;
mod volumes;

use std::time::Duration;

use corten_api::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use corten_api::api::storage::v1::{CSIStorageCapacity, StorageClass};
use corten_base::Timestamp;
use corten_client::Key;
use serde_json::{Value, json};

use crate::cache::{CapacityInfo, ClaimInfo, ClassInfo, VolumeInfo};
use crate::core::{Core, Step};
use crate::framework::ClusterEvent;
use crate::model::{Labels, NodeAttributes, PodInfo, hashed};
use crate::{Decisions, Profile};

/// A scheduler core with a simulated cluster.
struct World {
    core: Core,
    decisions: Decisions,
    now: Timestamp,
}

impl World {
    fn new() -> Self {
        Self::with(Profile::default())
    }

    fn with(profile: Profile) -> Self {
        let decisions = Decisions::default();
        let core = Core::new(vec![profile], decisions.clone());
        Self { core, decisions, now: Timestamp::UNIX_EPOCH }
    }

    /// Adds identical nodes with these names.
    fn nodes(mut self, names: &[&str], cpu: &str) -> Self {
        names.iter().for_each(|name| self.node(&node(name, cpu)));
        self
    }

    fn node(&mut self, object: &Value) {
        let node: Node = serde_json::from_value(object.clone()).expect("a node");
        let attrs = NodeAttributes::from_api(&node);
        let name = attrs.name.to_string();
        self.core.set_node(&name, Some(attrs), self.now);
    }

    fn pod(&mut self, object: &Value) {
        let pod: Pod = serde_json::from_value(object.clone()).expect("a pod");
        self.core.set_pod(&Key::from_object(&pod), Some(PodInfo::from_api(&pod)), self.now);
    }

    /// Adds a pod that is assigned to a node.
    fn placed(&mut self, node: &str, mut object: Value) {
        object["spec"]["nodeName"] = node.into();
        self.pod(&object);
    }

    fn delete_pod(&mut self, name: &str) {
        self.core.set_pod(&Key::new("default", name), None, self.now);
    }

    fn claim(&mut self, object: Value) {
        let claim: PersistentVolumeClaim = serde_json::from_value(object).expect("a claim");
        if self.core.cache.storage.set_claim(Key::from_object(&claim), Some(ClaimInfo::from_api(&claim))) {
            self.core.notify(&ClusterEvent::Claim(&Key::from_object(&claim)), self.now);
        }
    }

    fn volume(&mut self, object: Value) {
        let volume: PersistentVolume = serde_json::from_value(object).expect("a volume");
        let info = VolumeInfo::from_api(&volume);
        if self.core.cache.storage.set_volume(&info.name.clone(), Some(info)) {
            self.core.notify(&ClusterEvent::Storage, self.now);
        }
    }

    fn class(&mut self, object: Value) {
        let class: StorageClass = serde_json::from_value(object).expect("a class");
        let name = class.metadata.name.clone().expect("a name");
        self.core.cache.storage.set_class(&name, Some(ClassInfo::from_api(&class)));
    }

    fn capacity(&mut self, object: Value) {
        let capacity: CSIStorageCapacity = serde_json::from_value(object).expect("a capacity");
        if self.core.cache.storage.set_capacity(&Key::from_object(&capacity), Some(CapacityInfo::from_api(&capacity))) {
            self.core.notify(&ClusterEvent::Storage, self.now);
        }
    }

    fn namespace(&mut self, name: &str, labels: &[(&str, &str)]) {
        let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        self.core.cache.set_namespace(hashed(name), Some(Labels::from_api(Some(&labels))));
        self.core.notify(&ClusterEvent::Namespaces, self.now);
    }

    fn advance(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
    }

    /// Runs one scheduling cycle and reports its binding or evictions as successful. Returns `None` if no pod is ready.
    fn decide(&mut self) -> Option<String> {
        match self.core.next(self.now, 0)? {
            Step::Bind(placement) => {
                self.core.finish_binding(&placement, true, None, self.now);
                let claims: Vec<String> = placement.claims.iter().map(|claim| format!(" {claim:?}")).collect();
                Some(format!("{} -> {}{}", placement.pod.key.name, placement.node, claims.concat()))
            }
            Step::Reject(rejected) => {
                self.core.finish_eviction(&rejected.pod, true, self.now);
                let victims: Vec<&str> = rejected.victims.iter().map(|pod| pod.key.name.as_str()).collect();
                let victims =
                    if victims.is_empty() { String::new() } else { format!(" preempts {}", victims.join(", ")) };
                Some(format!("{}: {}{victims}", rejected.pod.key.name, rejected.message))
            }
        }
    }

    /// Schedules all ready pods and returns one line per decision.
    fn decide_all(&mut self) -> String {
        let mut lines = Vec::new();
        while let Some(line) = self.decide() {
            lines.push(line);
        }
        lines.join("\n")
    }

    /// Adds a pod, returns the decision for it, and deletes it again.
    fn try_pod(&mut self, spec: Value) -> String {
        self.pod(&pod("try", spec));
        let line = self.decide().expect("a decision");
        self.delete_pod("try");
        line.strip_prefix("try").expect("about the pod").trim_start_matches([' ', ':', '-', '>']).trim().to_owned()
    }
}

fn node(name: &str, cpu: &str) -> Value {
    json!({
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
        "status": {"allocatable": {"cpu": cpu, "memory": "4Gi", "pods": "10"}},
    })
}

/// A node in a zone.
fn node_in(zone: &str, name: &str, cpu: &str) -> Value {
    let mut node = node(name, cpu);
    node["metadata"]["labels"]["topology.kubernetes.io/zone"] = zone.into();
    node
}

/// Builds a pod, with a default container if the spec has none.
fn pod(name: &str, mut spec: Value) -> Value {
    if spec["containers"].is_null() {
        spec["containers"] = json!([{"name": "c"}]);
    }
    let labels = spec.as_object_mut().and_then(|spec| spec.remove("labels")).unwrap_or(Value::Null);
    json!({"metadata": {"name": name, "namespace": "default", "uid": name, "labels": labels}, "spec": spec})
}

/// Builds a spec with this CPU request.
fn requesting(cpu: &str) -> Value {
    json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]})
}
