//! The interface to this machine's builder and image store, and to registries.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::{Component, Path, PathBuf};

use async_trait::async_trait;
use corten_cli::build;
use serde::{Deserialize, Serialize};

/// Size limit for a file that is read from an image.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The registries outside the cluster, as this machine reaches them.
#[async_trait(?Send)]
pub trait Registries {
    /// Returns the registry of an image as `HOST` or `HOST:PORT`; `None` if the name is invalid.
    fn host_of(&self, image: &str) -> Option<String>;

    /// Returns the digest that an image has in its registry now.
    async fn resolve(&self, image: &str) -> anyhow::Result<String>;
}

/// The images of the node on which the command runs.
#[async_trait(?Send)]
pub trait Images {
    /// Looks up an image by name.
    async fn find(&self, name: &str) -> anyhow::Result<Option<LocalImage>>;

    /// Pulls an image from its registry, with the credentials of `docker login`.
    async fn pull(&self, name: &str) -> anyhow::Result<()>;

    /// Pulls an image from the cluster's registry, with the node's credentials.
    async fn pull_from_cluster(&self, name: &str) -> anyhow::Result<()>;

    /// Builds and tags an image, and returns its ID.
    async fn build(&self, options: &build::Options) -> anyhow::Result<String>;
}

/// An image in the node's store, or of a remote build.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalImage {
    /// Image ID.
    pub id: String,
    /// A reference by digest that other nodes can fetch, if the image was built or imported.
    pub pinned: Option<String>,
    /// The digest under which it was pulled from, or pushed to, the repository of its name.
    pub digest: Option<String>,
    /// The architecture of a remote build.
    pub architecture: Option<String>,
    /// The defaults for containers: the field `config` of the image's config.
    pub config: serde_json::Value,
    /// Directories of the unpacked layers, topmost first.
    #[serde(skip)]
    pub layers: Vec<PathBuf>,
    /// Its files of users and groups, by path, for machines that lack the layers.
    pub accounts: BTreeMap<String, String>,
}

/// The result of a remote build is in the cluster's registry, and has no layers here.
impl From<build::Image> for LocalImage {
    fn from(build::Image { id, reference, architecture, config, .. }: build::Image) -> Self {
        Self { id, pinned: Some(reference), architecture: Some(architecture), config, ..Self::default() }
    }
}

impl LocalImage {
    /// Returns false if the image certainly has nothing at `path`.
    pub(crate) fn may_contain(&self, path: &str) -> bool {
        self.layers.is_empty() || self.layers.iter().any(|layer| !matches!(look_up(layer, path), Entry::Missing))
    }

    /// Returns whether its users and groups can be read.
    pub(crate) fn has_accounts(&self) -> bool {
        !self.layers.is_empty() || !self.accounts.is_empty()
    }

    /// Copies its users and groups from the layers.
    pub(crate) fn keep_accounts(&mut self) {
        if !self.layers.is_empty() {
            let read = |path: &str| (path.to_owned(), self.read(path).unwrap_or_default());
            self.accounts = ["/etc/passwd", "/etc/group"].map(read).into();
        }
    }

    /// Reads a regular file from the topmost layer that has it.
    pub(crate) fn read(&self, path: &str) -> Option<String> {
        if let Some(text) = self.accounts.get(path) {
            return Some(text.clone());
        }
        let mut entries = self.layers.iter().map(|layer| look_up(layer, path));
        let Entry::File(file) = entries.find(|entry| !matches!(entry, Entry::Missing))? else { return None };
        let mut text = String::new();
        fs::File::open(file).ok()?.take(MAX_FILE_BYTES).read_to_string(&mut text).ok()?;
        Some(text)
    }
}

enum Entry {
    Missing,
    File(PathBuf),
    /// A directory, a whiteout, or a path through a symbolic link.
    Other,
}

/// Finds `path` in a layer without following links, which would resolve on the host.
fn look_up(layer: &Path, path: &str) -> Entry {
    let (mut current, mut entry) = (layer.to_owned(), Entry::Other);
    for component in Path::new(path).components().filter(|component| *component != Component::RootDir) {
        let Component::Normal(name) = component else { return Entry::Other };
        current.push(name);
        entry = match fs::symlink_metadata(&current) {
            Ok(metadata) if metadata.is_file() => Entry::File(current.clone()),
            Ok(metadata) if metadata.is_dir() => Entry::Other,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Entry::Missing,
            _ => return Entry::Other,
        };
    }
    entry
}
