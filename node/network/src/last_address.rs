//! Keeps the position of the pod address allocator across restarts.
//!
//! After a restart without pods, other nodes still have endpoints and conntrack entries for the addresses that were just
//! in use. A pod that got one of them would receive the requests for another Service.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

/// The file in the data directory with the most recent allocation.
pub const LAST_ADDRESS_FILE: &str = "last-pod-address";

/// That file. The lock orders the writes of pods that start together.
pub(crate) struct LastAddress(Mutex<PathBuf>);

impl LastAddress {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self(Mutex::new(data_dir.join(LAST_ADDRESS_FILE)))
    }

    pub(crate) fn load(&self) -> Option<Ipv4Addr> {
        fs::read_to_string(&*self.0.lock()).ok()?.trim_end().parse().ok()
    }

    /// Calls `last` under the lock, so that an earlier allocation never overwrites a later one.
    pub(crate) fn save(&self, last: impl FnOnce() -> Ipv4Addr) -> io::Result<()> {
        let path = self.0.lock();
        // Truncation would leave an empty file after a power failure or on a full disk.
        let mut file = File::options().write(true).create(true).truncate(false).open(&*path)?;
        file.write_all(format!("{:<15}", last()).as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_slow_save_does_not_overwrite_a_later_one() {
        let dir = tempfile::tempdir().unwrap();
        let file = &LastAddress::new(dir.path());
        // The range has wrapped around, so the later address is the shorter one.
        let (earlier, later) = (Ipv4Addr::new(10, 42, 0, 254), Ipv4Addr::new(10, 42, 0, 2));
        let (has_read, wait_for_read) = mpsc::channel();
        thread::scope(|scope| {
            let slow = move || {
                has_read.send(()).unwrap();
                thread::sleep(Duration::from_millis(50));
                earlier
            };
            scope.spawn(move || file.save(slow).unwrap());
            wait_for_read.recv().unwrap();
            file.save(|| later).unwrap();
        });
        assert_eq!(file.load(), Some(later));
    }
}
