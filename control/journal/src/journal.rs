//! The journal's handle and its thread.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_base::Timestamp;
use parking_lot::{Mutex, MutexGuard, RwLock};

use crate::query::{Page, Scan};
use crate::queue::Queue;
use crate::record::{Header, Record};
use crate::writer::{Config, NEW, Writer};
use crate::{block, ring, transfer};

/// How long a record waits for others to share its block.
const BATCH_DELAY: Duration = Duration::from_millis(200);
/// The files are synced after this time without a record.
const SYNC_DELAY: Duration = Duration::from_secs(2);

/// A position of [`Journal::export`] is the number of a segment, plus this in the main ring.
const MAIN_POSITION: u64 = 1 << 48;

/// The journal of one server. Dropping it stops its thread.
pub struct Journal {
    shared: Arc<Shared>,
    dir: PathBuf,
    /// Queries share this lock, and a key rotation excludes them.
    rotation: RwLock<()>,
}

struct Shared {
    queue: Queue,
    writer: Mutex<Writer>,
}

impl Journal {
    /// Opens or creates a journal. If it was not closed, a gap is recorded at the store's `revision`.
    pub fn open(config: &Config, revision: u64, now: Timestamp) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(&config.dir)?;
        let (writer, gap) = Writer::open(config)?;
        let shared = Arc::new(Shared { queue: Queue::default(), writer: Mutex::new(writer) });
        if let Some(gap) = gap {
            shared.queue.push(Record::lost(revision, now.as_second(), gap.to_owned()));
        }
        let for_thread = Arc::clone(&shared);
        std::thread::Builder::new().name("journal".to_owned()).spawn(move || for_thread.run())?;
        Ok(Self { shared, dir: config.dir.clone(), rotation: RwLock::default() })
    }

    /// Queues a record without blocking. If the queue is full, a gap is recorded instead.
    pub fn append(&self, record: Record) {
        self.shared.queue.push(record);
    }

    /// Passes the newest `limit` changes that `filter` accepts, including all that were appended before, to `read`.
    pub fn query<T>(
        &self,
        limit: usize,
        filter: &mut dyn FnMut(&Header<&str>) -> bool,
        read: impl FnOnce(Page) -> T,
    ) -> io::Result<T> {
        let _rotation = self.rotation.read();
        let writer = self.shared.flush();
        let scan = Scan::new(&self.dir, Arc::clone(&writer.keys), limit, writer.unwritten_gap());
        let extent = scan.extent()?;
        drop(writer);
        scan.run(extent, filter).map(read)
    }

    /// Passes the records that are appended from now on to `subscriber`, as frames for [`Self::import`]. It must not block.
    pub fn subscribe(&self, subscriber: impl Fn(Bytes) + Send + 'static) {
        self.shared.writer.lock().subscriber = Some(Box::new(subscriber));
    }

    /// Adds the records of other servers. Queries list a change once, however often it was imported.
    pub fn import(&self, mut frames: &[u8]) -> io::Result<()> {
        while !frames.is_empty() {
            let frame = transfer::decode(&mut frames)?;
            self.shared.queue.note_write();
            self.shared.writer.lock().import(&frame)?;
        }
        Ok(())
    }

    /// Returns the first segment after a position as frames, with its own position; `None` at the end. The start is 0.
    pub fn export(&self, after: u64) -> io::Result<Option<(u64, Vec<u8>)>> {
        let _rotation = self.rotation.read();
        let writer = self.shared.flush();
        let frequent = ring::segments(&self.dir, ring::FREQUENT)?.into_iter();
        let main =
            ring::segments(&self.dir, ring::MAIN)?.into_iter().map(|(number, path)| (MAIN_POSITION + number, path));
        let Some((position, path)) = frequent.chain(main).find(|(position, _)| *position > after) else {
            return Ok(None);
        };
        let (mut bytes, keys) = (std::fs::read(path)?, Arc::clone(&writer.keys));
        drop(writer);
        let mut frames = Vec::new();
        for block in block::find_all(&bytes) {
            let (before, data) = bytes[..block.data.end].split_at_mut(block.data.start);
            let records = block::open_index(&mut before[block.index], &keys).and_then(|index| {
                let objects = block::open_data(data, index.iter().map(|(_, old, new)| old + new).sum(), &keys)?;
                transfer::records(index, objects.into())
            });
            // Queries report a damaged block.
            if let Some(records) = records {
                frames.extend(transfer::encode(position < MAIN_POSITION, &records)?);
            }
        }
        Ok(Some((position, frames)))
    }

    /// Whether the journal still lacks what the other servers recorded before it was created.
    pub fn is_new(&self) -> bool {
        self.dir.join(NEW).exists()
    }

    /// Records that it has that, or that there is nothing.
    pub fn mark_complete(&self) -> io::Result<()> {
        self.sync();
        std::fs::remove_file(self.dir.join(NEW))
    }

    /// Encrypts the journal with a new key, and that with the key that the store's key file now has.
    pub fn rotate_key(&self) -> io::Result<()> {
        let _rotation = self.rotation.write();
        self.shared.flush().rotate_key()
    }

    /// Makes all appended records durable.
    pub fn sync(&self) {
        self.shared.flush().sync();
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.shared.queue.close();
        self.sync();
    }
}

impl Shared {
    /// Writes what is queued. The queue is emptied under the lock, so no record is in between when this returns.
    fn flush(&self) -> MutexGuard<'_, Writer> {
        let mut writer = self.writer.lock();
        writer.write(self.queue.take());
        writer
    }

    fn run(&self) {
        let mut timeout = Some(SYNC_DELAY);
        loop {
            let has_record = self.queue.wait_for_record(timeout);
            let mut writer = self.writer.lock();
            // Checked under the lock, so that nothing touches the files after the journal is dropped.
            if self.queue.is_closed() {
                return;
            }
            timeout = has_record.then_some(SYNC_DELAY);
            if !has_record {
                writer.sync();
                continue;
            }
            writer.mark_unsynced();
            drop(writer);
            self.queue.wait_for_batch(BATCH_DELAY);
            drop(self.flush());
        }
    }
}
