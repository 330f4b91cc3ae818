//! Tells a follower which pods have written to their logs, through inotify.

use std::collections::HashMap;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;
use tokio::io::unix::AsyncFd;

use crate::files;

/// Used only if the kernel's inotify limits are reached.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Watches the log directories of pods.
pub(crate) struct Notifier {
    /// `None` after a failure.
    inotify: Option<AsyncFd<OwnedFd>>,
    /// Pod IDs by watch descriptor.
    pods: HashMap<i32, u64>,
}

impl Notifier {
    pub(crate) fn new() -> Self {
        let inotify = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).ok();
        Self { inotify: inotify.and_then(|fd| corten_streams::register(fd).ok()), pods: HashMap::new() }
    }

    /// Watches a pod's directory and those of its containers, as far as they exist. Idempotent.
    pub(crate) fn watch(&mut self, id: u64, pod_dir: &Path) {
        self.add(id, pod_dir);
        for container in files::containers(pod_dir).unwrap_or_default() {
            self.add(id, &pod_dir.join(container));
        }
    }

    fn add(&mut self, id: u64, dir: &Path) {
        let Some(fd) = &self.inotify else { return };
        match inotify::add_watch(fd.get_ref(), dir, WatchFlags::MODIFY | WatchFlags::CREATE) {
            Ok(descriptor) => drop(self.pods.insert(descriptor, id)),
            Err(Errno::NOENT) => {}
            Err(_) => self.inotify = None,
        }
    }

    /// Waits for writes, and returns the IDs of the pods; `None` if any pod may have written. Cancel safe.
    pub(crate) async fn changed(&mut self) -> Option<Vec<u64>> {
        let ready = match &self.inotify {
            Some(fd) => fd.readable().await.ok(),
            None => None,
        };
        let Some(mut ready) = ready else {
            tokio::time::sleep(POLL_INTERVAL).await;
            return None;
        };
        let mut space = [MaybeUninit::uninit(); 4096];
        let mut events = inotify::Reader::new(ready.get_inner(), &mut space);
        let (mut ids, mut has_overflowed) = (Vec::new(), false);
        while let Ok(event) = events.next() {
            has_overflowed |= event.events().contains(ReadFlags::QUEUE_OVERFLOW);
            let id = self.pods.get(&event.wd()).copied();
            ids.extend(id.filter(|id| !ids.contains(id)));
            if event.events().contains(ReadFlags::IGNORED) {
                self.pods.remove(&event.wd());
            }
        }
        ready.clear_ready();
        (!has_overflowed).then_some(ids)
    }
}
