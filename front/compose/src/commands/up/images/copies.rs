//! Copies the images of other registries into the cluster's, so that a release depends on no tag and no password.

use std::collections::BTreeMap;

use corten_cli::build::remote;

use super::{Image, Resolver};
use crate::commands::live::workload_of;
use crate::commands::up::build;
use crate::names;
use crate::object::{Object, pods};

impl Resolver<'_> {
    /// Replaces the images that nodes would pull with copies: those of the current release, or new ones for the services
    /// in `selected`. A failure is a warning.
    pub(in crate::commands) async fn copy(
        &self,
        images: &mut BTreeMap<String, Image>,
        selected: &[String],
        live: &[Object],
    ) -> anyhow::Result<()> {
        let mut copies =
            Vec::from_iter(self.released.iter().flat_map(|all| all.values()).filter(|it| it.is_copy).cloned());
        let mut can_build = !self.is_dry_run;
        for (service, image) in images {
            // An image of that name is in no registry, and nodes give it to each other.
            if image.local.is_some()
                || image.is_internal
                || image.must_be_present
                || image.name.starts_with("localhost/")
            {
                continue;
            }
            let is_current = |copy: &&Image| {
                let is_known =
                    |reference| [&copy.source, &copy.pinned()].into_iter().flatten().any(|it| it == reference);
                copy.name == image.name && !image.is_unresolved && image.reference.as_ref().is_none_or(is_known)
            };
            if let Some(copy) = copies.iter().rev().find(is_current) {
                *image = copy.clone();
                continue;
            }
            let running = workload_of(live, service);
            let architecture = running.and_then(build::architecture);
            // A copy is for one architecture, and the node of its volumes may have another than the builder.
            let is_tied = running.is_some_and(|it| pods::claims(it).next().is_some()) && architecture.is_none();
            if is_tied || !can_build || !selected.contains(service) {
                continue;
            }
            let is_preview = self.cluster.expiry().await?.is_some();
            let directory = if is_preview { names::PREVIEW_IMAGES } else { names::COPIED_IMAGES };
            let (mut options, _context) = self.request_for(service, image)?;
            options.tags = vec![format!("{directory}/{}-{service}", self.project.name).to_lowercase()];
            options.platform = options.platform.or(architecture.map(build::platform));
            eprintln!("{service}: copying {} to the cluster's registry", image.name);
            self.cluster.ensure_namespace().await?;
            match remote::build(&self.connection.builder, &self.cluster.namespace, &options).await {
                Ok(copy) => {
                    let (name, source) = (image.name.clone(), image.reference.clone());
                    *image = Image {
                        name,
                        source,
                        local: Some(copy.into()),
                        is_internal: true,
                        is_copy: true,
                        ..Image::default()
                    };
                    copies.push(image.clone());
                }
                Err(error) => {
                    eprintln!("warning: cannot copy {}, so each node needs its registry: {error:#}", image.name);
                    can_build = !format!("{error:#}").contains("the build's pod");
                }
            }
        }
        Ok(())
    }
}
