//! Controller reference management. An owner claims the objects that it controls and that match its selector. Matching
//! orphans are adopted; objects that no longer match are released.
//!
//! Behaviour: pkg/controller/controller_ref_manager.go of Kubernetes v1.36. Invariant: objects of another controller
//! are never modified, and a deleted or terminating owner adopts nothing.

use std::sync::Arc;

use corten_api::meta::ObjectMeta;
use corten_api::selector::Labels;
use corten_client::{Informer, Kind};
use kube::api::Patch;
use kube::{Resource, ResourceExt};
use serde_json::{Value, json};

use crate::context::{Context, Error};
use crate::owners;

/// The objects that an owner keeps, adopts and releases.
#[derive(Debug)]
pub(crate) struct Claims<K> {
    /// Owned objects, including those still to be adopted.
    pub(crate) owned: Vec<Arc<K>>,
    pub(crate) adopt: Vec<Arc<K>>,
    pub(crate) release: Vec<Arc<K>>,
}

impl<K: Resource> Claims<K> {
    /// Classifies objects in the owner's namespace.
    pub(crate) fn new<'a>(owner: &ObjectMeta, selector: &Labels, objects: impl IntoIterator<Item = &'a Arc<K>>) -> Self
    where
        K: 'a,
    {
        Self::with_filter(owner, selector, objects, |_| true)
    }

    /// Like [`Self::new`], with an additional filter that objects must pass.
    pub(crate) fn with_filter<'a>(
        owner: &ObjectMeta,
        selector: &Labels,
        objects: impl IntoIterator<Item = &'a Arc<K>>,
        filter: impl Fn(&K) -> bool,
    ) -> Self
    where
        K: 'a,
    {
        let mut claims = Self { owned: Vec::new(), adopt: Vec::new(), release: Vec::new() };
        let owner_is_live = owner.deletion_timestamp.is_none();
        for object in objects {
            let meta = object.meta();
            let selected = selector.matches_optional(meta.labels.as_ref()) && filter(object);
            match owners::controller(meta) {
                Some(_) if !owners::is_controlled_by(meta, owner) => {}
                Some(_) if selected => claims.owned.push(Arc::clone(object)),
                Some(_) if owner_is_live => claims.release.push(Arc::clone(object)),
                None if selected && owner_is_live && meta.deletion_timestamp.is_none() => {
                    claims.adopt.push(Arc::clone(object));
                    claims.owned.push(Arc::clone(object));
                }
                _ => {}
            }
        }
        claims
    }
}

/// Returns the cached objects that an owner may claim; the input for `Claims`.
pub(crate) fn candidates<K: Kind>(owner: &ObjectMeta, selector: &Labels, cache: &Informer<K>) -> Vec<Arc<K>> {
    cache.claimable(owner.namespace.as_deref().unwrap_or_default(), owner.uid.as_slice(), selector)
}

/// Adopts and releases objects as the selector requires, and returns those that the owner then has.
pub(crate) async fn claim<O: Kind, K: Kind>(
    cx: &Context,
    owner: &O,
    selector: &Labels,
    cache: &Informer<K>,
) -> Result<Vec<Arc<K>>, Error> {
    let claims = Claims::new(owner.meta(), selector, &candidates(owner.meta(), selector, cache));
    adopt_and_release(cx, owner, &claims, &[]).await?;
    Ok(claims.owned)
}

/// Checks with the API server that an owner exists and is not terminating. A stale cache may still show a deleted
/// owner: whatever it adopts or creates is garbage-collected, and it would keep creating objects until the cache
/// catches up.
pub(crate) async fn is_owner_live<O: Kind>(cx: &Context, owner: &O) -> Result<bool, Error> {
    let live = cx.api(owner).get_opt(&owner.name_any()).await?;
    Ok(live.is_some_and(|live| live.uid() == owner.uid() && live.meta().deletion_timestamp.is_none()))
}

/// Adopts and releases objects. `finalizers` are added on adoption and removed on release.
pub(crate) async fn adopt_and_release<O: Kind, K: Kind>(
    cx: &Context,
    owner: &O,
    claims: &Claims<K>,
    finalizers: &[&str],
) -> Result<(), Error> {
    if !claims.adopt.is_empty() && !is_owner_live(cx, owner).await? {
        return Err(Error::from(format!("cannot adopt objects: owner {} has been deleted", owner.name_any())));
    }
    let adoptions = claims.adopt.iter().map(|object| (object, adoption_patch(owner, object.meta(), finalizers)));
    let releases = claims.release.iter().map(|object| (object, release_patch(owner.meta(), object.meta(), finalizers)));
    for (object, patch) in adoptions.chain(releases) {
        cx.patch(&**object, Patch::Strategic(patch)).await?;
    }
    Ok(())
}

/// Returns a strategic merge patch that makes `owner` the object's controller.
fn adoption_patch<O: Resource<DynamicType = ()>>(owner: &O, object: &ObjectMeta, finalizers: &[&str]) -> Value {
    let mut patch = json!({"metadata": {"uid": object.uid, "ownerReferences": [owners::reference(owner)]}});
    if !finalizers.is_empty() {
        patch["metadata"]["finalizers"] = json!(finalizers);
    }
    patch
}

/// Returns a strategic merge patch that removes the owner reference.
fn release_patch(owner: &ObjectMeta, object: &ObjectMeta, finalizers: &[&str]) -> Value {
    let deletion = json!([{"$patch": "delete", "uid": owner.uid}]);
    let mut patch = json!({"metadata": {"uid": object.uid, "ownerReferences": deletion}});
    if !finalizers.is_empty() {
        patch["metadata"]["$deleteFromPrimitiveList/finalizers"] = json!(finalizers);
    }
    patch
}

#[cfg(test)]
mod tests {
    use corten_api::api::core::v1::Pod;

    use super::*;

    fn pod(name: &str, owner: &str, app: &str, deleted: bool) -> Arc<Pod> {
        let owners = match owner {
            "" => json!([]),
            uid => json!([{"apiVersion": "v1", "kind": "X", "name": "x", "uid": uid, "controller": true}]),
        };
        let at = deleted.then_some("2026-01-01T00:00:00Z");
        let meta = json!({"name": name, "labels": {"app": app}, "ownerReferences": owners, "deletionTimestamp": at});
        Arc::new(serde_json::from_value(json!({"metadata": meta})).expect("a pod"))
    }

    fn show(deleted: bool) -> String {
        let pods = [
            pod("own", "me", "web", false),
            pod("own-ending", "me", "web", true),
            pod("relabelled", "me", "other", false),
            pod("orphan", "", "web", false),
            pod("orphan-ending", "", "web", true),
            pod("foreign", "", "other", false),
            pod("theirs", "they", "web", false),
            pod("own-unfit", "me", "web", false),
            pod("orphan-unfit", "", "web", false),
        ];
        let at = deleted.then_some("2026-01-01T00:00:00Z");
        let owner = serde_json::from_value(json!({"uid": "me", "deletionTimestamp": at})).expect("metadata");
        let selector = Labels::parse("app=web").expect("a selector");
        let claims = Claims::with_filter(&owner, &selector, &pods, |pod| !pod.name_any().ends_with("unfit"));
        let names = |pods: &[Arc<Pod>]| pods.iter().map(|pod| pod.name_any()).collect::<Vec<_>>().join(" ");
        format!("own {}; adopt {}; release {}", names(&claims.owned), names(&claims.adopt), names(&claims.release))
    }

    #[test]
    fn matching_objects_are_claimed_and_others_released() {
        assert_eq!(show(false), "own own own-ending orphan; adopt orphan; release relabelled own-unfit");
    }

    #[test]
    fn terminating_owner_neither_adopts_nor_releases() {
        assert_eq!(show(true), "own own own-ending; adopt ; release ");
    }

    #[test]
    fn finalizers_are_added_on_adoption_and_removed_on_release() {
        let mut owner = Pod::default();
        owner.metadata.uid = Some("me".to_owned());
        let object = ObjectMeta { uid: Some("o".to_owned()), ..ObjectMeta::default() };
        assert_eq!(adoption_patch(&owner, &object, &["f"])["metadata"]["finalizers"], json!(["f"]));
        assert_eq!(adoption_patch(&owner, &object, &[])["metadata"].get("finalizers"), None);
        let patch = release_patch(&owner.metadata, &object, &["f"]);
        assert_eq!(patch["metadata"]["$deleteFromPrimitiveList/finalizers"], json!(["f"]));
        assert_eq!(patch["metadata"]["ownerReferences"], json!([{"$patch": "delete", "uid": "me"}]));
    }
}
