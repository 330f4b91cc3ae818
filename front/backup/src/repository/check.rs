//! Finds damage in a repository.

use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once};

use anyhow::bail;
use rustic_core::{CheckOptions, Credentials, ProgressBars, ProgressType, RusticProgress};

use super::{Explain, Repository, library};
use crate::progress::Progress;

const MAX_ATTEMPTS: usize = 3;

impl Repository {
    /// Reads all data, and returns what is damaged.
    pub(crate) fn check(&self, progress: &Progress) -> anyhow::Result<Vec<String>> {
        hide_expected_panics();
        for _ in 0..MAX_ATTEMPTS {
            // Before it reads data, the library gives its tree readers 100 ms to exit, and then panics. They take
            // longer if one has found damage while another waits for the storage, or if the machine is busy.
            if let Ok(damage) = panic::catch_unwind(AssertUnwindSafe(|| self.find_damage(progress, true))) {
                return damage;
            }
            let damage = self.find_damage(progress, false)?;
            if !damage.is_empty() {
                return Ok(damage);
            }
        }
        bail!("the check of the data in {} was interrupted {MAX_ATTEMPTS} times: run it again", self.location())
    }

    fn find_damage(&self, progress: &Progress, read_data: bool) -> anyhow::Result<Vec<String>> {
        let bars = Bars { done: Arc::clone(&progress.done), total: Arc::clone(&progress.total) };
        let opened = library(&self.backend, bars)?.open(&Credentials::Masterkey(self.key.clone())).explain()?;
        let results = opened.check(CheckOptions::default().read_data(read_data)).explain()?;
        // Warnings are about packs that nothing refers to, as after an interrupted backup.
        let errors = results.0.iter().filter(|(level, _)| format!("{level:?}") == "Error");
        Ok(errors.map(|(_, error)| error.to_string().split_whitespace().collect::<Vec<_>>().join(" ")).collect())
    }
}

/// Once a tree cannot be read, the library's other tree readers exit by panicking. The error itself is returned.
pub(super) fn hide_expected_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let report = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            let is_library = panic.location().is_some_and(|location| location.file().contains("rustic_core"));
            let message = panic.payload_as_str().unwrap_or_default();
            if !(is_library && ["SendError", "index still in use"].iter().any(|known| message.contains(known))) {
                report(panic);
            }
        }));
    });
}

/// Shows the bytes that the library reads.
#[derive(Clone, Debug)]
struct Bars {
    done: Arc<AtomicU64>,
    total: Arc<AtomicU64>,
}

impl ProgressBars for Bars {
    fn progress(&self, kind: ProgressType, _: &str) -> rustic_core::Progress {
        match kind {
            ProgressType::Bytes => rustic_core::Progress::new(self.clone()),
            _ => rustic_core::Progress::hidden(),
        }
    }
}

impl RusticProgress for Bars {
    fn is_hidden(&self) -> bool {
        false
    }

    fn set_length(&self, bytes: u64) {
        self.total.store(bytes, Ordering::Relaxed);
    }

    fn set_title(&self, _: &str) {}

    fn inc(&self, bytes: u64) {
        self.done.fetch_add(bytes, Ordering::Relaxed);
    }

    fn finish(&self) {}
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::PathBuf;
    use std::time::Duration;

    use corten_backup::{Location, S3Options};
    use rustic_core::repofile::SnapshotFile;
    use rustic_core::{BackupOptions, PathList};
    use rustix::fs::{CWD, Mode, mkfifoat};

    use super::super::Access;
    use super::*;

    #[test]
    fn damage_is_returned_while_another_read_is_slow() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("repository");
        let location = Location::Local(root.clone());
        let repository =
            Repository::open_or_create(&Access { location, s3: S3Options::default(), password: "a".into() }).unwrap();
        let [first, both] = ["one", "two"].map(|name| {
            let file = dir.path().join(name);
            fs::write(&file, name).unwrap();
            let indexed = repository.reopen().unwrap().to_indexed_ids().unwrap();
            indexed.backup(&BackupOptions::default(), &PathList::from_iter([file]), SnapshotFile::default()).unwrap();
            repository.backend.publish().unwrap();
            let packs = repository.backend.files.list("data").unwrap().into_iter();
            packs.map(|(name, _)| root.join("data").join(&name[..2]).join(name)).collect::<BTreeSet<PathBuf>>()
        });
        let progress = Progress::start("checking", 0);
        assert_eq!(repository.check(&progress).unwrap(), Vec::<String>::new());

        // The first backup is missing, and reading the second blocks until the pipes have a writer.
        both.iter().for_each(|pack| fs::remove_file(pack).unwrap());
        let pipes = &both - &first;
        pipes.iter().for_each(|pipe| mkfifoat(CWD, pipe, Mode::RWXU).unwrap());
        let writers = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_secs(1));
            pipes.iter().map(|pipe| fs::File::options().read(true).write(true).open(pipe).unwrap()).collect::<Vec<_>>()
        });
        let damage = repository.check(&progress).unwrap().join("\n");
        let mut names = first.iter().map(|pack| &pack.file_name().unwrap().to_str().unwrap()[..8]);
        assert!(names.all(|name| damage.contains(name)), "{damage}");
        writers.join().unwrap();
    }
}
