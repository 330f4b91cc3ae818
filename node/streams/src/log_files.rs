//! Rotated log files of one container: `0.log` is current; rotated ones are `0.log.1`, `0.log.2` and so on.
//!
//! Files are identified by inode, because rotation renames them while they are being read.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Returns all files of a log, oldest first.
pub(crate) fn list(log: &Path) -> Vec<PathBuf> {
    let (Some(dir), Some(name)) = (log.parent(), log.file_name()) else { return Vec::new() };
    let prefix = format!("{}.", name.to_string_lossy());
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let number = |entry: fs::DirEntry| entry.file_name().to_str()?.strip_prefix(&prefix)?.parse::<u64>().ok();
    let mut numbers: Vec<u64> = entries.filter_map(number).collect();
    numbers.sort_unstable();
    let rotated = numbers.into_iter().map(|number| dir.join(format!("{prefix}{number}")));
    rotated.chain([log.to_owned()]).collect()
}

/// Removes all files of a log.
pub fn remove(log: &Path) {
    for path in list(log) {
        let _ = fs::remove_file(path);
    }
}

/// The next file to read at the end of the current one.
#[derive(Debug)]
pub(crate) enum Next {
    /// The file is still the current one.
    Same,
    /// The file was rotated; this is its successor.
    Rotated(File),
    /// The file was rotated, but its successor does not exist yet.
    Pending,
}

/// Finds the file that follows `current` in its log.
pub(crate) fn next(log: &Path, current: &File) -> io::Result<Next> {
    let inode = current.metadata()?.ino();
    let is_current = |path: &Path| fs::metadata(path).is_ok_and(|metadata| metadata.ino() == inode);
    if is_current(log) {
        return Ok(Next::Same);
    }
    let files = list(log);
    // A deleted file was older than all remaining ones.
    let after = files.iter().position(|path| is_current(path)).map_or(0, |at| at + 1);
    match files.get(after).map(File::open) {
        Some(Ok(file)) => Ok(Next::Rotated(file)),
        Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(Next::Pending),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn reader_follows_rotation() {
        let dir = tempfile::tempdir().expect("a directory");
        let (log, at) = (dir.path().join("0.log"), |name: &str| dir.path().join(name));
        for (name, text) in [("0.log.9", "a"), ("0.log.10", "b"), ("0.log", "c"), ("1.log", "x"), ("0.log.gz", "x")] {
            fs::write(at(name), text).expect("written");
        }
        assert_eq!(list(&log), [at("0.log.9"), at("0.log.10"), log.clone()]);
        let mut file = File::open(at("0.log.9")).expect("opened");
        let mut read = String::new();
        loop {
            file.read_to_string(&mut read).expect("read");
            match next(&log, &file).expect("found") {
                Next::Rotated(next) => file = next,
                _ if read == "abc" => {
                    fs::rename(&log, at("0.log.11")).expect("renamed");
                    std::assert_matches!(next(&log, &file), Ok(Next::Pending));
                    fs::write(&log, "d").expect("written");
                    // The oldest file is deleted after it was read.
                    fs::remove_file(at("0.log.9")).expect("removed");
                }
                _ => break,
            }
        }
        assert_eq!(read, "abcd");
        remove(&log);
        assert_eq!(list(&log), std::slice::from_ref(&log));
        assert!(!log.exists() && at("1.log").exists());
    }
}
