//! Lists the entries of a context that a build needs. No symlink is followed, so nothing outside it is read.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result, anyhow, bail};
use corten_build_api::glob::{Glob, clean, escape, has_wildcards};
use corten_build_api::{ContextFiles, Entry, EntryKind, MAX_CONTEXT_BYTES, MAX_ENTRIES, Patterns};
use corten_platform::file_mode;

use crate::format_size;

/// Returns the entries, each after its parent. Blocks.
pub(super) fn entries(root: &Path, files: &ContextFiles) -> Result<Vec<Entry>> {
    let ignored = Patterns::from_list(&files.excludes)?;
    let pattern = |path: &String| if has_wildcards(path) { path.clone() } else { escape(path) };
    let mut wanted: BTreeSet<String> = files.paths.iter().map(pattern).collect();
    loop {
        let globs = wanted.iter().map(|pattern| Glob::path(pattern)).collect::<Result<Vec<_>, _>>()?;
        let entries = walk(root, &globs, &ignored)?;
        // The builder follows the links in a source's path.
        let is_followed =
            |entry: &&Entry| globs.iter().any(|glob| glob.matches(&entry.path) || glob.may_match_below(&entry.path));
        let count = wanted.len();
        wanted.extend(entries.iter().filter(is_followed).filter_map(target));
        if wanted.len() == count {
            return check_size(root, &entries).map(|()| entries);
        }
    }
}

/// Returns a pattern for the target of a symlink, with the context as the root directory.
fn target(entry: &Entry) -> Option<String> {
    let EntryKind::Symlink(target) = &entry.kind else { return None };
    let path = if target.starts_with('/') { clean(target) } else { clean(&format!("{}/../{target}", entry.path)) };
    Some(if path.is_empty() { "*".to_owned() } else { escape(&path) })
}

fn walk(root: &Path, wanted: &[Glob], ignored: &Patterns) -> Result<Vec<Entry>> {
    let mut entries = Vec::new();
    let mut pending = vec![String::new()];
    while let Some(prefix) = pending.pop() {
        let directory = root.join(&prefix);
        let unreadable =
            || format!("cannot read {}; exclude it in .dockerignore if it is not needed", directory.display());
        for child in fs::read_dir(&directory).with_context(unreadable)? {
            let child = child.with_context(unreadable)?;
            let path = format!("{prefix}{}", child.file_name().to_string_lossy());
            let kind = child.file_type().with_context(unreadable)?;
            let is_wanted =
                |glob: &Glob| glob.matches_or_parent(&path) || !kind.is_file() && glob.may_match_below(&path);
            let has_exception = || kind.is_dir() && ignored.has_exception_below(Path::new(&path));
            if !(wanted.is_empty() || wanted.iter().any(is_wanted))
                || ignored.matches(Path::new(&path)) && !has_exception()
            {
                continue;
            }
            pending.extend(kind.is_dir().then(|| format!("{path}/")));
            entries.extend(entry(&child, path).with_context(|| format!("cannot upload {}", child.path().display()))?);
            if entries.len() > MAX_ENTRIES {
                let (name, count) = largest(&entries, |_| 1);
                bail!(
                    "the build context {} has more than {MAX_ENTRIES} files, at least {count} of them in {name}: \
                     exclude some in .dockerignore",
                    root.display()
                );
            }
        }
    }
    Ok(entries)
}

/// Returns `None` for a socket, a pipe or a device.
fn entry(child: &fs::DirEntry, path: String) -> Result<Option<Entry>> {
    child.file_name().to_str().context("its name is not UTF-8")?;
    // On Windows, the size in a directory entry can be out of date.
    let metadata = fs::symlink_metadata(child.path())?;
    let kind = if metadata.is_dir() {
        EntryKind::Directory
    } else if metadata.is_file() {
        EntryKind::File(metadata.len())
    } else if metadata.is_symlink() {
        let target = fs::read_link(child.path())?.into_os_string().into_string();
        EntryKind::Symlink(
            target.map_err(|_| anyhow!("its target is not UTF-8"))?.replace(std::path::MAIN_SEPARATOR, "/"),
        )
    } else {
        return Ok(None);
    };
    let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    Ok(Some(Entry { path, kind, mode: file_mode(&metadata), modified: modified.try_into().unwrap_or_default() }))
}

fn check_size(root: &Path, entries: &[Entry]) -> Result<()> {
    let total: u64 = entries.iter().map(Entry::size).sum();
    if total <= MAX_CONTEXT_BYTES {
        return Ok(());
    }
    let (name, size) = largest(entries, Entry::size);
    bail!(
        "the build context {} has {}, of which {} are in {name}; the limit is {} GiB: exclude files in .dockerignore",
        root.display(),
        format_size(total),
        format_size(size),
        MAX_CONTEXT_BYTES >> 30
    )
}

/// Returns the top-level name with the highest sum of `weight`, and that sum.
fn largest(entries: &[Entry], weight: fn(&Entry) -> u64) -> (&str, u64) {
    let mut sums = BTreeMap::new();
    for entry in entries {
        *sums.entry(entry.path.split('/').next().unwrap_or_default()).or_default() += weight(entry);
    }
    sums.into_iter().max_by_key(|(_, sum)| *sum).unwrap_or_default()
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn only_needed_files_and_the_targets_of_their_links_are_listed() {
        let root = tempfile::tempdir().unwrap();
        for file in [".env", "a.json", "src/main", "lib/keep", "lib/other"] {
            fs::create_dir_all(root.path().join(file).parent().unwrap()).unwrap();
            fs::write(root.path().join(file), "").unwrap();
        }
        for (link, target) in [("current", "src/next"), ("src/next", "../lib"), ("outside", "/etc"), ("loop", "loop")] {
            std::os::unix::fs::symlink(target, root.path().join(link)).unwrap();
        }
        for (paths, excludes, expected) in [
            ("*.json src", "", "a.json src src/main src/next"),
            ("current/keep", "", "current lib lib/keep lib/other src src/next"),
            ("outside/passwd loop", "", "loop outside"),
            ("", "* !lib/keep", "lib lib/keep"),
            (".env", ".env", ""),
        ] {
            let list = |text: &str| text.split_whitespace().map(str::to_owned).collect();
            let files = ContextFiles { name: String::new(), paths: list(paths), excludes: list(excludes) };
            let found = BTreeSet::from_iter(entries(root.path(), &files).unwrap().into_iter().map(|entry| entry.path));
            assert_eq!(Vec::from_iter(found).join(" "), expected, "{paths} without {excludes}");
        }
    }
}
