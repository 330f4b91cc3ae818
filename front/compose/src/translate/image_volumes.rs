//! The `VOLUME`s of images, for which Docker creates anonymous volumes.

use std::path::Path;

use serde_json::json;

use super::mounts::Mounts;
use super::{ImageConfig, Service, Translator};
use crate::json::text;
use crate::load::volume_sources;
use crate::paths::with_slashes;

/// Its content is not worth stopping a service first.
const TEMPORARY: &str = "/tmp";

impl Translator<'_> {
    /// Keeps the data of each `VOLUME` without a mount, of the service's image and of those in `volumes_from`.
    pub(super) fn add_image_volumes(
        &mut self,
        service: &Service<'_>,
        keeps_own: bool,
        mounts: &mut Mounts,
    ) -> anyhow::Result<()> {
        let project = self.project;
        let mut owners = vec![(service.name, false)];
        let mut index = 0;
        while let Some(&(name, is_read_only)) = owners.get(index) {
            for (source, read_only) in
                project.defined.get(name).map_or(Ok(Vec::new()), |it| volume_sources(it, &project.defined))?
            {
                owners.extend(
                    owners.iter().all(|(known, _)| *known != source).then_some((source, is_read_only || read_only)),
                );
            }
            index += 1;
        }
        // A shared volume takes the place of the service's own.
        owners.rotate_left(1);
        for (owner, is_read_only) in owners.into_iter().filter(|(owner, _)| keeps_own || *owner != service.name) {
            for path in self.unmounted_volumes(owner, mounts) {
                self.add_image_volume(service, owner, &path, is_read_only, mounts)?;
                mounts.image_volumes.extend((owner == service.name).then_some(path));
            }
        }
        Ok(())
    }

    /// Returns the paths of the `VOLUME`s of a service's image at which nothing is mounted. Without the image, they are
    /// those that the service has now.
    pub(super) fn unmounted_volumes(&self, service: &str, mounts: &Mounts) -> Vec<String> {
        let mut paths: Vec<String> = match self.target.image_config(service).filter(|config| !config.is_null()) {
            Some(config) => ImageConfig::of(config).volumes.keys().map(|path| clean(path)).collect(),
            None => self.target.image_volumes.get(&self.scope.name(service)).cloned().unwrap_or_default(),
        };
        paths.sort();
        paths.dedup();
        let is_mounted =
            |path: &String| mounts.mounts.iter().any(|it| Path::new(path) == Path::new(text(&it["mountPath"])));
        paths.retain(|path| path != TEMPORARY && path != "/" && !is_mounted(path));
        paths
    }

    fn add_image_volume(
        &mut self,
        service: &Service<'_>,
        owner: &str,
        path: &str,
        is_read_only: bool,
        mounts: &mut Mounts,
    ) -> anyhow::Result<()> {
        let mut mount = json!({"mountPath": path, "readOnly": is_read_only.then_some(true)});
        let below = |parent: &serde_json::Value| Path::new(path).strip_prefix(text(&parent["mountPath"])).ok();
        let parents = mounts.mounts.iter().filter_map(|parent| Some((parent, below(parent)?)));
        let nearest =
            parents.min_by_key(|(_, rest)| rest.components().count()).filter(|(parent, _)| parent["readOnly"] != true);
        let claim_of = |parent: &serde_json::Value| {
            let volume = mounts.volumes.iter().find(|volume| volume["name"] == parent["name"])?;
            volume["persistentVolumeClaim"]["claimName"].as_str().map(str::to_owned)
        };
        // Inside another volume it is a directory of that one, so that it hides no data there.
        let claim = match nearest.and_then(|(parent, rest)| Some((claim_of(parent)?, parent, rest))) {
            Some((claim, parent, rest)) => {
                mount["subPath"] = json!(with_slashes(Path::new(text(&parent["subPath"])).join(rest)));
                claim
            }
            None => self.anonymous_claim(owner, path, service.node)?,
        };
        mounts.add_claim(&claim, mount, true);
        Ok(())
    }
}

/// Makes a path absolute, without `.` and `..`.
fn clean(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part == ".." { _ = parts.pop() } else { parts.push(part) }
    }
    format!("/{}", parts.join("/"))
}
