//! New images, which get their name when they are complete.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::error::{Context, Error, check_name};
use crate::images::{EXTENSION, Images, create_file, create_private_dir};
use crate::programs;
use crate::volume::{Volume, lock, random_name};

const PREFIX: &str = ".new-";

/// A mounted image without a name. It is deleted when it is dropped, or else by [`Images::remove_abandoned`].
pub struct Staged {
    images: Images,
    name: String,
    volume: Volume,
    /// The lock of the file system's root, which shows that it is not abandoned.
    root: Option<File>,
}

impl Images {
    /// Creates an empty image of this size.
    pub fn stage(&self, bytes: u64) -> Result<Staged, Error> {
        programs::check_support()?;
        self.remove_abandoned()?;
        create_private_dir(&self.dir)?;
        let name = format!("{PREFIX}{}", random_name());
        let _lock = self.lock()?;
        let (volume, root) = self.create(&name, bytes).inspect_err(|_| drop(self.delete(&name)))?;
        Ok(Staged { images: self.clone(), name, volume, root: Some(root) })
    }

    /// Deletes the staged images of killed processes.
    pub fn remove_abandoned(&self) -> Result<(), Error> {
        let name = |entry: fs::DirEntry| Some(entry.file_name().to_str()?.strip_suffix(EXTENSION)?.to_owned());
        let names = fs::read_dir(&self.dir).into_iter().flatten().flatten().filter_map(name);
        for name in names.filter(|name| name.starts_with(PREFIX)) {
            let _lock = self.lock()?;
            if !File::open(self.mounts_dir.join(&name)).is_ok_and(|root| root.try_lock().is_err()) {
                self.delete(&name)?;
            }
        }
        Ok(())
    }

    fn create(&self, name: &str, bytes: u64) -> Result<(Volume, File), Error> {
        let path = self.path(name);
        self.allocate(&create_file(&path)?, &path, bytes)?;
        programs::format(&path, bytes)?;
        let volume = self.mount(name)?;
        volume.initialize().context("initialize", &path)?;
        let root = lock(&volume.root)?;
        Ok((volume, root))
    }
}

impl Staged {
    /// Returns its file system.
    #[must_use]
    pub fn volume(&self) -> &Volume {
        &self.volume
    }

    /// Replaces the empty data with a copy of a snapshot.
    pub fn fill(&self, snapshot: &Path) -> Result<(), Error> {
        self.volume.fill(snapshot)
    }

    /// Makes the image durable, and gives it a name that no other image has.
    pub fn commit(mut self, name: &str) -> Result<(), Error> {
        let images = &self.images;
        let path = images.path(check_name(name)?);
        let _lock = images.lock()?;
        self.root.take().map(rustix::fs::syncfs).transpose().context("write", &path)?;
        images.unmount(&self.name)?;
        if images.exists(name)? {
            return Err(io::ErrorKind::AlreadyExists).context("create", &path);
        }
        fs::rename(images.path(&self.name), &path)
            .and_then(|()| path.ancestors().skip(1).take(2).try_for_each(corten_base::sync_dir))
            .context("create", &path)
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        self.root = None;
        let _ = self.images.lock().and_then(|_lock| self.images.delete(&self.name));
    }
}
