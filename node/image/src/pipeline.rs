//! Unpacks the layers of a pull while they download.
//!
//! One thread follows the growing blob and decompresses it, and another writes the files. A layer gets its name only if
//! its content matches the diff ID, so the blob need not be verified first. Errors only end the pipeline: naming the
//! image unpacks the layers that are still missing, and reports why that fails.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread;

use corten_distribution::{Error, Result};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::chunks::ChunkReader;
use crate::compression::decompress_layer;
use crate::layers::LayerStore;
use crate::limits::{STREAMING_UNPACKERS, STREAMING_WINDOW_LOG, max_window_log};
use crate::manifest::Manifest;
use crate::progress::Progress;
use crate::unpack;

const CHUNK_BYTES: u64 = 256 << 10;
/// Decompressed chunks that may wait for the unpacker.
const QUEUE_LENGTH: usize = 8;

/// The unpacking of one image. Dropping it stops the threads.
pub(crate) struct Pipeline<'a> {
    layers: &'a Arc<LayerStore>,
    manifest: &'a Manifest,
    feeds: Vec<Feed>,
}

/// Tells the unpacker about the download of one layer.
pub(crate) struct Feed(watch::Sender<Source>);

#[derive(Clone)]
enum Source {
    Pending,
    /// A temporary file with about this many chunks.
    Growing(PathBuf, u64),
    Complete(PathBuf),
    Aborted,
}

/// The index of the current layer, and the bytes read of its blob.
type Position = (usize, u64);

impl<'a> Pipeline<'a> {
    pub(crate) fn new(layers: &'a Arc<LayerStore>, manifest: &'a Manifest) -> Self {
        let feeds = manifest.layers.iter().map(|_| Feed(watch::Sender::new(Source::Pending))).collect();
        Self { layers, manifest, feeds }
    }

    pub(crate) fn feed(&self, index: usize) -> &Feed {
        &self.feeds[index]
    }

    /// Makes [`Self::unpack`] return.
    pub(crate) fn abort(&self) {
        for feed in &self.feeds {
            feed.0.send_replace(Source::Aborted);
        }
    }

    /// Unpacks the layers that have no directory, and returns the directories whose content it has received.
    pub(crate) async fn unpack(&self, progress: &(dyn Fn(Progress<'_>) + Sync)) -> BTreeSet<PathBuf> {
        let Some(slot) = STREAMING_UNPACKERS.try_acquire() else { return BTreeSet::new() };
        let (layers, manifest) = (Arc::clone(self.layers), self.manifest.clone());
        let sources: Vec<_> = self
            .feeds
            .iter()
            .map(|feed| Subscription { source: feed.0.subscribe(), runtime: Handle::current() })
            .collect();
        let (reporter, mut position) = watch::channel((0, 0));
        let (finish, finished) = tokio::sync::oneshot::channel();
        // If the thread cannot start, the channels close.
        let _ = thread::Builder::new().name("unpack".to_owned()).spawn(move || {
            let mut created = BTreeSet::new();
            if let Err(error) = unpack_all(&layers, &manifest, &sources, &reporter, &mut created) {
                tracing::debug!(%error, "cannot unpack during the download");
            }
            drop((layers, reporter, slot));
            let _ = finish.send(created);
        });
        let (layers, mut reported) = (&self.manifest.layers, 0);
        while position.changed().await.is_ok() {
            let (index, read) = *position.borrow_and_update();
            for layer in &layers[reported..index] {
                progress(Progress::Extracted { digest: &layer.digest });
            }
            reported = index;
            if let Some(layer) = layers.get(index).filter(|_| read > 0) {
                progress(Progress::Extracting { digest: &layer.digest, read, size: layer.size });
            }
        }
        finished.await.unwrap_or_default()
    }
}

impl Feed {
    /// Reports that the temporary file `path` has received this many bytes.
    pub(crate) fn grow(&self, path: &Path, received: u64) {
        let chunks = received / CHUNK_BYTES;
        let is_known = matches!(*self.0.borrow(), Source::Growing(_, known) if known == chunks);
        if chunks > 0 && !is_known {
            self.0.send_replace(Source::Growing(path.to_owned(), chunks));
        }
    }

    /// Reports that the blob is in the store at `path`.
    pub(crate) fn complete(&self, path: &Path) {
        self.0.send_replace(Source::Complete(path.to_owned()));
    }
}

fn unpack_all(
    layers: &LayerStore,
    manifest: &Manifest,
    sources: &[Subscription],
    position: &watch::Sender<Position>,
    created: &mut BTreeSet<PathBuf>,
) -> Result<()> {
    let diff_ids = layers.blobs.config(&manifest.config.digest)?.rootfs.diff_ids;
    if diff_ids.len() != sources.len() {
        return Err(Error::invalid("the image", "its config and its manifest have different layers"));
    }
    layers.complete_chain(&diff_ids, |index, directory, parents| {
        position.send_replace((index, 0));
        let (digest, mut source) = (&manifest.layers[index].digest, sources[index].clone());
        let file = source.open().map_err(Error::io("open", digest))?;
        let blob = Follower { file: &file, source, position };
        let mut has_content = false;
        layers.unpack_layer(&file, digest, &diff_ids[index], directory, |temporary| {
            has_content = true;
            thread::scope(|scope| {
                let (sender, chunks) = mpsc::sync_channel(QUEUE_LENGTH);
                let decompressor = thread::Builder::new().name("decompress".to_owned());
                let spawned = decompressor.spawn_scoped(scope, move || decompress_into(blob, &sender));
                spawned.map_err(Error::io("start a thread for", digest))?;
                let content = layers.space.while_space_lasts(ChunkReader::new(chunks.into_iter()));
                unpack::uncompressed(content, temporary, parents)
            })
        })?;
        // Another pull may have created the directory meanwhile.
        created.extend(has_content.then(|| directory.to_owned()));
        Ok(())
    })?;
    position.send_replace((sources.len(), 0));
    Ok(())
}

/// The receiving end of a [`Feed`], for a thread outside the runtime.
#[derive(Clone)]
struct Subscription {
    source: watch::Receiver<Source>,
    runtime: Handle,
}

impl Subscription {
    /// Waits for the first bytes of the blob, and opens it.
    fn open(&mut self) -> io::Result<File> {
        loop {
            match self.current()? {
                Source::Complete(path) => return File::open(path),
                // The file may just have been renamed.
                Source::Growing(path, _) => match File::open(path) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    result => return result,
                },
                _ => {}
            }
            self.wait()?;
        }
    }

    /// Returns the state of the download, or an error if the pull has ended.
    fn current(&mut self) -> io::Result<Source> {
        let is_dropped = self.source.has_changed().is_err();
        match &*self.source.borrow_and_update() {
            state if is_dropped || matches!(state, Source::Aborted) => Err(io::Error::other("the pull has ended")),
            state => Ok(state.clone()),
        }
    }

    fn wait(&mut self) -> io::Result<()> {
        self.runtime.block_on(self.source.changed()).map_err(io::Error::other)
    }
}

fn decompress_into(blob: impl Read, sender: &mpsc::SyncSender<io::Result<Vec<u8>>>) {
    let copied = decompress_layer(blob, STREAMING_WINDOW_LOG.min(max_window_log())).and_then(|mut content| {
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES as usize);
            if content.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk)? == 0 || sender.send(Ok(chunk)).is_err() {
                return Ok(());
            }
        }
    });
    if let Err(error) = copied {
        let _ = sender.send(Err(error));
    }
}

/// Reads a file that is still being downloaded.
struct Follower<'a> {
    file: &'a File,
    source: Subscription,
    position: &'a watch::Sender<Position>,
}

impl Read for Follower<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let is_complete = matches!(self.source.current()?, Source::Complete(_));
            let count = self.file.read(buffer)?;
            if count > 0 || is_complete || buffer.is_empty() {
                self.position.send_modify(|(_, read)| *read += count as u64);
                return Ok(count);
            }
            self.source.wait()?;
        }
    }
}
