//! Directory change notifications through inotify.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use corten_streams::register;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::io::unix::AsyncFd;

/// Events that count as a change.
const CHANGES: WatchFlags = WatchFlags::CREATE
    .union(WatchFlags::CLOSE_WRITE)
    .union(WatchFlags::MOVE)
    .union(WatchFlags::DELETE)
    .union(WatchFlags::DELETE_SELF)
    .union(WatchFlags::MOVE_SELF);

/// A one-shot inotify watch.
pub(crate) struct Watch(AsyncFd<OwnedFd>);

impl Watch {
    /// Watches a directory for changes to its files, or for its creation if it does not exist.
    pub(crate) fn new(dir: &Path) -> io::Result<Self> {
        let watch = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        loop {
            let ancestor = dir.ancestors().find(|ancestor| ancestor.is_dir()).unwrap_or(dir);
            inotify::add_watch(&watch, ancestor, CHANGES)?;
            // Retry if the directory was created in the meantime.
            if ancestor == dir || !dir.is_dir() {
                return Ok(Self(register(watch)?));
            }
        }
    }

    /// Adds another directory to the watch.
    pub(crate) fn add(&self, dir: &Path) -> io::Result<()> {
        inotify::add_watch(self.0.get_ref(), dir, CHANGES)?;
        Ok(())
    }

    pub(crate) async fn changed(&self) {
        // An error also counts as a change: the caller rescans and creates a new watch.
        let _ = self.0.readable().await;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn every_directory_change_is_detected() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join("a/b");
        let file = dir.join("pod.yaml");
        let steps: [(&str, &dyn Fn() -> io::Result<()>); 7] = [
            ("its parent appears", &|| fs::create_dir(root.path().join("a"))),
            ("it appears", &|| fs::create_dir(&dir)),
            ("a file is written", &|| fs::write(&file, "x")),
            ("a file is changed", &|| fs::write(&file, "y")),
            ("a file gets another name", &|| fs::rename(&file, dir.join("other"))),
            ("a file is removed", &|| fs::remove_file(dir.join("other"))),
            ("it is removed", &|| fs::remove_dir(&dir)),
        ];
        for (what, step) in steps {
            let watch = Watch::new(&dir).expect("watched");
            step().expect(what);
            tokio::time::timeout(Duration::from_secs(5), watch.changed()).await.expect(what);
        }
        fs::create_dir_all(dir.join("c")).expect("created");
        let both = Watch::new(&dir).expect("watched");
        both.add(&dir.join("c")).expect("watched");
        fs::write(dir.join("c/file"), "x").expect("written");
        tokio::time::timeout(Duration::from_secs(5), both.changed()).await.expect("a file below is written");
        let quiet = Watch::new(&dir).expect("watched");
        assert!(tokio::time::timeout(Duration::from_millis(20), quiet.changed()).await.is_err());
    }
}
