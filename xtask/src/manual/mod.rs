//! Checks and builds the manual in `docs/`.

mod annotations;
mod links;
mod markdown;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::download;
use crate::run::{root, run, step, target};

const SUMMARY: &str = "docs/SUMMARY.md";
/// Directories of generated files.
const SKIPPED: [&str; 4] = ["node_modules", "playwright-report", "target", "test-results"];

/// `cargo xtask manual`: builds the book, and prints the path of its first page.
pub(crate) fn build() -> Result<()> {
    check()?;
    download::cargo::install("mdbook")?;
    let directory = std::path::absolute(target().join("manual"))?;
    run(Command::new("mdbook").args(["build", "--dest-dir"]).arg(&directory))?;
    println!("{}", directory.join("index.html").display());
    Ok(())
}

/// Fails if a link is broken, a page is not in the table of contents, or the annotation reference is out of date.
pub(crate) fn check() -> Result<()> {
    step("check the manual");
    let root = root();
    let files = files(&root)?;
    let mut problems = links::problems(&root, &files)?;
    problems.extend(annotations::problems(&root, &files)?);
    ensure!(problems.is_empty(), "the documentation has errors:\n  {}", problems.join("\n  "));
    Ok(())
}

/// Returns the source files below `root`, relative to it.
fn files(root: &Path) -> Result<BTreeSet<PathBuf>> {
    let (mut files, mut pending) = (BTreeSet::new(), vec![PathBuf::new()]);
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(root.join(&directory))? {
            let entry = entry?;
            let (name, path) = (entry.file_name(), directory.join(entry.file_name()));
            if !entry.file_type()?.is_dir() {
                files.insert(path);
            } else if !SKIPPED.iter().any(|skipped| name == *skipped) && !name.as_encoded_bytes().starts_with(b".") {
                pending.push(path);
            }
        }
    }
    Ok(files)
}

fn read(root: &Path, file: &Path) -> Result<String> {
    fs::read_to_string(root.join(file)).with_context(|| format!("cannot read {}", file.display()))
}
