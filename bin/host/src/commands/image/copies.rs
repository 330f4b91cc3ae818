//! Asks the cluster which nodes have this machine's built and imported images.

use std::collections::BTreeMap;
use std::path::Path;

use corten_admin_api::images::Holders;
use corten_cli::control;
use corten_config::Settings;
use corten_image::ImageStore;
use corten_image_service::queries;

/// The holders of this machine's images, by image ID. It is empty unless the machine is one of several running nodes.
#[derive(Default)]
pub(super) struct Copies {
    node: String,
    holders: BTreeMap<String, Holders>,
}

impl Copies {
    /// Warns if a running cluster does not respond.
    pub(super) fn find(data_dir: &Path, store: &ImageStore) -> Self {
        Self::query(data_dir, store).unwrap_or_else(|error| {
            eprintln!("warning: cannot find the copies on other nodes: {error:#}");
            Self::default()
        })
    }

    fn query(data_dir: &Path, store: &ImageStore) -> anyhow::Result<Self> {
        let Ok(Some(settings)) = Settings::load(data_dir) else { return Ok(Self::default()) };
        let names = store.catalog().shared_names()?;
        if names.is_empty() || crate::instance::find(&settings.paths.run_dir)?.is_none() {
            return Ok(Self::default());
        }
        let digests: Vec<String> = names.iter().map(|name| name.manifest.clone()).collect();
        let found =
            control::query(&settings.paths.run_dir, async |it| Ok(queries::holders(&it.client, &digests).await?))?;
        let mut holders: BTreeMap<String, Holders> = BTreeMap::new();
        for name in names {
            if let Some(nodes) = found.get(&name.manifest) {
                holders.entry(name.id).or_default().extend(nodes.clone());
            }
        }
        Ok(Self { node: settings.node.name, holders })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.holders.is_empty()
    }

    /// Returns the Ready nodes that have an image; `None` if the cluster does not track it.
    pub(super) fn nodes(&self, id: &str) -> Option<Vec<&str>> {
        Some(self.holders.get(id)?.iter().filter(|(_, is_ready)| **is_ready).map(|(node, _)| node.as_str()).collect())
    }

    /// Whether the cluster tracks an image, and no other Ready node has it.
    pub(super) fn is_last(&self, id: &str) -> bool {
        self.nodes(id).is_some_and(|nodes| nodes.iter().all(|node| *node == self.node))
    }
}
