//! Applies the rules of the cluster's registry to pods and namespaces.

use corten_admin_api::repositories::image_owners;
use corten_api::names::Names;
use corten_api::status::Status;
use futures::future::BoxFuture;
use serde_json::Value;

use super::{Admission, AdmissionOperation, AdmissionRequest, Attempt, Plugin, is, is_pod, list};
use crate::identity::Identity;

/// The lists of a pod's spec that name images: the path from an item to its image source, and that source's fields.
const SOURCES: [(&str, &str, &str, &str); 4] = [
    ("containers", "", "image", "imagePullPolicy"),
    ("initContainers", "", "image", "imagePullPolicy"),
    ("ephemeralContainers", "", "image", "imagePullPolicy"),
    ("volumes", "/image", "reference", "pullPolicy"),
];

/// The decision on a namespace's use of an image name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImageUse {
    /// It may use the image.
    Allowed,
    /// It may use what the registry has under the name now, but not what a node has cached.
    AfterPull,
    /// It may not, for this reason.
    Denied(String),
}

/// The rules of the cluster's registry.
pub trait ImagePolicy: Send + Sync {
    /// Whether namespaces are restricted at all.
    fn is_isolated(&self) -> bool;
    /// Decides whether a namespace may use an image name.
    fn may_use(&self, namespace: &str, image: &str) -> ImageUse;
    /// Authorizes giving a namespace the images of a deleted one. The error is the message of the denial.
    fn authorize_inheritance(&self, user: &Identity, namespace: &str) -> Result<(), String>;
    /// Keeps the images of a namespace from its successors. The namespace is removed only after this succeeds.
    fn orphan<'a>(&'a self, namespace: &'a str, uid: &'a str) -> BoxFuture<'a, std::io::Result<()>>;
}

pub(super) struct ImageIsolation;

impl Plugin for ImageIsolation {
    fn mutates(&self, names: &Names) -> bool {
        is_pod(names)
    }

    fn admit(&self, write: &Attempt<'_>, pod: &mut Value) -> Result<(), Status> {
        let Some((policy, namespace)) = applicable(write).filter(|_| write.creates_object()) else { return Ok(()) };
        for (field, path, image, pull_policy) in SOURCES {
            let items = pod["spec"].get_mut(field).and_then(Value::as_array_mut).into_iter().flatten();
            for source in items.filter_map(|item| item.pointer_mut(path)) {
                if source[image].as_str().is_some_and(|name| policy.may_use(namespace, name) == ImageUse::AfterPull) {
                    source[pull_policy] = "Always".into();
                }
            }
        }
        Ok(())
    }

    fn validate(&self, write: &Attempt<'_>, pod: &Value) -> Result<(), Status> {
        let Some((policy, namespace)) = applicable(write) else { return Ok(()) };
        // A pod that was admitted earlier must still be able to lose its finalizers.
        let admitted: Vec<_> = write.old.into_iter().flat_map(images).collect();
        for (image, is_pulled) in images(pod).filter(|image| !admitted.contains(image)) {
            match policy.may_use(namespace, image) {
                ImageUse::Denied(why) => return Err(write.forbidden(pod, &why)),
                ImageUse::AfterPull if !is_pulled => {
                    let why = format!(
                        "nodes may have a deleted namespace's image under the name {image}: use a digest, or the \
                         pull policy Always"
                    );
                    return Err(write.forbidden(pod, &why));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// The mirror pod of a node only describes what already runs.
fn applicable<'a>(write: &'a Attempt<'_>) -> Option<(&'a dyn ImagePolicy, &'a str)> {
    let policy = write.admission.image_policy.get()?.as_ref();
    (is_pod(write.names()) && policy.is_isolated() && !write.user.is_in("system:nodes"))
        .then_some((policy, write.namespace?))
}

/// Returns a pod's images, each with whether it is always pulled.
fn images(pod: &Value) -> impl Iterator<Item = (&str, bool)> {
    SOURCES.into_iter().flat_map(move |(field, path, image, pull_policy)| {
        let sources = list(&pod["spec"], field).iter().filter_map(move |item| item.pointer(path));
        sources.filter_map(move |source| Some((source[image].as_str()?, source[pull_policy] == "Always")))
    })
}

/// Guards the annotation with which a namespace inherits images.
pub(super) fn check_inheritance(write: &Attempt<'_>, new: Option<&Value>) -> Result<(), Status> {
    let (Some(policy), Some(new), true) = (write.admission.image_policy.get(), new, write.is("", "Namespace")) else {
        return Ok(());
    };
    let known = write.old.map(image_owners).unwrap_or_default();
    if image_owners(new).iter().all(|uid| known.contains(uid) || new["metadata"]["uid"] == *uid) {
        return Ok(());
    }
    policy.authorize_inheritance(write.user, write.name).map_err(|why| write.forbidden(new, &why))
}

/// Calls [`ImagePolicy::orphan`] if a write may remove a namespace.
pub(super) async fn before_removal(
    admission: &Admission,
    request: &AdmissionRequest<'_>,
    new: Option<&Value>,
) -> Result<(), Status> {
    let (Some(policy), Some(old)) = (admission.image_policy.get(), request.old) else { return Ok(()) };
    let may_remove = is(request.kind.stored(), "", "Namespace")
        && (request.operation == AdmissionOperation::Delete || !old["metadata"]["deletionTimestamp"].is_null())
        && list(&new.unwrap_or(old)["spec"], "finalizers").is_empty();
    if !may_remove || request.dry_run {
        return Ok(());
    }
    let orphaned = policy.orphan(request.name, old["metadata"]["uid"].as_str().unwrap_or_default()).await;
    orphaned.map_err(|error| {
        Status::failure(503, "ServiceUnavailable", format!("cannot record the namespace's images: {error}"))
    })
}
