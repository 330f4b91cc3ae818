//! Reads the source of a bind mount: into memory if a Secret can hold it, and otherwise as the context of a build.

use std::fs::{self, Metadata};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use corten_cli::build::{Dockerfile, Options};
use corten_platform::{canonicalize, file_mode};
use serde_json::json;

use super::decide::Local;
use crate::translate::files::{File, ROOT};

/// Limits for a Secret. Each `up` sends it, and each file is an entry in the pod.
const MAX_INLINE_BYTES: u64 = 256 << 10;
const MAX_INLINE_FILES: usize = 64;
/// Files that only keep an empty directory in version control.
const PLACEHOLDERS: [&str; 4] = [".gitkeep", ".keep", ".gitignore", FINDER_FILE];
/// macOS rewrites it whenever its directory is viewed, which must not cause a rollout.
const FINDER_FILE: &str = ".DS_Store";

/// A file or directory to copy.
pub(super) struct Source {
    pub(super) path: PathBuf,
    /// The relative paths of the mounts inside it, and whether each is a file. They must exist in a read-only copy.
    pub(super) mount_points: Vec<(String, bool)>,
}

pub(super) fn inspect(path: &Path) -> Local {
    match fs::read_dir(path) {
        Ok(entries) => {
            match entries.flatten().all(|entry| PLACEHOLDERS.iter().any(|name| entry.file_name() == *name)) {
                true => Local::EmptyDirectory,
                false => Local::Directory,
            }
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Local::Missing,
        Err(_) if path.is_file() => Local::File,
        // The data of a local run may belong to another user.
        Err(_) => Local::Directory,
    }
}

impl Source {
    /// Returns the files, unless they are too large, or include symbolic links or empty directories.
    pub(super) fn read(&self) -> anyhow::Result<Option<Vec<File>>> {
        let mut files = Vec::new();
        let mut size = 0;
        let mut pending = vec![(canonicalize(&self.path)?, ROOT.to_owned())];
        while let Some((local, path)) = pending.pop() {
            if self.mount_points.iter().any(|(point, _)| path == format!("{ROOT}/{point}")) {
                continue;
            }
            let failed = || format!("cannot read {}", local.display());
            let metadata = fs::symlink_metadata(&local).with_context(failed)?;
            ensure!(path != ROOT || metadata.is_dir() || metadata.is_file(), "it is neither a file nor a directory");
            if metadata.is_dir() {
                let before = pending.len();
                let entries = fs::read_dir(&local).with_context(failed)?;
                let entries = entries.filter(|entry| !entry.as_ref().is_ok_and(|it| it.file_name() == FINDER_FILE));
                for entry in entries.take(MAX_INLINE_FILES + 1) {
                    let entry = entry.with_context(failed)?;
                    let Ok(name) = entry.file_name().into_string() else { return Ok(None) };
                    pending.push((entry.path(), format!("{path}/{name}")));
                }
                if pending.len() == before || pending.len() + files.len() > MAX_INLINE_FILES {
                    return Ok(None);
                }
                continue;
            }
            size += metadata.len();
            if !metadata.is_file() || size > MAX_INLINE_BYTES {
                return Ok(None);
            }
            files.push(File { path, mode: mode(&metadata), bytes: fs::read(&local).with_context(failed)? });
        }
        for (point, is_file) in &self.mount_points {
            let path = format!("{ROOT}/{point}{}", if *is_file { "" } else { "/.keep" });
            files.push(File { path, mode: 0o444, bytes: Vec::new() });
        }
        files.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(Some(files))
    }

    /// Returns the build of an image with the files. It may use the empty directory `scratch`.
    pub(super) fn build_request(&self, tag: &str, scratch: &Path) -> anyhow::Result<Options> {
        let path = canonicalize(&self.path)?;
        let (context, from) = if path.is_dir() {
            (&*path, ".")
        } else {
            fs::copy(&path, scratch.join(ROOT))?;
            (scratch, ROOT)
        };
        let mut dockerfile = format!("FROM scratch\nCOPY {from} /{ROOT}\n");
        let mut ignored = String::new();
        for (point, is_file) in &self.mount_points {
            let target = json!(format!("/{ROOT}/{point}{}", if *is_file { "" } else { "/.keep" }));
            dockerfile += &format!("COPY <<END {target}\nEND\n");
            ignored += &format!("{point}\n");
        }
        // This also takes the place of the directory's own `.dockerignore`, which a bind mount does not apply.
        fs::write(scratch.join("Dockerfile.dockerignore"), format!("{ignored}.git\n**/{FINDER_FILE}\n"))?;
        fs::write(scratch.join("Dockerfile"), dockerfile)?;
        let dockerfile = Dockerfile::Path(scratch.join("Dockerfile"));
        Ok(Options { context: context.to_owned(), dockerfile, tags: vec![tag.to_owned()], ..Options::default() })
    }
}

/// Returns a file's permissions, without the write bits that depend on the user's umask.
fn mode(metadata: &Metadata) -> u32 {
    file_mode(metadata) & 0o755
}
