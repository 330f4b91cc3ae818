//! The changed files of the working tree.

use std::process::Command;

use anyhow::{Context, Result};

use crate::run::{output, root};

/// Returns the files that have changed since the working tree branched from a revision, including new ones. The default
/// is the upstream branch or, without one, the last commit.
pub(super) fn changed_files(revision: Option<&str>) -> Result<Vec<String>> {
    let merge_base = |revision| git(&["merge-base", "--end-of-options", "HEAD", revision]);
    let base = match revision {
        Some(revision) => merge_base(revision).with_context(|| format!("cannot compare with {revision:?}"))?,
        None => merge_base("@{upstream}").or_else(|_| merge_base("HEAD"))?,
    };
    differences(base.trim(), &snapshot()?)
}

/// Returns the files that differ between two commits or snapshots.
pub(super) fn differences(old: &str, new: &str) -> Result<Vec<String>> {
    let files = git(&["diff", "-z", "--name-only", "--no-renames", "--end-of-options", old, new])?;
    Ok(files.split_terminator('\0').map(str::to_owned).collect())
}

/// Stores all files that Git does not ignore as a tree object, and returns its ID. The repository's index is not changed.
pub(super) fn snapshot() -> Result<String> {
    let directory = tempfile::tempdir()?;
    let index = directory.path().join("index");
    let git =
        |words: &[&str]| output(Command::new("git").args(words).env("GIT_INDEX_FILE", &index).current_dir(root()));
    git(&["read-tree", "HEAD"])?;
    git(&["add", "--all"])?;
    Ok(git(&["write-tree"])?.trim().to_owned())
}

fn git(arguments: &[&str]) -> Result<String> {
    output(Command::new("git").args(arguments).current_dir(root()))
}
