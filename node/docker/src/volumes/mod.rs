//! Volumes: named directories that outlive containers.

mod api;
mod mounts;
mod options;
mod projects;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_base::{Timestamp, if_found};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::config::Config;
use crate::error::{Error, Result};
use crate::events::Events;
use crate::filters::Labels;
use crate::{ids, records};
pub(crate) use api::{disk_usage, handle};
pub(crate) use projects::ProjectVolumes;

pub(crate) const DRIVER: &str = "local";
/// The label of volumes that were created without a name.
const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";
const RECORD_FILE: &str = "volume.json";
/// Start of the names of directories that are being deleted.
const TRASH_PREFIX: &str = ".removing-";

/// All volumes. The methods block.
pub(crate) struct Volumes {
    config: Arc<Config>,
    events: Arc<Events>,
    dir: PathBuf,
    all: Mutex<BTreeMap<String, Volume>>,
    /// Directories of the containers that could not be loaded. They may refer to any volume.
    pub(crate) unknown_users: Mutex<Vec<PathBuf>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Volume {
    name: String,
    created: Timestamp,
    labels: Option<Labels>,
    options: Option<Labels>,
    /// IDs of the containers that refer to it, running or not.
    #[serde(skip)]
    users: BTreeSet<String>,
    #[serde(skip)]
    holders: mounts::Holders,
}

/// The body of `POST /volumes/create`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct NewVolume {
    /// Empty for an anonymous volume.
    pub(crate) name: String,
    pub(crate) driver: String,
    pub(crate) driver_opts: Option<Labels>,
    pub(crate) labels: Option<Labels>,
}

impl NewVolume {
    pub(crate) fn check(&self) -> Result<()> {
        let name = &self.name;
        if !name.is_empty() && !ids::is_valid_name(name) {
            return Err(Error::bad_request(format!(
                "create {name}: {name:?} includes invalid characters for a local volume name, only {:?} are allowed, and \
                 at least two. If you intended to pass a host directory, use absolute path",
                ids::NAME_CHARACTERS
            )));
        }
        if !["", DRIVER].contains(&self.driver.as_str()) {
            let driver = &self.driver;
            return Err(Error::not_found(format!(
                "create {name}: plugin {driver:?} not found: the only driver is {DRIVER}"
            )));
        }
        let options = self.driver_opts.as_ref().filter(|options| !options.is_empty());
        let parsed = options.map(options::FileSystem::parse).transpose();
        parsed.map(drop).map_err(|why| Error::bad_request(format!("create {name}: {why}")))
    }
}

impl Volumes {
    pub(crate) fn open(config: Arc<Config>, events: Arc<Events>) -> Result<Self> {
        let dir = config.data_dir.join("volumes");
        fs::create_dir_all(&dir).map_err(Error::io(format_args!("create {}", dir.display())))?;
        let mut all = BTreeMap::new();
        for entry in fs::read_dir(&dir).map_err(Error::io(format_args!("read {}", dir.display())))?.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(TRASH_PREFIX) {
                records::remove_dir(&entry.path())?;
            } else if ids::is_valid_name(&name) && entry.path().join("_data").is_dir() {
                all.insert(name.clone(), Volume::load(&dir, &name, config.clock.now()));
            }
        }
        Ok(Self { config, events, dir, all: Mutex::new(all), unknown_users: Mutex::default() })
    }

    /// Creates a volume unless it exists, and records that the container `user` refers to it. Returns its name.
    pub(crate) fn create(&self, new: NewVolume, user: Option<&str>) -> Result<String> {
        new.check()?;
        let NewVolume { mut name, mut labels, driver_opts, .. } = new;
        let is_anonymous = name.is_empty();
        if is_anonymous {
            name = ids::generate(&self.config.random);
            labels.get_or_insert_default().insert(ANONYMOUS_LABEL.to_owned(), String::new());
        }
        let mut all = self.all.lock();
        if !all.contains_key(&name) {
            let (volume, dir) =
                (Volume::new(name.clone(), self.config.clock.now(), labels, driver_opts), self.dir.join(&name));
            let failed = || Error::io(format!("create volume {name}"));
            fs::create_dir_all(&dir).map_err(failed())?;
            records::save(&dir.join(RECORD_FILE), &volume, !is_anonymous)?;
            fs::create_dir_all(self.mount_point(&name)).map_err(failed())?;
            all.insert(name.clone(), volume);
            self.emit("create", &name, []);
        }
        all.get_mut(&name).into_iter().for_each(|volume| volume.users.extend(user.map(str::to_owned)));
        Ok(name)
    }

    /// Records that a container of an earlier process refers to a volume. A lost volume is not created again, so that
    /// the container does not start empty.
    pub(crate) fn adopt(&self, name: &str, user: &str) {
        let lost = || Volume::load(&self.dir, name, self.config.clock.now());
        self.all.lock().entry(name.to_owned()).or_insert_with(lost).users.insert(user.to_owned());
    }

    /// Removes a container's references. With `remove_anonymous`, also its anonymous volumes that have no other user.
    pub(crate) fn release(&self, user: &str, remove_anonymous: &[String]) {
        for volume in self.all.lock().values_mut() {
            volume.users.remove(user);
        }
        for name in remove_anonymous {
            if let Err(error) = self.remove(name)
                && error.status.is_server_error()
            {
                tracing::warn!(%error, "cannot remove an anonymous volume");
            }
        }
    }

    pub(crate) fn mount_point(&self, name: &str) -> PathBuf {
        self.dir.join(name).join("_data")
    }

    pub(crate) fn emit<const N: usize>(&self, action: &str, name: &str, attributes: [(&str, &str); N]) {
        let attributes = attributes.into_iter().chain([("driver", DRIVER)]);
        self.events.emit(
            "volume",
            action,
            name,
            attributes.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        );
    }

    fn get(&self, name: &str) -> Result<Volume> {
        self.all.lock().get(name).cloned().ok_or_else(|| not_found(name))
    }

    fn list(&self) -> Vec<Volume> {
        self.all.lock().values().cloned().collect()
    }

    fn remove(&self, name: &str) -> Result<()> {
        let mut all = self.all.lock();
        let users = Vec::from_iter(all.get(name).ok_or_else(|| not_found(name))?.users.iter().cloned());
        if !users.is_empty() {
            return Err(Error::conflict(format!("remove {name}: volume is in use - [{}]", users.join(", "))));
        }
        // Renamed first, so that a crash leaves no partly deleted volume.
        let trash = self.dir.join(format!("{TRASH_PREFIX}{}", ids::generate(&self.config.random)));
        if_found(fs::rename(self.dir.join(name), &trash)).map_err(Error::io(format_args!("remove volume {name}")))?;
        all.remove(name);
        // A crash may have left it mounted.
        self.unmount(name);
        drop(all);
        self.emit("destroy", name, []);
        records::remove_dir(&trash)
    }
}

impl Volume {
    /// The files matter more than the record, which a power loss may have damaged.
    fn load(volumes_dir: &Path, name: &str, now: Timestamp) -> Self {
        let record = records::load(&volumes_dir.join(name).join(RECORD_FILE)).ok().flatten();
        record.unwrap_or_else(|| Self::new(name.to_owned(), now, None, None))
    }

    /// Describes the claim of a compose project, which the container `user` mounts.
    pub(crate) fn of_project(name: &str, created: Timestamp, labels: Labels, user: &str) -> Self {
        let mut volume = Self::new(name.to_owned(), created, Some(labels), None);
        volume.users.insert(user.to_owned());
        volume
    }

    fn new(name: String, created: Timestamp, labels: Option<Labels>, options: Option<Labels>) -> Self {
        let [labels, options] = [labels, options].map(|map| map.filter(|map| !map.is_empty()));
        Self { name, created, labels, options, users: BTreeSet::new(), holders: Arc::default() }
    }
}

fn not_found(name: &str) -> Error {
    Error::not_found(format!("get {name}: no such volume"))
}
