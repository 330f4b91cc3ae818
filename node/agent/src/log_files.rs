//! Rotated log files of one container: `0.log` is current; rotated ones are `0.log.1`, `0.log.2` and so on.
//!
//! Files are identified by inode, because rotation renames them while they are being read.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Returns all files of a log, oldest first.
pub(crate) fn all(log: &Path) -> Vec<PathBuf> {
    let (Some(folder), Some(name)) = (log.parent(), log.file_name()) else { return Vec::new() };
    let prefix = format!("{}.", name.to_string_lossy());
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let number = |entry: fs::DirEntry| entry.file_name().to_str()?.strip_prefix(&prefix)?.parse::<u64>().ok();
    let mut numbers: Vec<u64> = entries.filter_map(number).collect();
    numbers.sort_unstable();
    let aside = numbers.into_iter().map(|number| folder.join(format!("{prefix}{number}")));
    aside.chain([log.to_owned()]).collect()
}

/// Removes all files of a log.
pub(crate) fn remove(log: &Path) {
    for path in all(log) {
        let _ = fs::remove_file(path);
    }
}

/// What to read after reaching the end of a file.
#[derive(Debug)]
pub(crate) enum Next {
    /// The file is still the current one.
    Same,
    /// The file was rotated; this is its successor.
    Other(File),
    /// The file was rotated, but its successor does not exist yet.
    Soon,
}

/// Finds the file that follows `current` in its log.
pub(crate) fn next(log: &Path, current: &File) -> io::Result<Next> {
    let own = current.metadata()?.ino();
    let is_own = |path: &Path| fs::metadata(path).is_ok_and(|metadata| metadata.ino() == own);
    if is_own(log) {
        return Ok(Next::Same);
    }
    let files = all(log);
    // A deleted file was older than all remaining ones.
    let after = files.iter().position(|path| is_own(path)).map_or(0, |at| at + 1);
    match files.get(after).map(File::open) {
        Some(Ok(file)) => Ok(Next::Other(file)),
        Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(Next::Soon),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn a_reader_finds_every_file_although_they_are_renamed() {
        let dir = tempfile::tempdir().expect("a folder");
        let (log, at) = (dir.path().join("0.log"), |name: &str| dir.path().join(name));
        for (name, text) in [("0.log.9", "a"), ("0.log.10", "b"), ("0.log", "c"), ("1.log", "x"), ("0.log.gz", "x")] {
            fs::write(at(name), text).expect("written");
        }
        assert_eq!(all(&log), [at("0.log.9"), at("0.log.10"), log.clone()]);
        let mut file = File::open(at("0.log.9")).expect("opened");
        let mut read = String::new();
        loop {
            file.read_to_string(&mut read).expect("read");
            match next(&log, &file).expect("found") {
                Next::Other(next) => file = next,
                _ if read == "abc" => {
                    fs::rename(&log, at("0.log.11")).expect("renamed");
                    assert!(matches!(next(&log, &file), Ok(Next::Soon)));
                    fs::write(&log, "d").expect("written");
                    // The oldest file is deleted after it was read.
                    fs::remove_file(at("0.log.9")).expect("removed");
                }
                _ => break,
            }
        }
        assert_eq!(read, "abcd");
        remove(&log);
        assert_eq!(all(&log), std::slice::from_ref(&log));
        assert!(!log.exists() && at("1.log").exists());
    }
}
