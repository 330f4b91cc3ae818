//! Opens a store, and connects its components.

#[cfg(test)]
mod tests;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_base::KeyedMutex;
use corten_distribution::{Error, Result};

use crate::blobs::Blobs;
use crate::catalog::Catalog;
use crate::collector::Collector;
use crate::layers::LayerStore;
use crate::lease::Leases;
use crate::locks::Locks;
use crate::references::References;
use crate::reserve::{DiskReserve, SpaceLimit};
use crate::temporary::ScratchDir;
use crate::unsynced::UnsyncedLayers;

/// The host's image store. Clones share the same directory.
///
/// Its components each have one job. The operations that span them (pull, push, import, archive and serving other nodes)
/// start here.
#[derive(Clone, Debug)]
pub struct ImageStore {
    pub(crate) root: Arc<Path>,
    pub(crate) scratch: Arc<ScratchDir>,
    pub(crate) locks: Arc<Locks>,
    pub(crate) blobs: Arc<Blobs>,
    pub(crate) references: Arc<References>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) layers: Arc<LayerStore>,
    pub(crate) collector: Arc<Collector>,
    pub(crate) leases: Arc<Leases>,
    /// One lock per registry and digest, so that concurrent pulls download a shared blob once.
    pub(crate) downloads: Arc<KeyedMutex>,
}

impl ImageStore {
    /// Opens the store in `root`, creating it if necessary.
    pub fn open(root: impl Into<PathBuf>) -> Result<Self> {
        let root: Arc<Path> = root.into().into();
        let scratch = Arc::new(ScratchDir::open(&root)?);
        let blobs = Arc::new(Blobs::open(&root, Arc::clone(&scratch))?);
        for dir in ["refs", "layers"] {
            let path = root.join(dir);
            fs::create_dir_all(&path).map_err(Error::io("create", path))?;
        }
        // Layers contain set-user-ID programs and device nodes, which host users must not reach.
        let layers = root.join("layers");
        fs::set_permissions(&layers, fs::Permissions::from_mode(0o700)).map_err(Error::io("chmod", layers))?;
        let unsynced = Arc::new(UnsyncedLayers::open(&root)?);
        let space = SpaceLimit { root: Arc::clone(&root), reserve: DiskReserve::default() };
        let store = Self::assemble(LayerStore { root, blobs, scratch, unsynced, space }, Arc::default());
        store.leases.release_stale()?;
        Ok(store)
    }

    /// Returns a handle whose downloads and unpacking fail rather than use the reserve.
    #[must_use]
    pub fn with_reserve(self, reserve: DiskReserve) -> Self {
        let space = SpaceLimit { root: self.root, reserve };
        Self::assemble(LayerStore { space, ..LayerStore::clone(&self.layers) }, self.downloads)
    }

    /// Returns the component that finds and describes images.
    #[must_use]
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Returns the component that protects content without a name.
    #[must_use]
    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    /// Returns the component that holds the unpacked layers.
    #[must_use]
    pub fn layer_store(&self) -> &LayerStore {
        &self.layers
    }

    /// Returns the image's overlayfs lower directories, topmost first, unpacking missing layers.
    pub fn layers(&self, id: &str) -> Result<Vec<PathBuf>> {
        let target = self
            .references
            .all()?
            .into_iter()
            .find(|target| target.config == id)
            .ok_or_else(|| Error::invalid(format!("image {id}"), "it is not in the store"))?;
        self.layers.lower_directories(self.layers.unpack(&target)?)
    }

    /// Creates the components that build on `layers`.
    fn assemble(layers: LayerStore, downloads: Arc<KeyedMutex>) -> Self {
        let LayerStore { root, blobs, scratch, .. } = layers.clone();
        let layers = Arc::new(layers);
        let locks = Arc::new(Locks { root: Arc::clone(&root) });
        let references = Arc::new(References { root: Arc::clone(&root), scratch: Arc::clone(&scratch) });
        let catalog = Arc::new(Catalog { references: Arc::clone(&references), blobs: Arc::clone(&blobs) });
        let collector = Arc::new(Collector {
            root: Arc::clone(&root),
            locks: Arc::clone(&locks),
            references: Arc::clone(&references),
            blobs: Arc::clone(&blobs),
            layers: Arc::clone(&layers),
            scratch: Arc::clone(&scratch),
        });
        let leases = Arc::new(Leases {
            root: Arc::clone(&root),
            locks: Arc::clone(&locks),
            references: Arc::clone(&references),
            catalog: Arc::clone(&catalog),
            blobs: Arc::clone(&blobs),
            layers: Arc::clone(&layers),
            collector: Arc::clone(&collector),
            scratch: Arc::clone(&scratch),
        });
        Self { root, scratch, locks, blobs, references, catalog, layers, collector, leases, downloads }
    }
}
