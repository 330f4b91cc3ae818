//! Gives each claim of a snapshot its newest volume. Pure.
//!
//! A snapshot has no data, so the objects that say where the data is must not go back in time with the others.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_api::well_known::{LOCAL_PATH_STATE_ANNOTATION, VOLUME_NODE_LABEL};
use corten_base::Timestamp;
use serde_json::{Value, json};

use crate::json::{self, annotation, claim_of, generation, is_terminating, label, name, phase};
use crate::objects::{self, CLAIMS, Edit, Objects, PODS, VOLUMES};
use crate::views::{self, Claim, Object};

/// A volume that is this much older than a snapshot, and is not in it, had been deleted.
const CLOCK_MARGIN: Duration = Duration::from_mins(5);

#[derive(Default)]
pub(super) struct Plan {
    pub(super) edits: Vec<Edit>,
    pub(super) notes: Vec<String>,
}

struct Volume {
    object: Value,
    /// Whether it is from the replaced store.
    is_current: bool,
}

/// `saved` was taken at `saved_at`, and replaces `current`.
pub(super) fn plan(saved: &Objects, saved_at: Timestamp, current: Option<&Objects>, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let mut volumes: BTreeMap<String, Volume> =
        saved.list(VOLUMES).map(|object| (name(&object).to_owned(), Volume { object, is_current: false })).collect();
    if let Some(current) = current {
        for object in current.list(VOLUMES).filter(|volume| supersedes(volume, saved, saved_at)) {
            volumes.insert(name(&object).to_owned(), Volume { object, is_current: true });
        }
        let mut by_claim: BTreeMap<String, Vec<&mut Volume>> = BTreeMap::new();
        for volume in volumes.values_mut().filter(|volume| json::data_node(&volume.object).is_some()) {
            if let Some(claim) = claim_of(&volume.object) {
                by_claim.entry(claim).or_default().push(volume);
            }
        }
        by_claim.into_iter().for_each(|(claim, volumes)| plan.choose(&claim, volumes, saved, current));
    }
    for (name, Volume { mut object, is_current }) in volumes {
        // The deletion that the snapshot has caught may have been stopped since.
        if !is_current && is_discarded(&object) {
            views::Volume::set_reclaim_policy(&mut object, "Retain");
        }
        json::retain_after_restore(&mut object, now);
        if saved.get(VOLUMES, &name).as_ref() != Some(&object) {
            plan.edits.push((objects::key(VOLUMES, &name), Some(object)));
        }
    }
    plan
}

/// Whether a volume of the replaced store takes the place of the snapshot's, or is added to it.
fn supersedes(volume: &Value, saved: &Objects, saved_at: Timestamp) -> bool {
    let is_newer = match saved.get(VOLUMES, name(volume)) {
        // The restore takes back a deletion that has not happened yet.
        Some(old) => generation(volume) >= generation(&old) && (!is_terminating(volume) || is_terminating(&old)),
        None => {
            let has_data = annotation(volume, LOCAL_PATH_STATE_ANNOTATION) != "pending";
            has_data && !is_discarded(volume) && !is_terminating(volume) && generation(volume) + CLOCK_MARGIN > saved_at
        }
    };
    is_newer && json::data_node(volume).is_some()
}

/// Whether a volume's data is about to be deleted.
fn is_discarded(volume: &Value) -> bool {
    views::Volume(volume).reclaim_policy() == "Delete" && (is_terminating(volume) || phase(volume) == "Released")
}

impl Plan {
    /// Binds a claim to the newest of the volumes that refer to its name, and releases the others.
    fn choose(&mut self, key: &str, mut volumes: Vec<&mut Volume>, saved: &Objects, current: &Objects) {
        let claim = saved.get(CLAIMS, key).filter(|claim| !is_terminating(claim));
        let named = claim.as_ref().and_then(|claim| Claim(claim).volume_name()).unwrap_or_default();
        // A claim of another class keeps its volume.
        let is_foreign = !named.is_empty() && volumes.iter().all(|volume| name(&volume.object) != named);
        let is_in_use = |volume: &Value| matches!(phase(volume), "Bound" | "Available");
        volumes.sort_by_key(|it| {
            (is_in_use(&it.object), name(&it.object) == named && !is_in_use(&it.object), generation(&it.object))
        });
        let newest = volumes.pop_if(|it| !is_foreign && (is_in_use(&it.object) || name(&it.object) == named));
        for other in volumes.into_iter().filter(|other| is_in_use(&other.object) || name(&other.object) == named) {
            release(&mut other.object);
            if other.is_current {
                self.notes
                    .push(format!("The later data of the claim {key} stays in the volume {}.", name(&other.object)));
            }
        }
        let Some(Volume { object: volume, .. }) = newest.filter(|volume| volume.is_current) else { return };
        let node = label(volume, VOLUME_NODE_LABEL).to_owned();
        let Some(mut claim) = claim.clone() else {
            json::remove(volume, "/spec/claimRef", &["uid", "resourceVersion"]);
            volume["status"] = json!({"phase": "Available"});
            self.notes.push(format!(
                "The snapshot has no claim {key}. Its data stays on {node}, for a new claim of that name."
            ));
            return;
        };
        let before = saved.get(VOLUMES, named);
        if before.is_none_or(|old| name(&old) != name(volume) || generation(&old) != generation(volume)) {
            self.notes.push(format!("The claim {key} keeps its current data, which is on {node}."));
        }
        bind(&mut claim, volume, current.get(CLAIMS, key));
        self.move_pods(&claim, &node, saved);
        if saved.get(CLAIMS, key).as_ref() != Some(&claim) {
            self.edits.push((objects::key(CLAIMS, key), Some(claim)));
        }
    }

    /// Takes a claim's pods off the nodes that no longer have its data.
    fn move_pods(&mut self, claim: &Value, node: &str, saved: &Objects) {
        for (key, mut pod) in saved.entries(&format!("{PODS}/{}", json::namespace(claim))) {
            let is_elsewhere = ![node, ""].contains(&json::node_of(&pod));
            if is_elsewhere && !json::is_finished(&pod) && json::claim_names(&pod).any(|used| used == name(claim)) {
                self.edits.push((key.clone(), json::unbind_pod(&mut pod).then_some(pod)));
            }
        }
    }
}

/// `later` is the claim of the same name in the replaced store, which has the volume's current size and class.
fn bind(claim: &mut Value, volume: &mut Value, later: Option<Value>) {
    if let Some(later) = later.filter(|later| Claim(later).volume_name() == Some(name(volume))) {
        for field in ["spec", "status"] {
            claim[field] = later[field].clone();
        }
        for (key, value) in Object(&later).annotations().into_iter().flatten() {
            json::set_annotation(claim, key, value.clone());
        }
    }
    Claim::set_volume_name(claim, Some(name(volume)));
    volume["spec"]["claimRef"]["uid"] = claim["metadata"]["uid"].clone();
    if phase(volume) != "Bound" {
        volume["status"] = json!({"phase": "Bound"});
    }
}

/// Keeps a volume and its data, but for no claim.
fn release(volume: &mut Value) {
    // No claim has this UID.
    volume["spec"]["claimRef"]["uid"] = volume["metadata"]["uid"].clone();
    views::Volume::set_reclaim_policy(volume, "Retain");
    volume["status"] = json!({"phase": "Released"});
}
