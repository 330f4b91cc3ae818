//! Extracts the archives of `ADD`, and exports selected files as a tar or a copy.

use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};

use corten_image::{FileKind, TarWriter, Tree, decompress, extract_tar, is_tar};
use tokio_util::sync::CancellationToken;

use super::select::unreadable;
use super::{Cancellable, ListMemory, Opener, Selection, create_private_directory};
use crate::{Error, Result};

impl Selection {
    /// If this is a tar, whatever its name, extracts it into a new directory and selects that. `destination` is the
    /// directory that it will be copied into.
    pub(crate) fn extract(
        &self,
        directory: &Path,
        destination: &Tree,
        cancel: &CancellationToken,
        memory: &ListMemory,
    ) -> Result<Option<Self>> {
        let file = &self.entries[0];
        let open = || self.open(file, &mut Opener::default()).and_then(decompress).map_err(unreadable(&self.path));
        let failed = |why: String| Error::invalid(format!("cannot extract {}: {why}", self.name.display()));
        if !matches!(file.info.kind, FileKind::File(_)) {
            return Ok(None);
        }
        // A damaged file is copied as it is. An xz file that the decoder does not support may be a tar.
        let mut content = BufReader::new(open()?);
        if let Err(error) = content.fill_buf()
            && error.kind() == io::ErrorKind::Unsupported
        {
            return Err(failed(error.to_string()));
        }
        if !is_tar(content) {
            return Ok(None);
        }
        create_private_directory(directory)?;
        extract_tar(Cancellable(open()?, cancel), directory, destination)
            .map_err(|error| failed(corten_base::chain(&error)))?;
        Self::all(Tree::open(&[directory.to_owned()]).map_err(unreadable(directory))?, cancel, memory).map(Some)
    }

    /// Writes a tar in which the selection has the path `name`. With an empty name, only its content is written.
    pub(crate) fn write_tar(&self, name: &Path, output: &mut dyn Write, cancel: &CancellationToken) -> Result<()> {
        let (mut tar, mut opener) = (TarWriter::new(Cancellable(output, cancel)), Opener::default());
        for entry in self.entries.iter().skip(name.as_os_str().is_empty().into()) {
            let path: PathBuf = name.iter().chain(&entry.path).collect();
            let appended = tar.append(&path, &entry.info, || self.open(entry, &mut opener));
            appended
                .map_err(|error| Error::failed(format!("cannot copy /{}: {error}", self.path_of(entry).display())))?;
        }
        tar.finish().map_err(Error::context("cannot write the tar"))
    }

    /// Copies the selection to the path `name` in a directory.
    pub(crate) fn copy_to(&self, directory: &Path, name: &Path, cancel: &CancellationToken) -> Result<()> {
        let (reader, mut writer) = io::pipe().map_err(Error::context("cannot create a pipe"))?;
        std::thread::scope(|scope| {
            let extractor = scope.spawn(|| {
                let extracted = extract_tar(&reader, directory, &Tree::default());
                // After a failure, the writer must not block.
                let _ = io::copy(&mut &reader, &mut io::sink());
                extracted
            });
            let written = self.write_tar(name, &mut writer, cancel);
            drop(writer);
            let extracted = extractor.join().map_err(|_| Error::failed("the extraction panicked"))?;
            written.and(extracted.map_err(Error::from))
        })
    }
}
