//! A directory of snapshots, local or in S3.

use std::io::Read;

use anyhow::Context;

use crate::client::S3Options;
use crate::directory::Directory;
use crate::file::{Content, Listed, Verify};
use crate::location::Location;
use crate::s3::Bucket;

/// An open directory of snapshots. All methods block.
pub struct Destination {
    location: Location,
    backend: Backend,
}

enum Backend {
    Directory(Directory),
    Bucket(Box<Bucket>),
}

impl Destination {
    /// Prepares access to a directory, which need not exist yet. Makes no request.
    pub fn open(location: &Location, s3: &S3Options) -> anyhow::Result<Self> {
        let backend = match location {
            Location::Local(path) => Backend::Directory(Directory::new(path)),
            Location::S3 { bucket, key } => {
                let bucket = Bucket::open(bucket, key, s3).with_context(|| format!("cannot use {location}"))?;
                Backend::Bucket(Box::new(bucket))
            }
        };
        Ok(Self { location: location.clone(), backend })
    }

    /// Makes a save fail before it leaves a local file system short of space.
    pub(crate) fn keeping_free_space(mut self) -> Self {
        if let Backend::Directory(directory) = &mut self.backend {
            directory.keeps_free_space = true;
        }
        self
    }

    /// Writes a file completely or not at all, and reads it back through `verify`. Returns its size.
    pub fn save(&self, name: &str, content: Content<'_>, verify: Verify<'_>) -> anyhow::Result<u64> {
        match &self.backend {
            Backend::Directory(directory) => directory.save(name, content, verify),
            Backend::Bucket(bucket) => bucket.save(name, content, verify),
        }
        .with_context(|| format!("cannot save {}", self.location.join(name)))
    }

    /// Opens a file for reading.
    pub fn read(&self, name: &str) -> anyhow::Result<Box<dyn Read + '_>> {
        match &self.backend {
            Backend::Directory(directory) => directory.read(name),
            Backend::Bucket(bucket) => bucket.read(name),
        }
        .with_context(|| format!("cannot read {}", self.location.join(name)))
    }

    /// Lists the files, oldest first. Hidden files and subdirectories are left out.
    pub fn list(&self) -> anyhow::Result<Vec<Listed>> {
        let mut files = self.list_with_hidden()?;
        files.retain(|file| !file.name.starts_with('.'));
        files.sort_by(|a, b| (a.modified, &a.name).cmp(&(b.modified, &b.name)));
        Ok(files)
    }

    pub(crate) fn list_with_hidden(&self) -> anyhow::Result<Vec<Listed>> {
        match &self.backend {
            Backend::Directory(directory) => directory.list(),
            Backend::Bucket(bucket) => bucket.list(),
        }
        .with_context(|| format!("cannot list {}", self.location))
    }

    pub(crate) fn delete(&self, name: &str) -> anyhow::Result<()> {
        match &self.backend {
            Backend::Directory(directory) => directory.delete(name),
            Backend::Bucket(bucket) => bucket.delete(name),
        }
        .with_context(|| format!("cannot delete {}", self.location.join(name)))
    }
}
