//! Container logs in the kubelet's layout, where log collectors look for them.
//!
//! ```text
//! <pod-logs-dir>/<namespace>_<pod>_<uid>/<container>/<attempt>.log
//! <pod-logs-dir>/../containers/<pod>_<namespace>_<container>-<id>.log    link to that file
//! <data-dir>/logs/pods/<namespace>_<pod>_<uid>                           the pod's entry: a link to its directory
//! ```
//! Readers and runtimes always go through the entry, so a pod's directory can move while it runs. The entries also
//! record what this cluster owns: nothing else in a shared directory is touched. An entry is a plain directory if the
//! pod's logs predate the layout or could not be moved.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use corten_base::if_found;

use crate::config::log_root;
use crate::ports::ContainerState;

/// A file name's 255 bytes, less `.log`.
const MAX_LINK_STEM: usize = 251;

/// The logs of one pod, by its entry.
pub(crate) struct PodLogs(pub(crate) PathBuf);

impl PodLogs {
    /// Creates the pod's directory in `root`, or moves it there. Logs cross mounts only while nothing writes them.
    /// After a failure they are still usable where they were.
    pub(crate) fn move_to(&self, root: &Path, has_writers: bool) -> io::Result<()> {
        self.recover()?;
        let (current, target) = (self.directory(), root.join(self.name()));
        if current == target
            || fs::canonicalize(&target).is_ok_and(|real| fs::canonicalize(&current).ok() == Some(real))
        {
            return Ok(());
        }
        if target.symlink_metadata().is_ok() {
            return Err(io::Error::other(format!("{} exists and is not this cluster's", target.display())));
        }
        let pending = self.pending();
        [Some(&*current), Some(root), pending.parent()].into_iter().flatten().try_for_each(fs::create_dir_all)?;
        fs::set_permissions(&current, fs::Permissions::from_mode(0o750))?;
        symlink(&target, &pending)?;
        let moved = match fs::rename(&current, &target) {
            Err(error) if error.kind() == ErrorKind::CrossesDevices && has_writers => Ok(()),
            Err(error) if error.kind() == ErrorKind::CrossesDevices => {
                copy(&current, &target).and_then(|()| fs::remove_dir_all(&current))
            }
            result => result,
        };
        self.recover().and(moved)
    }

    /// Completes or rolls back a move, and forgets a directory that was deleted, as a reboot does on a tmpfs.
    fn recover(&self) -> io::Result<()> {
        let pending = self.pending();
        if let Ok(target) = fs::read_link(&pending) {
            if self.0.exists() {
                remove(&target).and_then(|()| remove(&pending))?;
            } else {
                self.prune_links();
                fs::rename(&pending, &self.0)?;
            }
        }
        if !self.0.exists() {
            self.prune_links();
            remove(&self.0)?;
        }
        Ok(())
    }

    /// Links a container's log into the `containers` directory.
    pub(crate) fn link(&self, namespace: &str, pod: &str, container: &ContainerState) -> io::Result<()> {
        let log = self.directory().join(&container.name).join(format!("{}.log", container.attempt));
        let Some(links) = self.links().filter(|_| log.exists()) else { return Ok(()) };
        // Names in the API are ASCII.
        let stem = format!("{pod}_{namespace}_{}-{}", container.name, container.id);
        fs::create_dir_all(&links)?;
        match symlink(log, links.join(format!("{stem:.MAX_LINK_STEM$}.log"))) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            result => result,
        }
    }

    /// Removes the links to this pod's deleted logs.
    pub(crate) fn prune_links(&self) {
        let directory = self.directory();
        for link in self.links().iter().flat_map(|links| children(links)) {
            if fs::read_link(&link).is_ok_and(|log| log.starts_with(&directory) && !log.exists()) {
                let _ = fs::remove_file(link);
            }
        }
    }

    /// Removes the pod's logs and links. The entry goes last, so that an interrupted removal can be repeated.
    pub(crate) fn remove(&self) -> io::Result<()> {
        self.recover()?;
        remove(&self.directory())?;
        self.recover()
    }

    fn name(&self) -> &std::ffi::OsStr {
        self.0.file_name().unwrap_or_default()
    }

    fn directory(&self) -> PathBuf {
        fs::read_link(&self.0).unwrap_or_else(|_| self.0.clone())
    }

    /// The `containers` directory, unless the logs are in the data directory.
    fn links(&self) -> Option<PathBuf> {
        Some(fs::read_link(&self.0).ok()?.parent()?.with_file_name("containers"))
    }

    /// The next entry, during a move.
    fn pending(&self) -> PathBuf {
        pending_root(self.0.parent().unwrap_or(&self.0)).join(self.name())
    }
}

/// Removes the logs of the agent with this data directory, wherever they are, except those of the pods with these UIDs.
pub fn remove_pod_logs(data_dir: &Path, except: &[String]) -> io::Result<()> {
    let root = log_root(data_dir);
    let mut result = Ok(());
    for entry in [children(&root), children(&pending_root(&root))].concat() {
        let name = entry.file_name().unwrap_or_default().to_string_lossy();
        if name.splitn(3, '_').nth(2).is_some_and(|uid| !except.iter().any(|kept| kept == uid)) {
            result = result.and(PodLogs(root.join(&*name)).remove());
        }
    }
    result
}

fn pending_root(log_root: &Path) -> PathBuf {
    log_root.with_file_name("moving")
}

fn children(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// Removes a directory or a link, if it exists.
fn remove(path: &Path) -> io::Result<()> {
    if_found(fs::remove_dir_all(path))
        .map(drop)
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

/// Copies directories and regular files.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = from.symlink_metadata()?;
    if metadata.is_file() {
        fs::copy(from, to)?;
    } else if metadata.is_dir() {
        fs::create_dir(to)?;
        fs::set_permissions(to, metadata.permissions())?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy(&from.join(&name), &to.join(&name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pod with a log in the data directory.
    fn pod(data_dir: &Path, uid: &str) -> PodLogs {
        let entry = log_root(data_dir).join(format!("demo_web_{uid}"));
        fs::create_dir_all(entry.join("main")).expect("created");
        fs::write(entry.join("main/0.log"), "text").expect("written");
        PodLogs(entry)
    }

    fn has_log(directory: &Path) -> bool {
        fs::read_to_string(directory.join("main/0.log")).is_ok_and(|text| text == "text")
    }

    #[test]
    fn logs_in_the_data_directory_move_out_while_they_are_written() {
        let dir = tempfile::tempdir().expect("a directory");
        let (logs, root) = (pod(dir.path(), "u1"), dir.path().join("var/pods"));
        logs.move_to(&root, true).expect("moved");
        assert!(has_log(&logs.0) && has_log(&root.join("demo_web_u1")));
        fs::remove_dir_all(&root).expect("removed");
        logs.move_to(&root, true).expect("recreated");
        assert!(logs.0.is_dir() && root.join("demo_web_u1").is_dir());
    }

    #[test]
    fn another_clusters_directory_is_neither_used_nor_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let [ours, theirs, root] = ["ours", "theirs", "pods"].map(|name| dir.path().join(name));
        let (logs, other) = (pod(&ours, "static"), pod(&theirs, "static"));
        other.move_to(&root, false).expect("moved");
        logs.move_to(&root, false).expect_err("taken");
        assert!(has_log(&logs.0));
        remove_pod_logs(&ours, &[]).expect("removed");
        assert!(!logs.0.exists() && has_log(&other.0));
    }

    #[test]
    fn an_interrupted_move_is_completed_or_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().join("pods");
        let [kept, _] = ["kept", "orphan"].map(|uid| {
            let logs = pod(dir.path(), uid);
            logs.move_to(&root, true).expect("moved");
            fs::rename(&logs.0, logs.pending()).expect("as before the last step");
            logs
        });
        remove_pod_logs(dir.path(), &["kept".to_owned()]).expect("removed");
        kept.move_to(&root, true).expect("completed");
        assert!(has_log(&kept.0));
        assert_eq!(children(&root), [root.join("demo_web_kept")]);
    }
}
