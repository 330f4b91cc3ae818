//! The changed files of the working tree, and a digest of its content.

use std::process::Command;

use anyhow::{Context, Result};
use sha2::{Digest, Sha256};

use crate::run::{output, root};

/// Returns the files that have changed since the working tree branched from a revision, including new ones. The default
/// is the upstream branch or, without one, the last commit.
pub(super) fn changed_files(revision: Option<&str>) -> Result<Vec<String>> {
    let merge_base = |revision| git(&["merge-base", "--end-of-options", "HEAD", revision]);
    let base = match revision {
        Some(revision) => merge_base(revision).with_context(|| format!("cannot compare with {revision:?}"))?,
        None => merge_base("@{upstream}").or_else(|_| merge_base("HEAD"))?,
    };
    let changed = git(&["diff", "-z", "--name-only", "--no-renames", base.trim()])?;
    let untracked = git(&["ls-files", "-z", "--others", "--exclude-standard"])?;
    Ok([changed, untracked].concat().split_terminator('\0').map(str::to_owned).collect())
}

/// Returns a digest of all files that Git does not ignore. A commit does not change it.
pub(super) fn digest() -> Result<String> {
    let files = git(&["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?;
    let mut files: Vec<&str> = files.split_terminator('\0').collect();
    files.sort_unstable();
    let mut hasher = Sha256::new();
    for file in files {
        // A deleted file is listed until the deletion is staged.
        if let Ok(content) = std::fs::read(root().join(file)) {
            hasher.update(file);
            hasher.update(Sha256::digest(content));
        }
    }
    Ok(hex::encode(hasher.finalize()))
}

fn git(arguments: &[&str]) -> Result<String> {
    output(Command::new("git").args(arguments).current_dir(root()))
}
