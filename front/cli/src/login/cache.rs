//! The saved session of one server, in `~/.kube/corten`.

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use corten_join::ServerUrl;
use serde_json::{Value, json};

use super::session::Session;

const VERSION: u64 = 1;

/// Exclusive access to a session. A provider may end the session if it receives a refresh token twice.
pub(super) struct Cache {
    path: PathBuf,
    _lock: File,
}

impl Cache {
    /// Waits for other processes, which hold the lock for at most one refresh.
    pub(super) fn lock(server: &ServerUrl) -> Result<Self> {
        let directory = super::kube_dir()?.join("corten");
        let path = directory.join(format!("{}_{}.json", server.host(), server.port()));
        let mut builder = DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        let file = builder.recursive(true).create(&directory).and_then(|()| File::create(path.with_extension("lock")));
        let locked = file.and_then(|file| file.lock().map(|()| file));
        Ok(Self { _lock: locked.with_context(|| format!("cannot lock {}", path.display()))?, path })
    }

    pub(super) fn read(&self) -> Result<Session> {
        let content = fs::read(&self.path);
        ensure!(!content.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound), "you are not signed in");
        let parse = || {
            let mut document: Value = serde_json::from_slice(&content?)?;
            ensure!(document["version"] == VERSION, "it has the version {}, not {VERSION}", document["version"]);
            Ok(serde_json::from_value(document["session"].take())?)
        };
        parse().with_context(|| format!("cannot read {}", self.path.display()))
    }

    pub(super) fn write(&self, session: &Session) -> Result<()> {
        let content = json!({"version": VERSION, "session": session}).to_string();
        corten_base::write_atomic(&self.path, content.as_bytes(), 0o600)
            .with_context(|| format!("cannot write {}", self.path.display()))
    }

    /// Returns whether there was a session.
    pub(super) fn remove(&self) -> Result<bool> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            result => result.map(|()| true).with_context(|| format!("cannot delete {}", self.path.display())),
        }
    }
}
