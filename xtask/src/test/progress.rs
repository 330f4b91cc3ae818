//! The record of the suites that have passed, from which `cargo xtask test --all` resumes.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};

use super::tree;
use crate::run::{step, target};

/// The suites that have passed so far.
pub(super) struct Progress {
    /// A JSON object that has, for each such suite, the snapshot with which it passed.
    file: PathBuf,
    /// The files at the start of this command.
    snapshot: String,
}

impl Progress {
    /// Starts a new record, or continues the last one.
    pub(super) fn open(resumes: bool) -> Result<Self> {
        let file = target().join("passed-suites.json");
        if !resumes {
            fs::write(&file, "{}")?;
        }
        ensure!(file.exists(), "there is no run to resume: leave out --resume");
        Ok(Self { file, snapshot: tree::snapshot()? })
    }

    /// Runs a suite, unless it has passed and no file that `outdates` it has changed since. `run` returns whether it passed.
    pub(super) fn run(&self, name: &str, outdates: impl Fn(&str) -> bool, run: impl FnOnce() -> bool) -> Result<()> {
        if let Some(earlier) = self.read()?.get(name) {
            let files = tree::differences(earlier, &self.snapshot)?;
            if !files.iter().any(|file| outdates(file)) {
                step(format!(
                    "{name} passed earlier, and none of the {} files changed since calls for it",
                    files.len()
                ));
                return Ok(());
            }
        }
        let has_passed = run();
        let mut passed = self.read()?;
        passed.remove(name);
        passed.extend(has_passed.then(|| (name.to_owned(), self.snapshot.clone())));
        Ok(fs::write(&self.file, serde_json::to_vec(&passed)?)?)
    }

    fn read(&self) -> Result<BTreeMap<String, String>> {
        Ok(serde_json::from_slice(&fs::read(&self.file)?)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Git knows this ID in every repository.
    const EMPTY_TREE: &str = "4b825dc642cb6eb9a060e54bf8d69288fbee4904";

    #[test]
    fn a_suite_runs_until_it_passes_and_again_after_a_change_that_outdates_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "{}").unwrap();
        let mut progress = Progress { file: file.path().to_owned(), snapshot: EMPTY_TREE.to_owned() };
        let runs = |progress: &Progress, path: &str, passes: bool| {
            let mut has_run = false;
            let run = || {
                has_run = true;
                passes
            };
            progress.run("suite", |file| file == path, run).unwrap();
            has_run
        };
        assert_eq!([false, true, true].map(|passes| runs(&progress, "Cargo.toml", passes)), [true, true, false]);
        progress.snapshot = "HEAD".to_owned();
        assert!(!runs(&progress, "no such file", true));
        assert!(runs(&progress, "Cargo.toml", false));
        assert_eq!(fs::read_to_string(file.path()).unwrap(), "{}");
    }
}
