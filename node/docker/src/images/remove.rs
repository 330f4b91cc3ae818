//! `DELETE /images/NAME` and `POST /images/prune`.

use std::collections::{BTreeMap, BTreeSet};

use corten_image::{ImageRef, ImageUsers, NamedImage, Removal};
use serde_json::{Value, json};

use super::inspect::{self, Described, labels_of};
use super::list::LayerUsage;
use super::{Images, ListImageUses, find, names};
use crate::error::{Error, Result};
use crate::filters::Labels;
use crate::http::{Request, Response, response};
use crate::ids;

pub(super) async fn remove(
    images: &Images,
    uses: ListImageUses<'_>,
    request: &Request,
    name: &str,
) -> Result<Response> {
    if name.trim().is_empty() {
        return Err(Error::bad_request("image name cannot be blank"));
    }
    let platform = inspect::platform_in(request, "platforms")?;
    let workloads = if request.flag("force") { ImageUsers::new() } else { workloads_of(images, name).await? };
    let (removal, pods) = begin(images).await?;
    let (containers, name, force) = (uses(), name.to_owned(), request.flag("force"));
    let (id, plan, labels) = images
        .with_store(move |store| {
            let image = find(store, &name)?;
            if platform.is_some() {
                inspect::check_platform(
                    &name,
                    &store.catalog().details_of(&image.manifest)?.config,
                    platform.as_ref(),
                )?;
            }
            let container = |is_running| {
                let found = containers.iter().find(|used| used.image_id == image.id && used.is_running == is_running);
                found.map(|used| ids::short(&used.container_id))
            };
            let users = Users { running: container(true), stopped: container(false), pod: pods.get(&image.id) };
            let (plan, labels) = (plan(&image, &name, &users, force)?, labels_of(store, &image));
            check_workloads(&plan, &name, &workloads)?;
            if plan.delete {
                removal.remove(std::slice::from_ref(&image.id), &pods).map_err(conflict)?;
            } else {
                store.tagger().remove_names(&image.id, &plan.untag)?;
            }
            Ok((image.id, plan, labels))
        })
        .await?;
    Ok(response::json(&report(images, &id, &plan, &labels).into()))
}

pub(super) async fn prune(images: &Images, uses: ListImageUses<'_>, request: &Request) -> Result<Response> {
    let filters = request.filters(&["dangling", "label", "label!", "until"])?;
    let (dangling_only, until) = (filters.boolean("dangling")?.unwrap_or(true), filters.until(images.now())?);
    // Measuring layers may be slow, and its results are cached, so it is done before containers are kept from starting.
    images.with_store(Described::read_all).await?;
    let unneeded = unneeded_by_workloads(images).await?;
    let (removal, pods) = begin(images).await?;
    let containers = uses();
    let (removed, reclaimed) = images
        .with_store(move |store| {
            let (stored, pinned) = (Described::read_all(store)?, store.leases().pinned_images()?);
            let size = LayerUsage::of(&stored).total_size();
            let (removed, kept): (Vec<_>, Vec<_>) = stored.into_iter().partition(|image| {
                let id = &image.names.id;
                let is_used = pods.contains_key(id)
                    || pinned.contains_key(id)
                    || containers.iter().any(|used| used.image_id == *id);
                !is_used
                    && unneeded.contains(id)
                    && (!dangling_only || image.names.tags.is_empty())
                    && until.is_none_or(|until| image.created().is_some_and(|created| created <= until))
                    && filters.matches_labels(&image.labels())
            });
            let ids: Vec<_> = removed.iter().map(|image| image.names.id.clone()).collect();
            removal.remove(&ids, &pods).map_err(conflict)?;
            Ok((removed, size - LayerUsage::of(&kept).total_size()))
        })
        .await?;
    let mut records = Vec::new();
    for image in &removed {
        let plan = Plan { untag: all_names(&image.names), delete: true };
        records.extend(report(images, &image.names.id, &plan, &image.labels()));
    }
    images.events.emit_prune("image", reclaimed);
    let records = Some(records).filter(|records| !records.is_empty());
    Ok(response::json(&json!({"ImagesDeleted": records, "SpaceReclaimed": reclaimed})))
}

/// Returns the objects that name an image which no registry may have. The user has asked to remove this very image, so
/// an unreachable cluster does not prevent that.
async fn workloads_of(images: &Images, name: &str) -> Result<ImageUsers> {
    let id = images.resolve(name).await?;
    let image = images.with_store(move |store| Ok(store.catalog().image_keys()?.remove(&id))).await?;
    let users = (images.config.find_image_users)(image.into_iter().filter(|image| image.is_local).collect()).await;
    Ok(users
        .inspect_err(|error| tracing::warn!(%error, name, "cannot list the workloads of an image"))
        .unwrap_or_default())
}

/// Fails if the plan removes a name that a workload has.
fn check_workloads(plan: &Plan, text: &str, workloads: &ImageUsers) -> Result<()> {
    match workloads.iter().find(|(key, _)| plan.delete || plan.untag.iter().any(|name| name.to_string() == **key)) {
        None => Ok(()),
        Some((_, user)) => Err(Error::conflict(format!(
            "conflict: unable to delete {text} (must be forced) - {user} names the image, and this may be its last copy"
        ))),
    }
}

/// Returns the IDs of the images that no object of the cluster names.
async fn unneeded_by_workloads(images: &Images) -> Result<BTreeSet<String>> {
    let mut stored = images.with_store(|store| Ok(store.catalog().image_keys()?)).await?;
    let users = (images.config.find_image_users)(stored.values().cloned().collect()).await.map_err(|error| {
        let why = format!("cannot ask the API server which images workloads need: {error}; use `docker rmi` instead");
        Error::new(http::StatusCode::SERVICE_UNAVAILABLE, why)
    })?;
    stored.retain(|_, image| image.user(&users).is_none());
    Ok(stored.into_keys().collect())
}

/// Keeps pods from starting containers, and returns the images that they use.
async fn begin(images: &Images) -> Result<(Removal, BTreeMap<String, String>)> {
    let removal = images.with_store(|store| Ok(store.remover().begin()?)).await?;
    let mut used = BTreeMap::new();
    for engine in &images.config.pod_engines {
        used.extend(corten_runtime::used_images(engine).await?);
    }
    Ok((removal, used))
}

fn conflict(error: corten_image::Error) -> Error {
    match error {
        corten_image::Error::Remove { .. } => Error::conflict(format!("conflict: {error}")),
        other => other.into(),
    }
}

/// Emits the events of a removal, and returns its entries in the response.
fn report(images: &Images, id: &str, plan: &Plan, labels: &Labels) -> Vec<Value> {
    let mut records = Vec::new();
    for name in &plan.untag {
        records.push(json!({"Untagged": name.familiar()}));
        if name.digest().is_none() {
            images.emit("untag", id, id, labels.clone());
        }
    }
    if plan.delete {
        records.push(json!({"Deleted": id}));
        images.emit("delete", id, id, Labels::new());
    }
    records
}

/// One user of each kind, if the image has any.
#[derive(Default)]
struct Users<'a> {
    running: Option<&'a str>,
    stopped: Option<&'a str>,
    pod: Option<&'a String>,
}

struct Plan {
    untag: Vec<ImageRef>,
    delete: bool,
}

/// Decides what `docker rmi TEXT` removes. A pod counts as a running container.
fn plan(image: &NamedImage, text: &str, users: &Users<'_>, force: bool) -> Result<Plan> {
    let (names, id) = (all_names(image), ids::short_digest(&image.id));
    let running = users.running.map(|container| format!("running container {container}")).or(users.pod.cloned());
    let is_single = match (&image.tags[..], &image.digests[..]) {
        ([] | [_], []) | ([], _) => true,
        ([tag], digests) => digests.iter().any(|digest| digest.is_same_repository(tag)),
        _ => false,
    };
    if let Some(name) = text.parse::<ImageRef>().ok().filter(|name| names.contains(name)) {
        let mut untag = vec![name.clone()];
        if name.digest().is_none() && !image.tags.iter().any(|tag| *tag != name && tag.is_same_repository(&name)) {
            untag.extend(image.digests.iter().filter(|digest| digest.is_same_repository(&name)).cloned());
        }
        let is_last = untag.len() == names.len();
        let user = users.running.or(users.stopped).map(|container| format!("container {container}"));
        if let Some(user) = user.or(users.pod.cloned()).filter(|_| !force && (is_single || is_last)) {
            return Err(Error::conflict(format!(
                "conflict: unable to remove repository reference \"{text}\" (must force) - {user} is using its \
                 referenced image {id}"
            )));
        }
        return Ok(Plan { untag, delete: is_last && running.is_none() });
    }
    // The store also finds an image by digests that Docker does not list. They must not remove its other names.
    if text.contains('@') && !names.is_empty() {
        return Err(names::not_found(text));
    }
    let (remedy, reason) = match (running, users.stopped) {
        (Some(user), _) => ("cannot be forced", format!("is being used by {user}")),
        _ if !force && !is_single => ("must be forced", "is referenced in multiple repositories".to_owned()),
        (_, Some(container)) if !force => ("must be forced", format!("is being used by stopped container {container}")),
        _ => return Ok(Plan { untag: names, delete: true }),
    };
    Err(Error::conflict(format!("conflict: unable to delete {id} ({remedy}) - image {reason}")))
}

fn all_names(image: &NamedImage) -> Vec<ImageRef> {
    [image.tags.as_slice(), &image.digests].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removals_follow_dockers_rules() {
        let digest = format!("sha256:{}", "0".repeat(64));
        let pod = "pod default/web".to_owned();
        let (unused, in_pod) = (Users::default(), Users { pod: Some(&pod), ..Users::default() });
        let running = Users { running: Some("c1"), ..Users::default() };
        let stopped = Users { stopped: Some("c2"), ..Users::default() };
        for (names, text, users, force, expected) in [
            ("a:1 a@", "a:1", &unused, false, "a:1 a@ delete"),
            ("a:1 a:2 a@", "a:1", &running, false, "a:1"),
            ("a:1 a@ b:1", "a:1", &unused, false, "a:1 a@"),
            ("a:1 a@", "a@", &unused, false, "a@"),
            ("a:1", "a@", &unused, true, "No such image: a@"),
            ("a:1", "a:1", &stopped, false, "(must force) - container c2 is using its referenced image abcdef"),
            ("a:1", "a:1", &in_pod, false, "(must force) - pod default/web is using its referenced image abcdef"),
            ("a:1", "a:1", &stopped, true, "a:1 delete"),
            ("a:1", "a:1", &running, true, "a:1"),
            ("a:1", "a:1", &in_pod, true, "a:1"),
            ("a:1 a@", "abcdef", &unused, false, "a:1 a@ delete"),
            ("a:1 a:2", "abcdef", &unused, false, "(must be forced) - image is referenced in multiple repositories"),
            ("a:1 b:1", "abcdef", &stopped, true, "a:1 b:1 delete"),
            ("", "abcdef", &stopped, false, "(must be forced) - image is being used by stopped container c2"),
            ("", "abcdef", &running, true, "(cannot be forced) - image is being used by running container c1"),
            ("", "abcdef", &in_pod, true, "(cannot be forced) - image is being used by pod default/web"),
        ] {
            let expand = |name: &str| name.replace('@', &format!("@{digest}"));
            let parsed = names.split_whitespace().map(|name| expand(name).parse::<ImageRef>().unwrap());
            let (digests, tags) = parsed.partition(|name| name.digest().is_some());
            let image = NamedImage { id: "sha256:abcdef".to_owned(), tags, digests, ..NamedImage::default() };
            let outcome = match plan(&image, &expand(text), users, force) {
                Ok(Plan { untag, delete }) => {
                    let words = untag.iter().map(ImageRef::familiar).chain(delete.then(|| "delete".to_owned()));
                    words.collect::<Vec<_>>().join(" ").replace(&digest, "")
                }
                Err(error) => error.message[error.message.find('(').unwrap_or(0)..].replace(&digest, ""),
            };
            assert_eq!(outcome, expected, "{names}: {text} {force}");
        }
    }
}
