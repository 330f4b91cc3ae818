//! ControllerRevision history of StatefulSet and DaemonSet templates, used for rollbacks.
//!
//! Behaviour: pkg/controller/history of Kubernetes v1.36. Invariant: each template has one revision; rolling back to it
//! gives that revision the highest number.

use std::collections::BTreeSet;
use std::sync::Arc;

use corten_api::Typed;
use corten_api::api::apps::v1::ControllerRevision;
use corten_api::api::core::v1::PodTemplateSpec;
use corten_api::k8s_openapi::apimachinery::pkg::runtime::RawExtension;
use corten_api::meta::ObjectMeta;
use corten_api::protobuf::Protobuf;
use corten_client::{Api, Kind};
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use crate::context::{Context, Error, ignore_already_exists};
use crate::owners;

/// Pod label that identifies its revision.
pub(crate) const REVISION_HASH_LABEL: &str = "controller-revision-hash";
/// Maximum length of the owner's name within a revision name.
const MAX_PREFIX_LENGTH: usize = 223;
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Returns a short hash of a template. It uses upstream's alphabet, but the value differs from upstream's.
pub(crate) fn hash(template: &PodTemplateSpec, collisions: i32) -> String {
    const LETTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    let text = template.to_json().unwrap_or_default();
    let fnv = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let mut hash = text.iter().chain(&collisions.to_le_bytes()).fold(0xcbf2_9ce4_8422_2325, fnv);
    let mut letters = String::with_capacity(10);
    for _ in 0..10 {
        letters.push(char::from(LETTERS[usize::try_from(hash % LETTERS.len() as u64).unwrap_or(0)]));
        hash /= LETTERS.len() as u64;
    }
    letters
}

/// Returns a revision's `data`: the strategic merge patch that clients apply to restore the template. Keys are sorted,
/// because clients (kubectl, upstream's tests) compare the bytes with their own patch.
fn revision_data(template: &PodTemplateSpec) -> Value {
    let mut template = template.to_value().unwrap_or_default();
    template["$patch"] = "replace".into();
    let mut data = json!({"spec": {"template": template}});
    data.sort_all_objects();
    data
}

/// Returns the template stored in a revision.
pub(crate) fn template_of(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    let template = revision.data.as_ref()?.0.pointer("/spec/template")?;
    PodTemplateSpec::from_value(template.clone()).ok()
}

/// Normalizes a template to the form the API server stores. Templates stored by older versions may differ in
/// meaningless empty fields, and must still compare equal.
pub(crate) fn normalized(template: &PodTemplateSpec) -> Value {
    let mut template = template.to_value().unwrap_or_default();
    Protobuf::shared().normalize_empty("v1", "PodTemplateSpec", &mut template);
    template
}

/// Sorts revisions, oldest first.
pub(crate) fn sorted(mut revisions: Vec<Arc<ControllerRevision>>) -> Vec<Arc<ControllerRevision>> {
    revisions.sort_by_key(|revision| {
        let created = revision.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (revision.revision, created, revision.name_any())
    });
    revisions
}

/// How an owner's current template relates to its revisions.
#[derive(Debug)]
pub(crate) enum RevisionMatch {
    /// It matches the latest revision.
    Latest(Arc<ControllerRevision>),
    /// It matches an older revision, which gets this number.
    Rollback(Arc<ControllerRevision>, i64),
    /// It needs a new revision with this number.
    New(i64),
}

/// Matches a template against the sorted `revisions`.
pub(crate) fn match_revision(revisions: &[Arc<ControllerRevision>], template: &PodTemplateSpec) -> RevisionMatch {
    let newest = revisions.last().map_or(0, |revision| revision.revision);
    let data = revision_data(template);
    let same = revisions.iter().rev().find(|revision| revision.data.as_ref().is_some_and(|stored| stored.0 == data));
    let same = same.or_else(|| {
        let expected = normalized(template);
        revisions
            .iter()
            .rev()
            .find(|revision| template_of(revision).is_some_and(|stored| normalized(&stored) == expected))
    });
    match same {
        None => RevisionMatch::New(newest.saturating_add(1)),
        // Compare by identity: another revision may have the same number, and clients show only one per number.
        Some(same) if revisions.last().is_some_and(|last| Arc::ptr_eq(last, same)) => {
            RevisionMatch::Latest(Arc::clone(same))
        }
        Some(same) => RevisionMatch::Rollback(Arc::clone(same), newest.saturating_add(1)),
    }
}

/// Returns the unused revisions that exceed the history limit, oldest first. `revisions` must be sorted.
pub(crate) fn revisions_to_prune(
    revisions: &[Arc<ControllerRevision>],
    limit: Option<i32>,
    is_live: impl Fn(&ControllerRevision) -> bool,
) -> Vec<Arc<ControllerRevision>> {
    // A negative limit keeps every revision.
    let limit = usize::try_from(limit.unwrap_or(10)).unwrap_or(usize::MAX);
    let unused: Vec<&Arc<ControllerRevision>> = revisions.iter().filter(|revision| !is_live(revision)).collect();
    unused.iter().take(unused.len().saturating_sub(limit)).map(|revision| Arc::clone(revision)).collect()
}

/// Returns the revisions that the pods' labels refer to.
pub(crate) fn referenced_by<'a>(pods: impl IntoIterator<Item = &'a ObjectMeta>) -> BTreeSet<&'a str> {
    pods.into_iter().filter_map(|meta| meta.labels.as_ref()?.get(REVISION_HASH_LABEL)).map(String::as_str).collect()
}

/// Manages the ControllerRevisions of one owner.
pub(crate) struct History<'a, O> {
    pub(crate) cx: &'a Context,
    pub(crate) owner: &'a O,
    /// Label that holds a revision's hash.
    pub(crate) label: &'a str,
}

impl<O: Kind> History<'_, O> {
    fn api(&self) -> Api<ControllerRevision> {
        Api::namespaced(self.cx.client.clone(), &self.owner.namespace().unwrap_or_default())
    }

    /// Ensures that the template is the latest revision and returns it. `collisions` counts name collisions with
    /// revisions of other templates.
    pub(crate) async fn record(
        &self,
        revisions: &[Arc<ControllerRevision>],
        template: &PodTemplateSpec,
        collisions: &mut Option<i32>,
    ) -> Result<Arc<ControllerRevision>, Error> {
        match match_revision(revisions, template) {
            RevisionMatch::Latest(revision) => Ok(revision),
            RevisionMatch::Rollback(revision, number) => {
                let patch = Patch::Merge(json!({"metadata": {"uid": revision.uid()}, "revision": number}));
                let revision = self.api().patch(&revision.name_any(), &PatchParams::default(), &patch).await?;
                self.cx.record(&revision);
                Ok(Arc::new(revision))
            }
            RevisionMatch::New(number) => self.create(template, number, collisions).await,
        }
    }

    async fn create(
        &self,
        template: &PodTemplateSpec,
        number: i64,
        collisions: &mut Option<i32>,
    ) -> Result<Arc<ControllerRevision>, Error> {
        loop {
            let revision = self.revision(template, number, collisions.unwrap_or(0));
            if let Some(created) = ignore_already_exists(self.api().create(&PostParams::default(), &revision).await)? {
                self.cx.record(&created);
                return Ok(Arc::new(created));
            }
            let existing = self.api().get_opt(&revision.name_any()).await?;
            match existing {
                // This owner already created it; the cache is stale.
                Some(existing) if existing.data == revision.data && self.owns(&existing) => {
                    return Ok(Arc::new(existing));
                }
                _ => *collisions = Some(collisions.unwrap_or(0).saturating_add(1)),
            }
        }
    }

    fn owns(&self, revision: &ControllerRevision) -> bool {
        owners::is_controlled_by(&revision.metadata, self.owner.meta())
    }

    /// Builds a revision for this template.
    fn revision(&self, template: &PodTemplateSpec, number: i64, collisions: i32) -> ControllerRevision {
        let hash = hash(template, collisions);
        let owner = self.owner.name_any();
        let prefix = owner.get(..MAX_PREFIX_LENGTH).unwrap_or(&owner);
        let mut labels = template.metadata.clone().and_then(|meta| meta.labels).unwrap_or_default();
        labels.insert(self.label.to_owned(), hash.clone());
        let mut annotations = self.owner.annotations().clone();
        annotations.remove(LAST_APPLIED);
        ControllerRevision {
            metadata: ObjectMeta {
                name: Some(format!("{prefix}-{hash}")),
                namespace: self.owner.namespace(),
                labels: Some(labels),
                annotations: Some(annotations),
                owner_references: Some(vec![owners::reference(self.owner)]),
                ..ObjectMeta::default()
            },
            data: Some(RawExtension(revision_data(template))),
            revision: number,
        }
    }

    /// Deletes revisions.
    pub(crate) async fn delete(&self, revisions: Vec<Arc<ControllerRevision>>) -> Result<(), Error> {
        for revision in revisions {
            self.cx.delete(&*revision, DeleteParams::default()).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn template(image: &str) -> PodTemplateSpec {
        serde_json::from_value(json!({"spec": {"containers": [{"name": "c", "image": image}]}})).expect("a template")
    }

    fn revision(image: &str, number: i64) -> Arc<ControllerRevision> {
        Arc::new(ControllerRevision {
            metadata: ObjectMeta { name: Some(format!("{image}-{number}")), ..ObjectMeta::default() },
            data: Some(RawExtension(revision_data(&template(image)))),
            revision: number,
        })
    }

    fn show(revisions: Vec<Arc<ControllerRevision>>, image: &str) -> String {
        match match_revision(&sorted(revisions), &template(image)) {
            RevisionMatch::Latest(revision) => format!("newest {}", revision.name_any()),
            RevisionMatch::Rollback(revision, number) => format!("{} becomes {number}", revision.name_any()),
            RevisionMatch::New(number) => format!("new {number}"),
        }
    }

    #[test]
    fn rollback_reuses_the_revision_and_makes_it_the_latest() {
        let three = || vec![revision("c", 3), revision("a", 1), revision("b", 2)];
        assert_eq!(show(vec![], "a"), "new 1");
        assert_eq!(show(three(), "c"), "newest c-3");
        assert_eq!(show(three(), "d"), "new 4");
        assert_eq!(show(three(), "a"), "a-1 becomes 4");
        // Of two revisions of the same template, the newer is used.
        assert_eq!(show(vec![revision("a", 1), revision("a", 2)], "a"), "newest a-2");
        // Two templates with the same revision number.
        let two = || vec![revision("a", 2), revision("b", 2)];
        assert_eq!([show(two(), "a"), show(two(), "b")], ["a-2 becomes 3", "newest b-2"]);
    }

    #[test]
    fn empty_fields_do_not_change_a_template() {
        let stored = |fields: Value| {
            let mut container = json!({"name": "c", "image": "a"});
            container.as_object_mut().expect("an object").extend(fields.as_object().expect("an object").clone());
            let template = json!({"metadata": {}, "spec": {"containers": [container]}});
            serde_json::from_value::<PodTemplateSpec>(template).expect("a template")
        };
        let matched = |template: &PodTemplateSpec| match_revision(&[revision("a", 1)], template);
        std::assert_matches!(
            matched(&stored(json!({"resources": {}, "tty": false, "args": []}))),
            RevisionMatch::Latest(_)
        );
        let as_root = json!({"securityContext": {"runAsUser": 0}});
        assert!(matches!(matched(&stored(as_root)), RevisionMatch::New(2)), "runAsUser 0 is not an empty field");
    }

    #[test]
    fn oldest_unused_revisions_are_pruned() {
        let all: Vec<_> = (1..=5).map(|number| revision("a", number)).collect();
        let pruned = |limit| -> Vec<i64> {
            revisions_to_prune(&all, Some(limit), |revision| revision.revision == 2 || revision.revision == 5)
                .iter()
                .map(|revision| revision.revision)
                .collect()
        };
        assert_eq!(pruned(3), Vec::<i64>::new());
        assert_eq!(pruned(1), [1, 3]);
        assert_eq!(pruned(0), [1, 3, 4]);
        assert_eq!(pruned(-1), Vec::<i64>::new());
    }

    #[test]
    fn template_round_trips_through_a_revision() {
        assert_eq!(template_of(&revision("a", 1)), Some(template("a")));
        let text = revision_data(&template("a")).to_string();
        assert_eq!(
            text,
            r#"{"spec":{"template":{"$patch":"replace","spec":{"containers":[{"image":"a","name":"c"}]}}}}"#
        );
        assert_ne!(hash(&template("a"), 0), hash(&template("a"), 1));
        assert_ne!(hash(&template("a"), 0), hash(&template("b"), 0));
    }
}
