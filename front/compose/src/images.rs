//! The interface to this machine's builder and image store, and to registries.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::{Component, Path, PathBuf};

use async_trait::async_trait;

/// Size limit for a file that is read from an image.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The registries outside the cluster, as this machine reaches them.
#[async_trait(?Send)]
pub trait Registries {
    /// Returns the registry of an image as `HOST` or `HOST:PORT`; `None` if the name is invalid.
    fn host_of(&self, image: &str) -> Option<String>;

    /// Returns the credentials of `docker login` for a registry, as an entry of `auths` in Docker's `config.json`.
    fn login(&self, host: &str) -> anyhow::Result<Option<serde_json::Value>>;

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
    async fn build(&self, request: &BuildRequest) -> anyhow::Result<String>;
}

/// The images that a namespace builds into the cluster's registry. They have a `pinned` name and no `layers`.
#[async_trait(?Send)]
pub trait RemoteImages {
    /// Looks up the last build with this name.
    async fn find(&self, namespace: &str, name: &str) -> anyhow::Result<Option<LocalImage>>;

    /// Builds and pushes an image.
    async fn build(&self, namespace: &str, request: &BuildRequest) -> anyhow::Result<LocalImage>;

    /// Builds without a push, and returns the [`LocalImage::config`]. `FROM` means the image that a pod would run.
    async fn inspect(&self, namespace: &str, request: &BuildRequest) -> anyhow::Result<serde_json::Value>;
}

/// An image in the node's store, or of a remote build.
#[derive(Clone, Debug, Default)]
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
    pub layers: Vec<PathBuf>,
}

/// The `build` section of a service, with all paths absolute.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct BuildRequest {
    /// Directory of the build context, or a URL.
    pub context: String,
    /// Path of the Dockerfile. `None` stands for `Dockerfile` in the context.
    pub dockerfile: Option<PathBuf>,
    /// Text of the Dockerfile, instead of a file.
    pub dockerfile_inline: Option<String>,
    /// Build arguments.
    pub args: BTreeMap<String, String>,
    /// Stage to build.
    pub target: Option<String>,
    /// Image labels.
    pub labels: BTreeMap<String, String>,
    /// Contents of the secrets, by ID.
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// Named contexts: a directory, or a URL such as `docker-image://NAME`.
    pub additional_contexts: BTreeMap<String, String>,
    /// Entries for `/etc/hosts`, as `HOST=ADDRESS`.
    pub extra_hosts: Vec<String>,
    /// Network mode of `RUN` instructions.
    pub network: Option<String>,
    /// The architecture of a remote build; `None` for that of any node.
    pub architecture: Option<String>,
    /// Ignores the build cache.
    pub no_cache: bool,
    /// Pulls base images even if they are present.
    pub pull: bool,
    /// Names of the result. The first is the service's image.
    pub tags: Vec<String>,
}

impl LocalImage {
    /// Returns false if the image certainly has nothing at `path`.
    pub(crate) fn may_contain(&self, path: &str) -> bool {
        self.layers.is_empty() || self.layers.iter().any(|layer| !matches!(look_up(layer, path), Entry::Missing))
    }

    /// Reads a regular file from the topmost layer that has it.
    pub(crate) fn read(&self, path: &str) -> Option<String> {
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
