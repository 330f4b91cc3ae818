//! The state from which snapshots are planned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corten_api::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use corten_api::local_volume::{self, Report};
use corten_base::Timestamp;
use corten_client::Key;
use serde_json::Value;

use super::api::Kind;
use crate::persistent_volumes::accessors::{claim_of, volume_of};

pub(super) type Objects = BTreeMap<(Kind, Key), Value>;

pub(super) struct View<'a> {
    pub(super) objects: &'a Objects,
    pub(super) claims: BTreeMap<Key, Arc<PersistentVolumeClaim>>,
    pub(super) volumes: BTreeMap<String, Arc<PersistentVolume>>,
    /// The reports of the images that have one.
    pub(super) reports: BTreeMap<String, Report>,
    /// The images whose Node has been deleted.
    pub(super) without_node: BTreeSet<String>,
    pub(super) now: Timestamp,
}

impl View<'_> {
    pub(super) fn all(&self, kind: Kind) -> impl Iterator<Item = &Value> {
        let from = self.objects.range((kind, Key::new("", ""))..);
        from.take_while(move |((other, _), _)| *other == kind).map(|(_, object)| object)
    }

    pub(super) fn get(&self, kind: Kind, namespace: &str, name: &str) -> Option<&Value> {
        self.objects.get(&(kind, Key::new(namespace, name)))
    }

    pub(super) fn image(&self, name: &str) -> Option<&PersistentVolume> {
        self.volumes.get(name).map(Arc::as_ref).filter(|volume| local_volume::is_image(volume))
    }

    /// Returns the volume that is bound to a claim.
    pub(super) fn volume_of(&self, claim: &PersistentVolumeClaim) -> Option<&PersistentVolume> {
        let volume = self.volumes.get(volume_of(claim))?;
        claim_of(volume).is_some_and(|reference| reference.uid == claim.metadata.uid).then_some(volume)
    }
}
