//! Where a node keeps each [`Place`].

use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, ensure};
use corten_base::Timestamp;
use corten_image::ImageStore;
use corten_volume::{EXTENSION, Images, Volume};
use serde::{Deserialize, Serialize};

use crate::protocol::{Inventory, Place};

/// In the name of data that was set aside, what stands between its former name and the time.
pub const SET_ASIDE: &str = ".replaced-";
/// The directory for Docker volumes that were set aside, where the Docker API does not list them.
const REPLACED_DOCKER_VOLUMES: &str = "replaced-volumes";

/// The locations of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Layout {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The parent of the directories and images of built-in volumes.
    pub volumes_dir: PathBuf,
    /// The Docker API's directory.
    pub docker_dir: PathBuf,
    /// The image store.
    pub images_dir: PathBuf,
    /// The directory of static pods.
    pub manifests_dir: PathBuf,
    /// The configuration file, which need not exist.
    pub config_file: PathBuf,
    /// See [`corten_base::pause`].
    pub pause_file: PathBuf,
    /// The parent of the containers' cgroups.
    pub cgroup_root: PathBuf,
    /// The bytes that must stay free on the data directory's file system, so that no pod is evicted.
    pub reserved_bytes: u64,
}

impl Layout {
    /// Returns the path of a place. That of an image is its file.
    pub fn path(&self, place: &Place) -> anyhow::Result<PathBuf> {
        let child = |parent: PathBuf, name: &str| {
            ensure!(is_name(Path::new(name)) && !name.starts_with('.'), "{name:?} is not the name of a volume");
            Ok(parent.join(name))
        };
        if let Some(name) = self.image_name(place)? {
            return Ok(self.volume_images().path(name));
        }
        match place {
            Place::Volume(name) => child(self.volumes_dir.clone(), name),
            Place::DockerVolume(name) => child(self.docker_dir.join("volumes"), name),
            Place::Bind(path) => {
                ensure!(path.is_absolute(), "{} is not an absolute path", path.display());
                let real = path.canonicalize().unwrap_or_else(|_| path.clone());
                let data_dir = self.data_dir.canonicalize().unwrap_or_else(|_| self.data_dir.clone());
                let overlaps = data_dir.starts_with(&real) || real.starts_with(&data_dir);
                ensure!(!overlaps, "{} contains Corten's data directory, or is in it: exclude it", path.display());
                Ok(real)
            }
            Place::Images => Ok(self.images_dir.clone()),
            Place::Manifests => Ok(self.manifests_dir.clone()),
            Place::ConfigFile => Ok(self.config_file.clone()),
        }
    }

    pub(crate) fn volume_images(&self) -> Images {
        Images::new(&self.volumes_dir, self.reserved_bytes)
    }

    /// Returns the name of a place that is an image.
    pub(crate) fn image_name<'a>(&self, place: &'a Place) -> anyhow::Result<Option<&'a str>> {
        let Place::Volume(name) = place else { return Ok(None) };
        let is_image = self.volume_images().exists(name)?;
        let dir = self.volumes_dir.join(name);
        ensure!(
            !is_image || !dir.exists(),
            "{} exists both with and without {EXTENSION}: rename the unused one",
            dir.display()
        );
        Ok(is_image.then_some(name))
    }

    /// Mounts a place that is an image.
    pub(crate) fn open_image(&self, place: &Place) -> anyhow::Result<Option<Volume>> {
        let open = || Ok(self.image_name(place)?.map(|name| self.volume_images().open(name)).transpose()?);
        self.mounted_image(place).map_or_else(open, |volume| Ok(Some(volume)))
    }

    /// Returns a place that is a mounted image, or the primary copy of a replicated volume.
    pub(crate) fn mounted_image(&self, place: &Place) -> Option<Volume> {
        let Place::Volume(name) = place else { return None };
        self.image_name(place).ok().and_then(|_| self.volume_images().in_use(name))
    }

    pub(crate) fn inventory(&self) -> anyhow::Result<Inventory> {
        let mut inventory = Inventory::default();
        let volumes = self.docker_dir.join("volumes");
        for name in names(&volumes)?.into_iter().filter(|name| !name.starts_with('.')) {
            let record = fs::read(volumes.join(&name).join("volume.json")).unwrap_or_default();
            let record: serde_json::Value = serde_json::from_slice(&record).unwrap_or_default();
            if record["options"].as_object().is_some_and(|options| !options.is_empty()) {
                inventory.mounted_docker_volumes.push(name.clone());
            }
            inventory.places.push(Place::DockerVolume(name));
        }
        inventory.has_docker_containers = !names(&self.docker_dir.join("containers"))?.is_empty();
        let has_images = self.images_dir.exists() && !ImageStore::open(&self.images_dir)?.unique_files()?.is_empty();
        inventory.places.extend(has_images.then_some(Place::Images));
        inventory.places.extend((!names(&self.manifests_dir)?.is_empty()).then_some(Place::Manifests));
        inventory.places.extend(self.config_file.is_file().then_some(Place::ConfigFile));
        Ok(inventory)
    }

    /// Fails if writing `bytes` in a directory would fill its disk, or make the node evict pods.
    pub(crate) fn check_space(&self, dir: &Path, bytes: u64) -> io::Result<()> {
        let space = rustix::fs::statvfs(dir)?;
        let is_data_disk = dir.metadata()?.dev() == self.data_dir.metadata()?.dev();
        let free = space.f_bavail.saturating_mul(space.f_frsize);
        let reserved = if is_data_disk { self.reserved_bytes } else { 0 };
        if space.f_blocks > 0 && bytes > free.saturating_sub(reserved) {
            let [needed, free, reserved] = [bytes.div_ceil(1 << 20), free >> 20, reserved >> 20];
            let why = format!(
                "not enough disk space: {needed} MiB are needed, {free} are free, and {reserved} must stay free"
            );
            return Err(io::Error::new(io::ErrorKind::StorageFull, why));
        }
        Ok(())
    }

    /// Renames a place, and returns its new path; `None` if it does not exist.
    pub(crate) fn set_aside(&self, place: &Place) -> anyhow::Result<Option<PathBuf>> {
        let path = self.path(place)?;
        if path.symlink_metadata().is_err() {
            return Ok(None);
        }
        let image = self.image_name(place)?;
        let mut base = match place {
            Place::Volume(name) => self.volumes_dir.join(name),
            Place::DockerVolume(name) => self.docker_dir.join(REPLACED_DOCKER_VOLUMES).join(name),
            _ => path.clone(),
        };
        let parent = base.parent().context("the root directory cannot be replaced")?.to_owned();
        fs::create_dir_all(&parent)?;
        base.as_mut_os_string().push(format!("{SET_ASIDE}{}", Timestamp::now().strftime("%Y%m%dT%H%M%SZ")));
        let aside = loop {
            let mut aside = base.clone();
            aside.as_mut_os_string().push(if image.is_some() { EXTENSION } else { "" });
            if aside.symlink_metadata().is_err() {
                break aside;
            }
            base.as_mut_os_string().push("+");
        };
        fs::rename(&path, &aside).with_context(|| format!("cannot rename {}", path.display()))?;
        corten_base::sync_dir(&parent)?;
        image.map(|name| self.volume_images().close(name)).transpose()?;
        Ok(Some(aside))
    }
}

/// Whether a path is exactly one file name.
pub(crate) fn is_name(path: &Path) -> bool {
    matches!(path.components().next(), Some(Component::Normal(name)) if name == path.as_os_str())
}

/// Returns the sorted names in a directory; none if it does not exist.
pub(crate) fn names(dir: &Path) -> anyhow::Result<Vec<String>> {
    let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
    let names = corten_base::if_found(fs::read_dir(dir).and_then(|entries| entries.map(name).collect()));
    let mut names: Vec<String> = names.with_context(|| format!("cannot read {}", dir.display()))?.unwrap_or_default();
    names.sort();
    Ok(names)
}
