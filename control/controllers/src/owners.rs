//! Owner reference helpers.

use corten_api::meta::{ObjectMeta, OwnerReference};
use corten_client::{Informer, Key, Kind, Queue, Selecting};
use kube::{Resource, ResourceExt};

/// Returns an object's controller reference.
pub(crate) fn controller(meta: &ObjectMeta) -> Option<&OwnerReference> {
    meta.owner_references.iter().flatten().find(|owner| owner.controller == Some(true))
}

/// Whether `owner` is the object's controller.
pub(crate) fn is_controlled_by(meta: &ObjectMeta, owner: &ObjectMeta) -> bool {
    controller(meta).is_some_and(|reference| Some(&reference.uid) == owner.uid.as_ref())
}

/// Builds a controller reference to `owner`.
pub(crate) fn reference<K: Resource<DynamicType = ()>>(owner: &K) -> OwnerReference {
    OwnerReference {
        api_version: K::api_version(&()).into_owned(),
        kind: K::kind(&()).into_owned(),
        name: owner.name_any(),
        uid: owner.uid().unwrap_or_default(),
        controller: Some(true),
        block_owner_deletion: Some(true),
    }
}

/// Enqueues an owner when it changes, or when an object that it controls or may adopt changes.
pub(crate) fn enqueue_on_change<O: Kind + Selecting, K: Kind>(
    queue: &Queue,
    owners: &Informer<O>,
    objects: &Informer<K>,
) {
    let owner_queue = queue.clone();
    owners.on_change(move |old, new| match new {
        Some(owner) => owner_queue.add(Key::from_object(owner)),
        None => old.into_iter().for_each(|owner| owner_queue.add_now(Key::from_object(owner))),
    });
    let (object_queue, owner_cache) = (queue.clone(), owners.clone());
    objects.on_change(move |old, new| {
        for object in [old, new].into_iter().flatten() {
            let namespace = object.namespace().unwrap_or_default();
            match controller(object.meta()) {
                Some(owner) if owner.kind == O::kind(&()) => object_queue.add(Key::new(namespace, &*owner.name)),
                Some(_) => {}
                None => owner_cache
                    .selecting(object.meta())
                    .iter()
                    .for_each(|owner| object_queue.add(Key::from_object(&**owner))),
            }
        }
    });
}
