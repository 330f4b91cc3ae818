//! Device inventory and allocations. Pure.
//!
//! Behaviour: pkg/kubelet/cm/devicemanager/manager.go of Kubernetes v1.36.

use std::collections::{BTreeMap, BTreeSet};

use corten_api::api::core::v1::Pod;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use super::equipment::Equipment;
use crate::lookup::ContainerKind;
use crate::pods::model::containers;
use crate::resources::amount;

/// The devices of one resource allocated to a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Claim {
    /// UID.
    pub(super) pod: String,
    pub(super) container: String,
    pub(super) resource: String,
    pub(super) devices: BTreeSet<String>,
    /// Run options, once the plugin has responded to Allocate.
    pub(super) equipment: Option<Equipment>,
}

/// The optional calls that a plugin supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Wishes {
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
    wishes: Wishes,
    /// Health by device ID.
    #[serde(skip)]
    devices: BTreeMap<String, bool>,
    /// Whether the plugin has listed its devices since this agent started.
    #[serde(skip)]
    is_heard: bool,
}

/// The checkpointed state of the device manager.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Ledger {
    resources: BTreeMap<String, Resource>,
    claims: Vec<Claim>,
}

/// The next step in allocating a pod's devices.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Choose devices for a container, then `reserve` them.
    Choose(Choice),
    /// Call the plugin's Allocate for the chosen devices.
    Ask(Claim),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Choice {
    pub(super) container: String,
    pub(super) resource: String,
    pub(super) count: usize,
    /// Devices reusable from the pod's earlier init containers.
    pub(super) own: BTreeSet<String>,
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
    pub(super) is_expected: bool,
    /// The pod's previously allocated devices no longer exist.
    pub(super) is_loss: bool,
}

impl Ledger {
    /// Stores a plugin's options. Returns whether anything changed.
    pub(super) fn meet(&mut self, resource: &str, wishes: Wishes) -> bool {
        let is_new = !self.resources.contains_key(resource);
        let own = self.resources.entry(resource.to_owned()).or_default();
        std::mem::replace(&mut own.wishes, wishes) != wishes || is_new
    }

    pub(super) fn wishes(&self, resource: &str) -> Wishes {
        self.resources.get(resource).map(|own| own.wishes).unwrap_or_default()
    }

    /// Replaces the devices of a resource: health by device ID.
    pub(super) fn list(&mut self, resource: &str, devices: BTreeMap<String, bool>) {
        let own = self.resources.entry(resource.to_owned()).or_default();
        (own.devices, own.is_heard) = (devices, true);
    }

    /// Marks all devices of a resource unhealthy, after its plugin has disconnected.
    pub(super) fn lost(&mut self, resource: &str) {
        for is_well in self.resources.get_mut(resource).into_iter().flat_map(|own| own.devices.values_mut()) {
            *is_well = false;
        }
    }

    /// Returns the total and healthy device counts, by resource.
    pub(super) fn amounts(&self) -> BTreeMap<String, (usize, usize)> {
        let count = |own: &Resource| (own.devices.len(), own.devices.values().filter(|is_well| **is_well).count());
        self.resources.iter().map(|(name, own)| (name.clone(), count(own))).collect()
    }

    /// Returns the resource name and ID of every healthy device.
    pub(super) fn healthy(&self) -> impl Iterator<Item = (&str, &str)> {
        self.resources.iter().flat_map(|(name, own)| {
            let well = own.devices.iter().filter(|(_, is_well)| **is_well);
            well.map(move |(id, _)| (name.as_str(), id.as_str()))
        })
    }

    /// Returns the next allocation step for a pod; `None` if it has all its devices. Unless the pod `is_running` (it is
    /// not after a reboot), its allocated devices must still exist.
    pub(super) fn next(&self, pod: &Pod, runs: bool) -> Result<Option<Step>, Shortage> {
        let uid = pod.uid().unwrap_or_default();
        let mut own: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for (kind, container) in pod.spec.iter().flat_map(containers) {
            let limits = container.resources.as_ref().and_then(|resources| resources.limits.as_ref());
            for (resource, known) in &self.resources {
                let count = usize::try_from(amount(limits, resource).units()).unwrap_or(0);
                if count == 0 {
                    continue;
                }
                let own = own.entry(resource).or_default();
                let Some(claim) = self.find(&uid, &container.name, resource) else {
                    let free = known.devices.iter().filter(|(id, is_well)| **is_well && !self.is_taken(resource, id));
                    let mut available: BTreeSet<String> = free.map(|(id, _)| id.clone()).collect();
                    available.extend(own.iter().cloned());
                    if available.len() < count {
                        let holders = self.claims.iter().filter(|claim| claim.resource == *resource);
                        return Err(Shortage {
                            resource: resource.clone(),
                            requested: count,
                            available: available.len(),
                            holders: holders.map(|claim| claim.pod.clone()).filter(|holder| *holder != uid).collect(),
                            is_expected: !known.is_heard,
                            is_loss: false,
                        });
                    }
                    let (container, resource, own) = (container.name.clone(), resource.clone(), own.clone());
                    return Ok(Some(Step::Choose(Choice { container, resource, count, own, available })));
                };
                let there = claim.devices.iter().filter(|id| known.devices.contains_key(*id)).count();
                if !runs && there < claim.devices.len() {
                    return Err(Shortage {
                        resource: resource.clone(),
                        requested: count,
                        available: there,
                        holders: BTreeSet::new(),
                        is_expected: !known.is_heard,
                        is_loss: true,
                    });
                }
                if claim.equipment.is_none() {
                    return Ok(Some(Step::Ask(claim.clone())));
                }
                match kind {
                    // An init container exits before the next container starts.
                    ContainerKind::Init => own.extend(claim.devices.iter().cloned()),
                    _ => own.retain(|id| !claim.devices.contains(id)),
                }
            }
        }
        Ok(None)
    }

    fn find(&self, pod: &str, container: &str, resource: &str) -> Option<&Claim> {
        self.claims.iter().find(|own| own.pod == pod && own.container == container && own.resource == resource)
    }

    fn is_taken(&self, resource: &str, id: &str) -> bool {
        self.claims.iter().any(|claim| claim.resource == resource && claim.devices.contains(id))
    }

    /// Reserves devices for a container: reusable ones first, then those the plugin prefers. Reserves nothing if other
    /// pods have meanwhile taken too many; `next_step` then reports the shortage.
    pub(super) fn claim(&mut self, pod: &str, choice: &Choice, preferred: &[String]) {
        let is_free = |id: &&String| choice.own.contains(*id) || !self.is_taken(&choice.resource, id);
        let order = choice.own.iter().chain(preferred).chain(&choice.available);
        let mut devices = BTreeSet::new();
        for id in order.filter(|id| choice.available.contains(*id)).filter(is_free) {
            if devices.len() < choice.count {
                devices.insert(id.clone());
            }
        }
        if devices.len() == choice.count {
            let (container, resource) = (choice.container.clone(), choice.resource.clone());
            self.claims.push(Claim { pod: pod.to_owned(), container, resource, devices, equipment: None });
        }
    }

    /// Stores the run options of an allocation.
    pub(super) fn equip(&mut self, claim: &Claim, equipment: Equipment) {
        if let Some(own) = self.claims.iter_mut().find(|own| *own == claim) {
            own.equipment = Some(equipment);
        }
    }

    /// Removes an allocation that the plugin rejected.
    pub(super) fn cancel(&mut self, claim: &Claim) {
        self.claims.retain(|own| own != claim);
    }

    /// Returns the allocations of a container.
    pub(super) fn of(&self, pod: &str, container: &str) -> Vec<Claim> {
        self.claims.iter().filter(|own| own.pod == pod && own.container == container).cloned().collect()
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

    fn ledger(devices: &[(&str, bool)]) -> Ledger {
        let mut ledger = Ledger::default();
        ledger.list(WIDGET, devices.iter().map(|(id, is_well)| ((*id).to_owned(), *is_well)).collect());
        ledger
    }

    fn container(name: &str, count: u32) -> Value {
        json!({"name": name, "resources": {"limits": {"example.com/widget": count.to_string(), "other.com/x": "1"}}})
    }

    fn pod(uid: &str, init: Value, main: Value) -> Pod {
        testing::pod(json!({"metadata": {"uid": uid}, "spec": {"initContainers": init, "containers": main}}))
    }

    /// Allocates for a pod that is not running. Returns each container's devices, or the shortage.
    fn allocate(ledger: &mut Ledger, pod: &Pod, preferred: &[&str]) -> Result<String, Shortage> {
        let preferred: Vec<String> = preferred.iter().map(|id| (*id).to_owned()).collect();
        let uid = pod.uid().unwrap_or_default();
        while let Some(step) = ledger.next(pod, false)? {
            match step {
                Step::Choose(choice) => ledger.claim(&uid, &choice, &preferred),
                Step::Ask(claim) => ledger.equip(&claim, Equipment::default()),
            }
        }
        let own = ledger.claims.iter().filter(|claim| claim.pod == uid);
        let shown = own.map(|claim| {
            let devices: Vec<&str> = claim.devices.iter().map(String::as_str).collect();
            format!("{}={}", claim.container, devices.join("+"))
        });
        Ok(shown.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn each_device_has_one_user() {
        let mut ledger = ledger(&[("a", true), ("b", false), ("c", true), ("d", true)]);
        assert_eq!(ledger.amounts()[WIDGET], (4, 3));
        let one = pod("1", json!([]), json!([container("x", 1), container("y", 1)]));
        assert_eq!(allocate(&mut ledger, &one, &["d", "b"]).as_deref(), Ok("x=d y=a"));
        assert_eq!(allocate(&mut ledger, &one, &[]).as_deref(), Ok("x=d y=a"), "allocation is idempotent");
        let two = pod("2", json!([]), json!([container("x", 2)]));
        let shortage = allocate(&mut ledger, &two, &[]).expect_err("one is left");
        assert_eq!((shortage.requested, shortage.available, shortage.is_expected), (2, 1, false));
        assert_eq!(shortage.holders, BTreeSet::from(["1".to_owned()]));
        assert!(ledger.retain(|uid| uid != "1"));
        assert_eq!(allocate(&mut ledger, &two, &[]).as_deref(), Ok("x=a+c"));
        let none = pod("3", json!([]), json!([{"name": "x"}]));
        assert_eq!(allocate(&mut ledger, &none, &[]).as_deref(), Ok(""));
    }

    #[test]
    fn what_an_init_container_had_goes_on_to_the_others_but_not_to_a_sidecars_neighbours() {
        let mut ledger = ledger(&[("a", true), ("b", true), ("c", true)]);
        let mut sidecar = container("side", 1);
        sidecar["restartPolicy"] = "Always".into();
        let pod = pod("1", json!([container("init", 2), sidecar]), json!([container("x", 2)]));
        assert_eq!(allocate(&mut ledger, &pod, &[]).as_deref(), Ok("init=a+b side=a x=b+c"));
    }

    #[test]
    fn the_next_agent_knows_who_has_what_and_waits_for_the_plugin() {
        let mut before = ledger(&[("a", true)]);
        let wishes = Wishes { prepares: true, ..Wishes::default() };
        assert!(before.meet(WIDGET, wishes));
        assert!(!before.meet(WIDGET, wishes), "it is known");
        let one = pod("1", json!([]), json!([container("x", 1)]));
        allocate(&mut before, &one, &[]).expect("there is one");
        let text = serde_json::to_string(&before).expect("JSON");
        let mut after: Ledger = serde_json::from_str(&text).expect("the same");
        assert_eq!(after.amounts()[WIDGET], (0, 0));
        assert_eq!(after.wishes(WIDGET), wishes);
        assert_eq!(after.next(&one, true), Ok(None), "a running pod keeps its devices");
        assert!(allocate(&mut after, &one, &[]).is_err_and(|shortage| shortage.is_expected), "waits for the device list");
        let two = pod("2", json!([]), json!([container("x", 1)]));
        assert!(allocate(&mut after, &two, &[]).is_err_and(|shortage| shortage.is_expected));
        after.list(WIDGET, BTreeMap::from([("a".to_owned(), true), ("b".to_owned(), true)]));
        assert_eq!(allocate(&mut after, &one, &[]).as_deref(), Ok("x=a"));
        assert_eq!(allocate(&mut after, &two, &[]).as_deref(), Ok("x=b"));
        after.lost(WIDGET);
        assert_eq!(after.amounts()[WIDGET], (2, 0));
        after.list(WIDGET, BTreeMap::from([("b".to_owned(), true)]));
        assert!(allocate(&mut after, &one, &[]).is_err_and(|shortage| shortage.is_loss && !shortage.is_expected));
        assert_eq!(after.next(&one, true), Ok(None));
        assert_eq!(after.wishes(WIDGET), wishes, "no list changes them");
    }

    #[test]
    fn a_file_of_another_version_is_understood() {
        let text = r#"{"resources": {"example.com/widget": {}}, "claims": [{"pod": "1", "container": "x", "more": 1,
            "resource": "example.com/widget", "devices": ["a"], "equipment": {"devices": [{"source": "/dev/a"}]}}]}"#;
        let ledger: Ledger = serde_json::from_str(text).expect("a checkpoint");
        assert_eq!(ledger.of("1", "x").len(), 1);
    }
}
