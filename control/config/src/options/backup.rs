//! Backup options.

use std::path::Path;

use anyhow::{Context, ensure};

use super::Options;
use super::snapshot::read_secret;

impl Options {
    /// Reads the password of the backup repository as restic does, without the whitespace around it. Blocks.
    pub fn backup_password(&self) -> anyhow::Result<Option<String>> {
        let read = |path: &Path| {
            let text = String::from_utf8(read_secret(path)?).ok().context("it is not UTF-8 text")?;
            let password = text.trim_start_matches('\u{feff}').trim();
            ensure!(!password.is_empty(), "it is empty");
            Ok(password.to_owned())
        };
        let Some(path) = &self.backup_password_file else { return Ok(None) };
        read(path).map(Some).with_context(|| format!("cannot use the password file {}", path.display()))
    }
}
