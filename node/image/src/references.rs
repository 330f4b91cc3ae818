//! The reference files: which manifest each image name points to, and where the image came from.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_base::if_found;
use corten_distribution::{Error, ImageRef, Result};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::temporary::ScratchDir;

/// The directory of the reference files, inside that of the store.
pub const REFERENCES_DIR: &str = "refs";
/// Maximum length of a file name in bytes.
const MAX_FILE_NAME_BYTES: usize = 255;

/// How an image got into the store. If its names differ in this, the last variant wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Origin {
    /// From a registry, or received from another node and since replaced by a newer import.
    Pulled,
    /// Stored by release 0.1.0, which did not record it.
    #[default]
    Unknown,
    /// From an archive or directory, on this node or another, so there may be no way to get it again.
    Imported,
}

/// Content of a reference file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Target {
    pub(crate) name: String,
    pub(crate) manifest: String,
    pub(crate) config: String,
    #[serde(default)]
    pub(crate) origin: Origin,
    /// Read it through [`Self::import`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) import: Option<Import>,
    /// Digest of the manifest or index under which the name's repository has the image, after a pull or push.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) remote: Option<String>,
    /// Time of the latest tag, build or commit of this name and image, in microseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tag_time: Option<u64>,
    /// Digest of the manifest that a pull for pods gave for this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) superseded_by: Option<String>,
}

/// The import that a name comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Import {
    /// A hybrid logical time in microseconds since 1970: the node's clock, raised above the name's earlier imports. A
    /// copy has the time of its original.
    pub(crate) time: u64,
    /// The imported manifest. A later pull of the same image may point the name at the registry's.
    pub(crate) manifest: String,
    /// Whether the image was received from another node.
    pub(crate) is_copy: bool,
    /// Whether the cluster has yet to raise the time above the imports on other nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_pending: bool,
}

/// One node's image for a name. The greatest wins; the digest makes all nodes agree if the times are equal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Offer {
    pub(crate) time: u64,
    /// Digest of a manifest or index.
    pub(crate) digest: String,
}

impl Import {
    pub(crate) fn offer(&self) -> Offer {
        Offer { time: self.time, digest: self.manifest.clone() }
    }
}

impl Target {
    pub(crate) fn matches(&self, reference: &ImageRef) -> bool {
        // The digest in a name may be that of an index.
        self.name == reference.to_string() || reference.digest() == Some(&self.manifest)
    }

    /// Whether the image was built or imported on this node, and has not been pushed under this name.
    pub(crate) fn is_unpushed(&self) -> bool {
        self.remote.is_none() && self.import().is_some_and(|import| !import.is_copy)
    }

    /// Whether it is a worker's copy of an image in the cluster's registry. Nodes share it, but not all pods may use it.
    pub(crate) fn is_registry_copy(&self) -> bool {
        self.name.contains('@') && self.import.as_ref().is_some_and(|import| import.is_copy && import.time == 0)
    }

    /// Whether the name has an import that the cluster has not ordered yet.
    pub(crate) fn is_pending(&self) -> bool {
        self.import.as_ref().is_some_and(|import| import.is_pending)
    }

    /// Returns the name under which a registry has the image.
    pub(crate) fn remote_name(&self) -> Option<ImageRef> {
        self.name.parse::<ImageRef>().ok()?.with_digest(self.remote.as_ref()?).parse().ok()
    }

    /// Returns the index that names an imported image. It is stored, so that other nodes can verify the name.
    pub(crate) fn index(&self) -> Option<&str> {
        let (_, digest) = self.name.split_once('@')?;
        (self.import().is_some() && digest != self.manifest).then_some(digest)
    }

    /// Returns the name's import; `None` if the name must not be shared.
    pub(crate) fn import(&self) -> Option<Import> {
        let undated = || Import { time: 0, manifest: self.manifest.clone(), is_copy: false, is_pending: false };
        self.import.clone().or_else(|| (self.origin == Origin::Imported).then(undated))
    }
}

/// The directory of reference files.
#[derive(Clone, Debug)]
pub(crate) struct References {
    pub(crate) root: Arc<Path>,
    pub(crate) scratch: Arc<ScratchDir>,
}

impl References {
    /// Points a name at an image. An imported image stays marked as such when it is also pulled.
    pub(crate) fn write(&self, target: &Target) -> Result<()> {
        let existing = self.get(&target.name);
        let mut target = target.clone();
        if let Some(old) = existing.as_ref().filter(|old| old.config == target.config) {
            if let Some(import) = old.import() {
                target.import = Some(match target.import() {
                    Some(new) => Import { is_copy: new.is_copy && import.is_copy, ..new },
                    None => import,
                });
                target.origin = target.origin.max(old.origin);
            }
            target.remote = target.remote.or_else(|| old.remote.clone());
            target.tag_time = target.tag_time.or(old.tag_time);
        }
        if existing.as_ref() == Some(&target) { Ok(()) } else { self.replace(&target) }
    }

    /// Writes a reference file. The caller holds `names.lock`.
    pub(crate) fn replace(&self, target: &Target) -> Result<()> {
        let path = self.path(&target.name);
        let bytes = serde_json::to_vec(target).map_err(|error| Error::invalid(target.name.clone(), error))?;
        let temp_path = self.scratch.temp_path();
        corten_base::write_atomic_via(temp_path.path(), &path, &bytes[..], 0o644).map_err(Error::io("write", path))
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.join(REFERENCES_DIR).join(escape(name))
    }

    /// Reads the reference with exactly this name.
    pub(crate) fn get(&self, name: &str) -> Option<Target> {
        serde_json::from_slice(&fs::read(self.path(name)).ok()?).ok()
    }

    pub(crate) fn all(&self) -> Result<Vec<Target>> {
        let dir = self.root.join(REFERENCES_DIR);
        let mut targets = Vec::new();
        for entry in fs::read_dir(&dir).map_err(Error::io("read", &dir))? {
            let path = entry.map_err(Error::io("read", &dir))?.path();

            // It may be removed concurrently.
            let Some(bytes) = if_found(fs::read(&path)).map_err(Error::io("read", &path))? else { continue };
            match serde_json::from_slice(&bytes) {
                Ok(target) => targets.push(target),
                Err(error) => tracing::warn!(path = %path.display(), %error, "skipping a damaged image reference"),
            }
        }
        targets.sort_by(|a: &Target, b| a.name.cmp(&b.name));
        Ok(targets)
    }

    /// The manifest that was selected for `repository@digest`. Selections of release 0.1.0 ignored platform variants.
    pub(crate) fn selected_manifest(&self, name: &str) -> Result<Option<String>> {
        let target = self.all()?.into_iter().find(|target| target.name == name && target.origin != Origin::Unknown);
        Ok(target.map(|target| target.manifest))
    }
}

/// Converts an image name to a file name.
fn escape(name: &str) -> String {
    let escaped = name.replace('%', "%25").replace('/', "%2F");
    if escaped.len() <= MAX_FILE_NAME_BYTES { escaped } else { hex::encode(Sha256::digest(name)) }
}
