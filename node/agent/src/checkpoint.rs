//! Checkpoints: JSON files in the data directory with state that must survive an agent restart.

use std::fs;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

/// An atomically written JSON file.
#[derive(Debug)]
pub(crate) struct Checkpoint(PathBuf);

impl Checkpoint {
    pub(crate) fn new(data_dir: &Path, name: &str) -> Self {
        Self(data_dir.join(name))
    }

    /// Loads the value. Returns the default if the file is missing; a corrupt or unreadable file is also logged.
    pub(crate) fn load<T: Default + DeserializeOwned>(&self) -> T {
        let path = self.0.display();
        match fs::read(&self.0) {
            Ok(bytes) => serde_json::from_slice(&bytes).unwrap_or_else(|error| {
                tracing::error!(%error, "{path} is corrupt; discarding its state");
                T::default()
            }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => T::default(),
            Err(error) => {
                tracing::error!(%error, "cannot read {path}");
                T::default()
            }
        }
    }

    pub(crate) fn exists(&self) -> bool {
        self.0.exists()
    }

    pub(crate) fn remove(&self) {
        if let Err(error) = fs::remove_file(&self.0) {
            tracing::error!(%error, "cannot remove {}", self.0.display());
        }
    }

    pub(crate) fn save<T: Serialize>(&self, value: &T) {
        let write = || {
            let bytes = serde_json::to_vec(value)?;
            self.0.parent().map_or(Ok(()), fs::create_dir_all)?;
            corten_base::write_atomic(&self.0, &bytes[..], 0o644)
        };
        let written: std::io::Result<()> = write();
        if let Err(error) = written {
            tracing::error!(%error, "cannot write {}; this state will be lost on restart", self.0.display());
        }
    }
}
