//! The installed binary, and the directory of an upgrade beside it.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use corten_base::{THIS_BINARY, blocking, if_found};
use corten_release::Content;
use tokio::sync::OnceCell;

use crate::{Phase, Selection};

/// Follows a dot and the name of the installed binary.
const DIRECTORY_SUFFIX: &str = "-upgrade";
const BINARY: &str = "corten";
const SELECTION: &str = "selection.json";

/// Where this program is installed.
pub struct Installation {
    installed: PathBuf,
    /// Whether this process runs the staged binary, and has not installed it since.
    is_provisional: AtomicBool,
    /// That of the selection at the start of the process.
    cluster_version: u32,
    running: OnceCell<Content>,
}

impl Installation {
    /// Returns that of this process. The first call must precede any change of the files.
    pub fn current() -> &'static Self {
        static CURRENT: OnceLock<Installation> = OnceLock::new();
        CURRENT.get_or_init(|| Self::of(std::env::current_exe().unwrap_or_else(|_| THIS_BINARY.into())))
    }

    pub(crate) fn of(program: PathBuf) -> Self {
        let beside = installed_beside(&program);
        let mut installation = Self {
            is_provisional: beside.is_some().into(),
            installed: beside.unwrap_or(program),
            cluster_version: 0,
            running: OnceCell::new(),
        };
        if installation.is_provisional() {
            installation.cluster_version = installation.selection().map_or(0, |selection| selection.cluster_version);
        }
        installation
    }

    /// Returns the path that services and users run.
    #[must_use]
    pub fn installed(&self) -> &Path {
        &self.installed
    }

    /// Returns the path of the staged binary.
    #[must_use]
    pub fn staged(&self) -> PathBuf {
        self.directory().join(BINARY)
    }

    /// Whether this process runs a release that is not installed yet.
    #[must_use]
    pub fn is_provisional(&self) -> bool {
        self.is_provisional.load(Ordering::SeqCst)
    }

    /// Returns the cluster version that the installed binary is known to support, while this process runs another.
    #[must_use]
    pub fn cluster_version_limit(&self) -> Option<u32> {
        self.is_provisional().then_some(self.cluster_version)
    }

    /// Returns the content of the binary that this process runs.
    pub async fn running(&self) -> anyhow::Result<&Content> {
        let read = async || blocking(|| Content::of(File::open(THIS_BINARY)?)).await?;
        self.running.get_or_try_init(read).await.context("cannot read this program")
    }

    /// Replaces this process with the selected binary, if there is one. It keeps its arguments.
    pub fn delegate(&self) {
        if self.is_provisional() || self.selection().is_none_or(|selection| selection.phase != Phase::Selected) {
            return;
        }
        let mut arguments = std::env::args_os();
        #[expect(clippy::disallowed_methods, reason = "it stays whichever program it was started as")]
        let error = Command::new(self.staged()).arg0(arguments.next().unwrap_or_default()).args(arguments).exec();
        eprintln!("warning: cannot run {}, so the installed release runs: {error}", self.staged().display());
    }

    /// Reads the selection. A directory that another user could have written has none.
    #[must_use]
    pub fn selection(&self) -> Option<Selection> {
        let directory = fs::symlink_metadata(self.directory()).ok()?;
        let is_trusted = [0, rustix::process::geteuid().as_raw()].contains(&directory.uid());
        if !(directory.is_dir() && is_trusted && directory.mode() & 0o022 == 0) {
            return None;
        }
        Selection::parse(&fs::read(self.directory().join(SELECTION)).ok()?, &self.installed)
    }

    /// Changes the selection durably, and returns it.
    pub fn change_selection(&self, change: impl FnOnce(&mut Selection)) -> anyhow::Result<Selection> {
        let mut selection = self.selection().context("the installed binary was replaced")?;
        change(&mut selection);
        self.select(&selection).map(|()| selection)
    }

    pub(crate) fn select(&self, selection: &Selection) -> anyhow::Result<()> {
        let path = self.directory().join(SELECTION);
        corten_base::write_atomic(&path, &serde_json::to_vec(selection)?[..], 0o644)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Deletes the staged release, so that the installed binary runs from the next start on. It needs no free space.
    pub fn discard(&self) -> anyhow::Result<()> {
        let directory = self.directory();
        let deselected = fs::remove_file(directory.join(SELECTION)).and_then(|()| corten_base::sync_dir(&directory));
        if_found(deselected)
            .and_then(|_| if_found(fs::remove_dir_all(&directory)))
            .map(drop)
            .with_context(|| format!("cannot remove {}", directory.display()))
    }

    pub(crate) fn directory(&self) -> PathBuf {
        let mut name = OsString::from(".");
        name.extend([self.installed.file_name().unwrap_or_default(), DIRECTORY_SUFFIX.as_ref()]);
        self.installed.with_file_name(name)
    }

    pub(crate) fn mark_installed(&self) {
        self.is_provisional.store(false, Ordering::SeqCst);
    }
}

/// Returns the installed binary if `program` is a staged one.
fn installed_beside(program: &Path) -> Option<PathBuf> {
    let directory = program.parent()?;
    let name = directory.file_name()?.to_str()?.strip_prefix('.')?.strip_suffix(DIRECTORY_SUFFIX)?;
    Some(directory.with_file_name(name))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn with_selection(directory: &Path) -> Installation {
        let installation = Installation::of(directory.join("corten"));
        fs::write(installation.installed(), "old").unwrap();
        fs::create_dir(installation.directory()).unwrap();
        fs::set_permissions(installation.directory(), fs::Permissions::from_mode(0o755)).unwrap();
        let selection = Selection::new(installation.installed(), Content::of(&b"new"[..]).unwrap(), 3).unwrap();
        installation.select(&selection).unwrap();
        assert_eq!(installation.selection(), Some(selection));
        installation
    }

    #[test]
    fn a_staged_binary_limits_the_cluster_version_also_after_its_selection_is_discarded() {
        let directory = tempfile::tempdir().unwrap();
        let installed = with_selection(directory.path());
        let staged = Installation::of(installed.staged());
        assert_eq!(staged.installed(), installed.installed());
        staged.discard().unwrap();
        staged.discard().unwrap();
        assert_eq!([installed.cluster_version_limit(), staged.cluster_version_limit()], [None, Some(3)]);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn replacing_the_installed_binary_ends_the_selection() {
        let directory = tempfile::tempdir().unwrap();
        let installation = with_selection(directory.path());
        fs::write(installation.installed(), "from a package").unwrap();
        assert_eq!(installation.selection(), None);
    }

    #[test]
    fn a_directory_that_others_can_write_selects_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let installation = with_selection(directory.path());
        fs::set_permissions(installation.directory(), fs::Permissions::from_mode(0o777)).unwrap();
        assert_eq!(installation.selection(), None);
    }
}
