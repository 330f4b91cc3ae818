//! Pushes the images that restored objects name back to the cluster's registry.
//!
//! Invariant: an existing tag never moves, and no namespace gets an image of another one than it is restored from.

mod push;
mod saved;

use std::collections::BTreeSet;

use anyhow::Context;
use corten_admin_api::repositories::image_owners;
use corten_admin_api::routes::REGISTRY;
use corten_cli::{format_size, printable};
use corten_image::{ImageRef, image_key, image_names_in, is_named};
use serde_json::{Value, json};

use super::namespace::Prepared;
use crate::cluster::Cluster;
use crate::views::{Field, Object, Registry};
use push::Destination;
pub(super) use saved::SavedRegistry;

/// The registry's images that a restore needs.
pub(super) struct RegistryImages<'a> {
    cluster: &'a Cluster,
    saved: SavedRegistry<'a>,
    /// Each image's name in the backup, and its repository in the cluster.
    needed: Vec<(ImageRef, String)>,
    /// The images that cannot be restored.
    pub(super) defects: Vec<String>,
}

impl<'a> RegistryImages<'a> {
    /// Finds the images for the namespace `to`, and renames those in `objects` that cannot keep their names. No built or
    /// imported image of the backup has one of the `unmatched` keys.
    pub(super) fn plan(
        cluster: &'a Cluster,
        saved: SavedRegistry<'a>,
        objects: &mut [Prepared],
        (from, to): (&str, &str),
        unmatched: &BTreeSet<String>,
    ) -> anyhow::Result<Self> {
        let mut names = BTreeSet::new();
        for prepared in &*objects {
            names.extend(image_names_in(prepared.object.to_string().as_bytes()).map(str::to_owned));
        }
        let (registry, former_hosts) = (cluster.get(REGISTRY.path())?.unwrap_or_default(), saved.hosts());
        let (hosts, former_hosts) = (Registry(&registry).hosts(), Vec::read(&former_hosts));
        let mut plan = Self { cluster, saved, needed: Vec::new(), defects: Vec::new() };
        for name in names {
            let Ok(image) = name.parse::<ImageRef>() else { continue };
            let is_among = |hosts: &[&str]| hosts.iter().any(|host| is_named(image.registry(), host));
            let host = if is_among(&hosts) {
                image.registry()
            } else if is_among(&former_hosts) {
                hosts.iter().find(|host| host.starts_with("localhost:")).context("the registry has no local name")?
            } else {
                continue;
            };
            let Some(repository) = plan.repository_for(&image, from, to).with_context(|| failed(&image))? else {
                if image_key(&name).is_some_and(|key| unmatched.contains(&key)) {
                    let defect =
                        format!("image {image}: the registry lacks it, and the backup has no copy for this namespace");
                    eprintln!("warning: {defect}; its pods may not start");
                    plan.defects.push(defect);
                }
                continue;
            };
            let previous = format!("{}/{}", image.registry(), image.repository());
            let new_name = name.replacen(&previous, &format!("{host}/{repository}"), 1);
            if new_name != name {
                say!("The image {} is renamed to {}.", printable(&name), printable(&new_name));
                objects.iter_mut().for_each(|prepared| rename(&mut prepared.object, &name, &new_name));
            }
            plan.needed.push((image, repository));
        }
        Ok(plan)
    }

    /// Pushes the images that the registry lacks now. It may have pruned more of them since the plan.
    pub(super) fn push(&self) -> anyhow::Result<()> {
        self.needed.iter().try_for_each(|(image, to)| self.push_image(image, to).with_context(|| failed(image)))
    }

    fn push_image(&self, image: &ImageRef, repository: &str) -> anyhow::Result<()> {
        let destination = Destination { cluster: self.cluster, repository };
        if destination.has_manifest(image.version())? {
            return Ok(());
        }
        let manifests = self.saved.image(image)?.context("it was deleted meanwhile, and the backup lacks it")?;
        let tag = image.digest().is_none().then(|| image.version());
        let bytes = destination.push(self.saved.reader, &manifests, tag)?;
        anyhow::ensure!(
            destination.has_manifest(image.version())?,
            "its tag has moved to an image that no running server has: start the servers, or delete the tag"
        );
        say!("{:>12}  image {image}", format_size(bytes));
        Ok(())
    }

    /// Returns the repository that has the image or will get it; `None` if the image is lost.
    fn repository_for(&self, image: &ImageRef, from: &str, to: &str) -> anyhow::Result<Option<String>> {
        let repository = image.repository();
        if (Destination { cluster: self.cluster, repository }).has_manifest(image.version())? {
            return Ok(Some(repository.to_owned()));
        }
        let owner = repository.split('/').next().unwrap_or_default();
        let current = self.cluster.get(&format!("/api/v1/namespaces/{owner}"))?.unwrap_or_default();
        let is_current = |saved: Value| image_owners(&current).iter().any(|uid| Object(&saved).uid() == uid);
        // The image of a deleted namespace must not pass to a later one of that name.
        let stays = [from, to] == [owner; 2] || self.saved.objects.get("namespaces", owner).is_none_or(is_current);
        if !stays && owner != from {
            return Ok(None);
        }
        Ok(self.saved.image(image)?.map(|_| if stays { repository.to_owned() } else { format!("{to}/{repository}") }))
    }
}

fn failed(image: &ImageRef) -> String {
    format!("cannot restore the image {image}")
}

fn rename(value: &mut Value, from: &str, to: &str) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| rename(item, from, to)),
        Value::Object(fields) => fields.values_mut().for_each(|field| rename(field, from, to)),
        Value::String(name) if name == from => *value = json!(to),
        _ => {}
    }
}
