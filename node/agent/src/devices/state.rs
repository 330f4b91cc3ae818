//! Device inventory and allocations. Pure.
//!
//! Behaviour: pkg/kubelet/cm/devicemanager/manager.go of Kubernetes v1.36.

use std::collections::{BTreeMap, BTreeSet};

use corten_api::api::core::v1::Pod;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use super::run_options::RunOptions;
use crate::api_pod::{ContainerKind, containers};
use crate::resources::amounts_of;

/// The devices of one resource allocated to a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Allocation {
    /// UID.
    pub(super) pod: String,
    pub(super) container: String,
    pub(super) resource: String,
    pub(super) devices: BTreeSet<String>,
    /// Run options, once the plugin has responded to Allocate.
    pub(super) equipment: Option<RunOptions>,
}

/// The optional calls that a plugin supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PluginOptions {
    /// GetPreferredAllocation is available.
    pub(super) prefers: bool,
    /// PreStartContainer is required before each container start.
    pub(super) prepares: bool,
}

/// Devices of one resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Resource {
    /// Checkpointed, so that no container skips PreStartContainer while the plugin is down.
    #[serde(rename = "wishes")]
    options: PluginOptions,
    /// Health by device ID.
    #[serde(skip)]
    devices: BTreeMap<String, bool>,
    /// Whether the plugin has listed its devices since this agent started.
    #[serde(skip)]
    is_reported: bool,
}

/// The checkpointed state of the device manager.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct DeviceState {
    resources: BTreeMap<String, Resource>,
    claims: Vec<Allocation>,
}

/// The next step in allocating a pod's devices.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Choose devices for a container, then `reserve` them.
    Choose(Candidates),
    /// Call the plugin's Allocate for the chosen devices.
    Allocate(Allocation),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Candidates {
    pub(super) container: String,
    pub(super) resource: String,
    pub(super) count: usize,
    /// Devices reusable from the pod's earlier init containers.
    pub(super) reusable: BTreeSet<String>,
    /// All eligible devices.
    pub(super) available: BTreeSet<String>,
}

/// Why a pod's devices cannot be allocated.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Shortage {
    pub(super) resource: String,
    pub(super) requested: usize,
    pub(super) available: usize,
    /// UIDs of the other pods that hold devices of this resource.
    pub(super) holders: BTreeSet<String>,
    /// The plugin has not listed its devices yet.
    pub(super) awaits_plugin: bool,
    /// The pod's previously allocated devices no longer exist.
    pub(super) is_loss: bool,
}

impl DeviceState {
    /// Stores a plugin's options. Returns whether anything changed.
    pub(super) fn set_options(&mut self, resource: &str, options: PluginOptions) -> bool {
        let is_new = !self.resources.contains_key(resource);
        let entry = self.resources.entry(resource.to_owned()).or_default();
        std::mem::replace(&mut entry.options, options) != options || is_new
    }

    pub(super) fn options(&self, resource: &str) -> PluginOptions {
        self.resources.get(resource).map(|entry| entry.options).unwrap_or_default()
    }

    /// Replaces the devices of a resource: health by device ID.
    pub(super) fn set_devices(&mut self, resource: &str, devices: BTreeMap<String, bool>) {
        let entry = self.resources.entry(resource.to_owned()).or_default();
        (entry.devices, entry.is_reported) = (devices, true);
    }

    /// Marks all devices of a resource unhealthy, after its plugin has disconnected.
    pub(super) fn mark_unhealthy(&mut self, resource: &str) {
        for is_healthy in self.resources.get_mut(resource).into_iter().flat_map(|entry| entry.devices.values_mut()) {
            *is_healthy = false;
        }
    }

    /// Returns the total and healthy device counts, by resource.
    pub(super) fn counts(&self) -> BTreeMap<String, (usize, usize)> {
        let count =
            |entry: &Resource| (entry.devices.len(), entry.devices.values().filter(|is_healthy| **is_healthy).count());
        self.resources.iter().map(|(name, entry)| (name.clone(), count(entry))).collect()
    }

    /// Returns the resource name and ID of every healthy device.
    pub(super) fn healthy(&self) -> impl Iterator<Item = (&str, &str)> {
        self.resources.iter().flat_map(|(name, entry)| {
            let healthy = entry.devices.iter().filter(|(_, is_healthy)| **is_healthy);
            healthy.map(move |(id, _)| (name.as_str(), id.as_str()))
        })
    }

    /// Returns the next allocation step for a pod; `None` if it has all its devices. Unless the pod `is_running` (it is
    /// not after a reboot), its allocated devices must still exist.
    pub(super) fn next_step(&self, pod: &Pod, is_running: bool) -> Result<Option<Step>, Shortage> {
        let uid = pod.uid().unwrap_or_default();
        let mut reusable: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for (kind, container) in pod.spec.iter().flat_map(containers) {
            for (resource, entry) in &self.resources {
                let count = usize::try_from(amounts_of(&container, resource).1.units()).unwrap_or(0);
                if count == 0 {
                    continue;
                }
                let reusable = reusable.entry(resource).or_default();
                let Some(claim) = self.find(&uid, &container.name, resource) else {
                    let free =
                        entry.devices.iter().filter(|(id, is_healthy)| **is_healthy && !self.is_taken(resource, id));
                    let mut available: BTreeSet<String> = free.map(|(id, _)| id.clone()).collect();
                    available.extend(reusable.iter().cloned());
                    if available.len() < count {
                        let holders = self.claims.iter().filter(|claim| claim.resource == *resource);
                        return Err(Shortage {
                            resource: resource.clone(),
                            requested: count,
                            available: available.len(),
                            holders: holders.map(|claim| claim.pod.clone()).filter(|holder| *holder != uid).collect(),
                            awaits_plugin: !entry.is_reported,
                            is_loss: false,
                        });
                    }
                    let (container, resource, reusable) = (container.name.clone(), resource.clone(), reusable.clone());
                    return Ok(Some(Step::Choose(Candidates { container, resource, count, reusable, available })));
                };
                let present = claim.devices.iter().filter(|id| entry.devices.contains_key(*id)).count();
                if !is_running && present < claim.devices.len() {
                    return Err(Shortage {
                        resource: resource.clone(),
                        requested: count,
                        available: present,
                        holders: BTreeSet::new(),
                        awaits_plugin: !entry.is_reported,
                        is_loss: true,
                    });
                }
                if claim.equipment.is_none() {
                    return Ok(Some(Step::Allocate(claim.clone())));
                }
                match kind {
                    // An init container exits before the next container starts.
                    ContainerKind::Init => reusable.extend(claim.devices.iter().cloned()),
                    _ => reusable.retain(|id| !claim.devices.contains(id)),
                }
            }
        }
        Ok(None)
    }

    fn find(&self, pod: &str, container: &str, resource: &str) -> Option<&Allocation> {
        self.claims.iter().find(|allocation| {
            allocation.pod == pod && allocation.container == container && allocation.resource == resource
        })
    }

    fn is_taken(&self, resource: &str, id: &str) -> bool {
        self.claims.iter().any(|claim| claim.resource == resource && claim.devices.contains(id))
    }

    /// Reserves devices for a container: reusable ones first, then those the plugin prefers. Reserves nothing if other
    /// pods have meanwhile taken too many; `next_step` then reports the shortage.
    pub(super) fn reserve(&mut self, pod: &str, candidates: &Candidates, preferred: &[String]) {
        let is_free = |id: &&String| candidates.reusable.contains(*id) || !self.is_taken(&candidates.resource, id);
        let order = candidates.reusable.iter().chain(preferred).chain(&candidates.available);
        let mut devices = BTreeSet::new();
        for id in order.filter(|id| candidates.available.contains(*id)).filter(is_free) {
            if devices.len() < candidates.count {
                devices.insert(id.clone());
            }
        }
        if devices.len() == candidates.count {
            let (container, resource) = (candidates.container.clone(), candidates.resource.clone());
            self.claims.push(Allocation { pod: pod.to_owned(), container, resource, devices, equipment: None });
        }
    }

    /// Stores the run options of an allocation.
    pub(super) fn set_run_options(&mut self, allocation: &Allocation, options: RunOptions) {
        if let Some(existing) = self.claims.iter_mut().find(|existing| *existing == allocation) {
            existing.equipment = Some(options);
        }
    }

    /// Removes an allocation that the plugin rejected.
    pub(super) fn cancel(&mut self, allocation: &Allocation) {
        self.claims.retain(|existing| existing != allocation);
    }

    /// Returns the allocations of a container.
    pub(super) fn allocations(&self, pod: &str, container: &str) -> Vec<Allocation> {
        self.claims
            .iter()
            .filter(|allocation| allocation.pod == pod && allocation.container == container)
            .cloned()
            .collect()
    }

    /// Removes the allocations of pods for which `keeps` is false. Returns whether there were any.
    pub(super) fn retain(&mut self, keeps: impl Fn(&str) -> bool) -> bool {
        let before = self.claims.len();
        self.claims.retain(|claim| keeps(&claim.pod));
        self.claims.len() < before
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing;

    const WIDGET: &str = "example.com/widget";

    fn state_with(devices: &[(&str, bool)]) -> DeviceState {
        let mut state = DeviceState::default();
        state.set_devices(WIDGET, devices.iter().map(|(id, is_healthy)| ((*id).to_owned(), *is_healthy)).collect());
        state
    }

    fn container(name: &str, count: u32) -> Value {
        json!({"name": name, "resources": {"limits": {"example.com/widget": count.to_string(), "other.com/x": "1"}}})
    }

    fn pod(uid: &str, init: Value, main: Value) -> Pod {
        testing::pod(json!({"metadata": {"uid": uid}, "spec": {"initContainers": init, "containers": main}}))
    }

    /// Allocates for a pod that is not running. Returns each container's devices, or the shortage.
    fn allocate(state: &mut DeviceState, pod: &Pod, preferred: &[&str]) -> Result<String, Shortage> {
        let preferred: Vec<String> = preferred.iter().map(|id| (*id).to_owned()).collect();
        let uid = pod.uid().unwrap_or_default();
        while let Some(step) = state.next_step(pod, false)? {
            match step {
                Step::Choose(choice) => state.reserve(&uid, &choice, &preferred),
                Step::Allocate(claim) => state.set_run_options(&claim, RunOptions::default()),
            }
        }
        let allocations = state.claims.iter().filter(|claim| claim.pod == uid);
        let shown = allocations.map(|claim| {
            let devices: Vec<&str> = claim.devices.iter().map(String::as_str).collect();
            format!("{}={}", claim.container, devices.join("+"))
        });
        Ok(shown.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn each_device_has_one_user() {
        let mut state = state_with(&[("a", true), ("b", false), ("c", true), ("d", true)]);
        assert_eq!(state.counts()[WIDGET], (4, 3));
        let one = pod("1", json!([]), json!([container("x", 1), container("y", 1)]));
        assert_eq!(allocate(&mut state, &one, &["d", "b"]).as_deref(), Ok("x=d y=a"));
        assert_eq!(allocate(&mut state, &one, &[]).as_deref(), Ok("x=d y=a"), "allocation is idempotent");
        let two = pod("2", json!([]), json!([container("x", 2)]));
        let shortage = allocate(&mut state, &two, &[]).expect_err("one is left");
        assert_eq!((shortage.requested, shortage.available, shortage.awaits_plugin), (2, 1, false));
        assert_eq!(shortage.holders, BTreeSet::from(["1".to_owned()]));
        assert!(state.retain(|uid| uid != "1"));
        assert_eq!(allocate(&mut state, &two, &[]).as_deref(), Ok("x=a+c"));
        let none = pod("3", json!([]), json!([{"name": "x"}]));
        assert_eq!(allocate(&mut state, &none, &[]).as_deref(), Ok(""));
    }

    #[test]
    fn init_container_devices_are_reused_but_sidecar_devices_are_not() {
        let mut state = state_with(&[("a", true), ("b", true), ("c", true)]);
        let mut sidecar = container("side", 1);
        sidecar["restartPolicy"] = "Always".into();
        let pod = pod("1", json!([container("init", 2), sidecar]), json!([container("x", 2)]));
        assert_eq!(allocate(&mut state, &pod, &[]).as_deref(), Ok("init=a+b side=a x=b+c"));
    }

    #[test]
    fn allocations_are_restored_and_wait_for_the_plugin() {
        let mut before = state_with(&[("a", true)]);
        let options = PluginOptions { prepares: true, ..PluginOptions::default() };
        assert!(before.set_options(WIDGET, options));
        assert!(!before.set_options(WIDGET, options), "it is known");
        let one = pod("1", json!([]), json!([container("x", 1)]));
        allocate(&mut before, &one, &[]).expect("there is one");
        let text = serde_json::to_string(&before).expect("JSON");
        let mut after: DeviceState = serde_json::from_str(&text).expect("the same");
        assert_eq!(after.counts()[WIDGET], (0, 0));
        assert_eq!(after.options(WIDGET), options);
        assert_eq!(after.next_step(&one, true), Ok(None), "a running pod keeps its devices");
        assert!(
            allocate(&mut after, &one, &[]).is_err_and(|shortage| shortage.awaits_plugin),
            "waits for the device list"
        );
        let two = pod("2", json!([]), json!([container("x", 1)]));
        assert!(allocate(&mut after, &two, &[]).is_err_and(|shortage| shortage.awaits_plugin));
        after.set_devices(WIDGET, BTreeMap::from([("a".to_owned(), true), ("b".to_owned(), true)]));
        assert_eq!(allocate(&mut after, &one, &[]).as_deref(), Ok("x=a"));
        assert_eq!(allocate(&mut after, &two, &[]).as_deref(), Ok("x=b"));
        after.mark_unhealthy(WIDGET);
        assert_eq!(after.counts()[WIDGET], (2, 0));
        after.set_devices(WIDGET, BTreeMap::from([("b".to_owned(), true)]));
        assert!(allocate(&mut after, &one, &[]).is_err_and(|shortage| shortage.is_loss && !shortage.awaits_plugin));
        assert_eq!(after.next_step(&one, true), Ok(None));
        assert_eq!(after.options(WIDGET), options, "no list changes them");
    }

    #[test]
    fn checkpoint_of_another_version_is_readable() {
        let text = r#"{"resources": {"example.com/widget": {}}, "claims": [{"pod": "1", "container": "x", "more": 1,
            "resource": "example.com/widget", "devices": ["a"], "equipment": {"devices": [{"source": "/dev/a"}]}}]}"#;
        let state: DeviceState = serde_json::from_str(text).expect("a checkpoint");
        assert_eq!(state.allocations("1", "x").len(), 1);
    }
}
