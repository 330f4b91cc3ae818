//! The place in the running cluster that gets one part of a backup.

use std::path::Path;

use corten_api::well_known::{LOCAL_PATH, LOCAL_PATH_STATE_ANNOTATION, RETAIN_UNTIL_ANNOTATION};
use corten_transfer::{Client, Place};
use serde_json::{Value, json};

use super::Source;
use crate::json::{self, annotation, name};
use crate::manifest::Part;
use crate::views::{Pod, Volume};

/// Where one part goes.
pub(super) struct Target {
    pub(super) source: Source,
    pub(super) node: Value,
    pub(super) place: Place,
    /// The volume to create, unless an existing one gets the data.
    pub(super) new_volume: Option<Value>,
    /// Set for a volume that is an image.
    pub(super) image_bytes: Option<u64>,
    /// Set if the data needs a larger volume.
    pub(super) capacity: Option<u64>,
    /// The namespace and name of the claim that gets it.
    pub(super) claim: Option<(String, String)>,
}

impl Target {
    pub(super) fn new(source: Source, node: Value, place: Place) -> Self {
        Self { source, node, place, new_volume: None, image_bytes: None, capacity: None, claim: None }
    }

    /// Names the volumes that a deleted claim of the same name has left. They may have newer data than the backup.
    pub(super) fn warn_of_released(&self, volumes: &[Value]) {
        let Some((namespace, claim)) = self.claim.as_ref().filter(|_| self.new_volume.is_some()) else { return };
        let claim = format!("{namespace}/{claim}");
        let is_left = |volume: &&Value| {
            json::claim_of(volume).as_ref() == Some(&claim)
                && Volume(volume).reclaim_policy() == "Retain"
                && !json::is_terminating(volume)
        };
        for volume in volumes.iter().filter(is_left) {
            eprintln!(
                "warning: the retained volume {} may have newer data of the claim {claim}, and stays unused. To use it \
                 instead of the backup's data, remove its spec.claimRef.uid, and create the claim again.",
                name(volume)
            );
        }
    }

    /// Describes the data that this replaces.
    pub(super) fn replaces(&self, client: &Client) -> anyhow::Result<Option<String>> {
        let node = name(&self.node);
        Ok(match &self.claim {
            Some((namespace, claim)) => {
                self.new_volume.is_none().then(|| format!("the data of the claim {namespace}/{claim}"))
            }
            None if self.place == Place::Images => None,
            None => client.usage(&self.place)?.map(|_| Part::new(node, self.place.clone(), None, None).to_string()),
        })
    }

    pub(super) fn is_used_by(&self, pod: &Value) -> bool {
        let is_bound = Pod(pod).node().is_some() && self.source.part.has_files();
        match (&self.claim, &self.place) {
            (Some((namespace, claim)), _) => {
                is_bound && json::namespace(pod) == namespace && json::claim_names(pod).any(|used| used == *claim)
            }
            (None, Place::Bind(path)) => {
                let is_near = [name(&self.node), &self.source.part.node].contains(&json::node_of(pod));
                is_bound && is_near && json::mounts_below(pod, path)
            }
            (None, _) => false,
        }
    }
}

/// Turns a volume of the backup into a new one that is reserved for a claim.
pub(super) fn new_volume(mut volume: Value, name: &str, node: &Value, namespace: &str, claim: &str) -> Value {
    json::renew(&mut volume);
    json::assign(&mut volume, json::name(node), json::hostname(node));
    json::start_generation(&mut volume);
    json::remove(&mut volume, "/metadata/annotations", &[RETAIN_UNTIL_ANNOTATION]);
    volume["metadata"]["name"] = json!(name);
    volume["metadata"]["finalizers"] = json!([LOCAL_PATH]);
    json::set_annotation(&mut volume, LOCAL_PATH_STATE_ANNOTATION, "created");
    if json::image_bytes(&volume).is_some() {
        volume["spec"]["csi"]["volumeHandle"] = json!(name);
    } else {
        volume["spec"]["local"]["path"] = json!(Path::new(annotation(node, LOCAL_PATH)).join(name));
    }
    volume["spec"]["claimRef"] =
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": namespace, "name": claim});
    volume
}
