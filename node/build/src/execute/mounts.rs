//! Prepares the mounts of a `RUN` step.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_runtime::{Mount, Tmpfs};
use tokio::sync::OwnedMutexGuard;
use tokio_util::task::AbortOnDropHandle;

use super::confinement::{MAX_MOUNTS, MAX_SECRET_MIB};
use super::stages::Task;
use super::{Build, describe, digest};
use crate::files::{Selection, Selector, create_private_directory};
use crate::plan::{Access, MountKind, RunMount, Sharing};
use crate::{Error, Patterns, Result, cache};

/// The files of a bind mount, or the initial content of a cache mount.
#[derive(Clone)]
pub(super) struct Content {
    files: Arc<Selection>,
    pub(super) digest: String,
}

/// The mounts of a step, and what they hold until it ends.
#[derive(Default)]
pub(super) struct Mounts {
    pub(super) binds: Vec<Mount>,
    pub(super) tmpfs: Vec<Tmpfs>,
    /// Secrets as `NAME=value`.
    pub(super) env: Vec<String>,
    /// The files to write into the step's private directory.
    pub(super) files: Vec<(PathBuf, Vec<u8>, Access)>,
    caches: Vec<cache::Use>,
    locks: Vec<OwnedMutexGuard<()>>,
    ssh_agents: Vec<AbortOnDropHandle<()>>,
}

impl Mounts {
    pub(super) fn bind(&mut self, source: PathBuf, target: &str, read_only: bool) {
        self.binds.push(Mount { source, target: target.into(), read_only, ..Mount::default() });
    }

    /// Adds a read-only file, which is stored in `directory`.
    pub(super) fn file(&mut self, directory: &Path, target: &str, content: Vec<u8>, access: Access) {
        let path = directory.join(format!("file-{}", self.files.len()));
        self.bind(path.clone(), target, true);
        self.files.push((path, content, access));
    }
}

/// The directories of a step.
pub(super) struct Directories {
    /// On disk.
    pub(super) work: PathBuf,
    /// In the run directory, for what must not reach a disk.
    pub(super) volatile: PathBuf,
}

impl Build {
    pub(super) async fn mount_content(self: &Arc<Self>, task: Task<'_>, mount: &RunMount) -> Result<Option<Content>> {
        let Some((source, path)) = &mount.content else { return Ok(None) };
        let (root, path) = (self.root(task.graph, source).await?, path.clone());
        self.blocking(move |build| {
            let files =
                Selector { root: &root, excludes: &Patterns::default(), cancel: &build.cancel, memory: &build.lists }
                    .path(&path)?;
            let digest = digest(&[&files.digest(&build.shared.hashes, &build.cancel)?, &files.access()]);
            Ok(Some(Content { digest, files: Arc::new(files) }))
        })
        .await
    }

    pub(super) async fn prepare_mounts(
        self: &Arc<Self>,
        task: Task<'_>,
        specs: &[RunMount],
        contents: &[Option<Content>],
        directories: &Directories,
    ) -> Result<Mounts> {
        self.check_limit(specs.len(), MAX_MOUNTS, "mounts in a step")?;
        let mut mounts = Mounts::default();
        let mut secret_bytes = 0;
        let locked = specs.iter().filter_map(|spec| match &spec.kind {
            MountKind::Cache { id, sharing: Sharing::Locked, .. } => Some(self.scoped(format!("locked {id}"))),
            _ => None,
        });
        // In sorted order, so that two steps cannot wait for each other.
        for name in BTreeSet::from_iter(locked) {
            mounts.locks.push(self.or_cancel(self.shared.locks.lock(&name)).await?);
        }
        for (index, (RunMount { target, read_only, kind, .. }, content)) in specs.iter().zip(contents).enumerate() {
            match kind {
                MountKind::Bind => {
                    let (directory, content) = (directories.work.join(format!("bind-{index}")), content.clone());
                    mounts.bind(
                        self.blocking(move |build| build.materialize(content.as_ref(), &directory)).await?,
                        target,
                        *read_only,
                    );
                }
                MountKind::Cache { id, sharing, access } => {
                    let used = self.cache_mount(id, *sharing, *access, content.clone(), task.ignores_cache).await?;
                    mounts.bind(self.shared.cache.mount_directory(&used.id), target, *read_only);
                    self.cache_mounts.lock().insert(used.id.clone());
                    mounts.caches.push(used);
                }
                MountKind::Secret { id, is_required, env, access } => {
                    let secret = self
                        .or_cancel(self.client.secret(id))
                        .await?
                        .map_err(Error::context(format!("secret {id}")))?;
                    if secret.is_none() && *is_required {
                        return Err(Error::invalid(format!(
                            "secret {id}: not found; pass it with --secret id={id},src=FILE"
                        )));
                    }
                    secret_bytes += secret.as_ref().map_or(0, Vec::len);
                    self.check_limit(secret_bytes >> 20, MAX_SECRET_MIB, "MiB of secrets in a step")?;
                    // The variable of a missing secret is empty, and its file does not exist.
                    if let Some(name) = env {
                        let text = str::from_utf8(secret.as_deref().unwrap_or_default())
                            .ok()
                            .filter(|text| !text.contains('\0'));
                        let text = text.ok_or_else(|| {
                            Error::invalid(format!("secret {id} is not text, so it cannot be a variable"))
                        })?;
                        mounts.env.push(format!("{name}={text}"));
                    }
                    if let Some(secret) = secret.filter(|_| !target.is_empty()) {
                        mounts.file(&directories.volatile, target, secret, *access);
                    }
                }
                MountKind::Ssh { id, is_required, access } => {
                    if self.or_cancel(self.client.has_ssh_agent(id)).await? {
                        let directory = directories.volatile.join(format!("ssh-{index}"));
                        let (socket, task) = self.serve_ssh_agent(id, directory, *access).await?;
                        mounts.bind(socket, target, false);
                        mounts.ssh_agents.push(task);
                    } else if *is_required {
                        return Err(Error::invalid(format!(
                            "no SSH key {id:?} forwarded from the client: use docker build --ssh {id}"
                        )));
                    }
                }
                MountKind::Tmpfs { size } => {
                    let size = size.filter(|size| *size > 0).map(|size| format!("size={size}"));
                    let options = size.into_iter().chain(read_only.then(|| "ro".to_owned())).collect();
                    mounts.tmpfs.push(Tmpfs { target: target.into(), options });
                }
                // The run directory may be mounted with `noexec`.
                MountKind::Script(text) => {
                    mounts.file(&directories.work, target, text.clone().into(), Access { mode: 0o755, uid: 0, gid: 0 });
                }
            }
        }
        Ok(mounts)
    }

    /// Copies a mount's content, or else creates an empty directory. A copy leaves out ignored files, belongs to root
    /// and can be written to. Returns its path in `directory`.
    fn materialize(&self, content: Option<&Content>, directory: &Path) -> Result<PathBuf> {
        let name = Path::new("content");
        create_private_directory(directory)?;
        match content {
            Some(content) => content.files.copy_to(directory, name, &self.cancel)?,
            None => create_private_directory(&directory.join(name))?,
        }
        Ok(directory.join(name))
    }

    /// Returns a cache mount whose directory exists. A stage that ignores the cache starts with an empty one.
    async fn cache_mount(
        self: &Arc<Self>,
        id: &str,
        sharing: Sharing,
        access: Access,
        content: Option<Content>,
        ignores_cache: bool,
    ) -> Result<cache::Use> {
        if content.as_ref().is_some_and(|content| !content.files.is_directory()) {
            return Err(Error::invalid(format!("the source of cache mount {id} is not a directory")));
        }
        let key = digest(&[id, &describe(&access)?, content.as_ref().map_or("", |content| &content.digest)]);
        let key = self.scoped(key);
        let _guard = self.or_cancel(self.shared.locks.lock(&key)).await?;
        let description = format!("cached mount {id}");
        self.blocking(move |build| {
            let (cache, failed) = (&build.shared.cache, || Error::context(format!("cannot create the {description}")));
            let used = cache.mount(&key, &description, sharing == Sharing::Private)?;
            let directory = cache.mount_directory(&used.id);
            let is_stale = ignores_cache && build.emptied.lock().insert(used.id.clone()) && cache.users(&used.id) == 1;
            if is_stale || !directory.exists() {
                let temporary = build.temporary_path();
                let new = build.materialize(content.as_ref(), &temporary)?;
                if content.is_none() {
                    set_access(&new, access).map_err(failed())?;
                }
                if directory.exists() {
                    fs::rename(&directory, temporary.join("old")).map_err(failed())?;
                }
                fs::rename(new, &directory).map_err(failed())?;
                build.remove_later(temporary);
            }
            Ok(used)
        })
        .await
    }
}

pub(super) fn set_access(path: &Path, access: Access) -> io::Result<()> {
    chown(path, Some(access.uid), Some(access.gid))?;
    fs::set_permissions(path, Permissions::from_mode(access.mode))
}
