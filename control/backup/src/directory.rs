//! Snapshots in a local directory.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use corten_base::Timestamp;

use crate::file::{Content, Listed, Verify};
use crate::name::{TEMPORARY_PREFIX, temporary_name};

const BUFFER_BYTES: usize = 256 << 10;
/// A tenth of the file system stays free, up to this amount. Below that, a node evicts pods by default.
const MAX_KEPT_FREE_BYTES: u64 = 2 << 30;

pub(crate) struct Directory {
    path: PathBuf,
    pub(crate) keeps_free_space: bool,
}

impl Directory {
    pub(crate) fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), keeps_free_space: false }
    }

    pub(crate) fn save(&self, name: &str, content: Content<'_>, verify: Verify<'_>) -> anyhow::Result<u64> {
        let path = self.path.join(name);
        // A rename would replace a device or a link such as /dev/stdout.
        let is_special = fs::symlink_metadata(&path).is_ok_and(|existing| !existing.is_file());
        ensure!(!is_special, "it exists and is not a regular file: choose another name");
        DirBuilder::new().recursive(true).mode(0o700).create(&self.path).context("cannot create its directory")?;
        self.remove_abandoned_files();
        let (size, _locked) = corten_base::replace_via(&self.path.join(temporary_name()), &path, |temporary| {
            let mut file = File::options().read(true).write(true).create_new(true).mode(0o600).open(temporary)?;
            // Marks the file as in use. On a file system without locks, abandoned files stay.
            let _ = file.try_lock();
            self.fill(&mut file, content, verify).map(|size| (size, file))
        })?;
        corten_base::sync_dir(&self.path)?;
        Ok(size)
    }

    pub(crate) fn read(&self, name: &str) -> anyhow::Result<Box<dyn Read>> {
        Ok(Box::new(BufReader::with_capacity(BUFFER_BYTES, File::open(self.path.join(name))?)))
    }

    pub(crate) fn list(&self) -> anyhow::Result<Vec<Listed>> {
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?.collect::<io::Result<Vec<_>>>()?,
        };
        let describe = |entry: &fs::DirEntry| {
            let metadata = fs::metadata(entry.path()).ok().filter(fs::Metadata::is_file)?;
            let modified = Timestamp::try_from(metadata.modified().ok()?).ok()?;
            Some(Listed { name: entry.file_name().into_string().ok()?, size: metadata.len(), modified })
        };
        Ok(entries.iter().filter_map(describe).collect())
    }

    pub(crate) fn delete(&self, name: &str) -> anyhow::Result<()> {
        Ok(fs::remove_file(self.path.join(name))?)
    }

    fn fill(&self, file: &mut File, content: Content<'_>, verify: Verify<'_>) -> anyhow::Result<u64> {
        let mut writer = BufWriter::with_capacity(BUFFER_BYTES, Output { file, directory: self });
        content(&mut writer)?;
        writer.flush()?;
        drop(writer);
        file.sync_all()?;
        file.rewind()?;
        verify(&mut BufReader::with_capacity(BUFFER_BYTES, &*file)).context("cannot read it back")?;
        Ok(file.metadata()?.len())
    }

    /// Removes the temporary files of killed processes.
    fn remove_abandoned_files(&self) {
        // An empty file may belong to a process that is about to lock it.
        let is_candidate = |file: &&Listed| file.name.starts_with(TEMPORARY_PREFIX) && file.size > 0;
        for file in self.list().unwrap_or_default().iter().filter(is_candidate) {
            let path = self.path.join(&file.name);
            if File::options().write(true).open(&path).is_ok_and(|file| file.try_lock().is_ok()) {
                let _ = fs::remove_file(path);
            }
        }
    }
}

/// Fails if writing `bytes` would leave a file system short of space. `option` chooses another one.
pub(crate) fn check_free_space(dir: &Path, bytes: u64, option: &str) -> io::Result<()> {
    let space = rustix::fs::statvfs(dir)?;
    let kept = (space.f_blocks.saturating_mul(space.f_frsize) / 10).min(MAX_KEPT_FREE_BYTES);
    // Some network file systems report no size.
    if kept > 0 && space.f_bavail.saturating_mul(space.f_frsize) < kept + bytes {
        let why = format!("less than {} MiB would stay free: free space, or change {option}", kept >> 20);
        return Err(io::Error::new(io::ErrorKind::StorageFull, why));
    }
    Ok(())
}

/// Checks the free space before each write.
struct Output<'a> {
    file: &'a File,
    directory: &'a Directory,
}

impl Write for Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.directory.keeps_free_space {
            check_free_space(&self.directory.path, bytes.len() as u64, "--snapshot-dir")?;
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_failed_save_keeps_the_old_file_and_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let (directory, path) = (Directory::new(dir.path()), dir.path().join("a"));
        fs::write(dir.path().join(format!("{TEMPORARY_PREFIX}killed")), "partial").unwrap();
        assert_eq!(directory.save("a", &mut |out| Ok(out.write_all(b"old")?), &|_| Ok(())).unwrap(), 3);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let mut interrupted = |out: &mut dyn Write| {
            out.write_all(&vec![0; 2 * BUFFER_BYTES])?;
            anyhow::bail!("interrupted")
        };
        directory.save("a", &mut interrupted, &|_| Ok(())).unwrap_err();
        directory.save("a", &mut |out| Ok(out.write_all(b"new")?), &|_| anyhow::bail!("corrupt")).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(directory.list().unwrap().len(), 1);
        std::os::unix::fs::symlink(&path, dir.path().join("link")).unwrap();
        directory.save("link", &mut |_| Ok(()), &|_| Ok(())).unwrap_err();
    }
}
