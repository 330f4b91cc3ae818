//! Writes batches of records to the rings, and records what it loses.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use corten_store::Keyring;
use serde_json::Value;

use crate::allowance::{Allowance, Verdict};
use crate::queue::{Batch, Loss};
use crate::record::{Header, Operation, Record};
use crate::ring::{self, Ring};
use crate::transfer::Frame;
use crate::{block, keys, transfer};

/// Exists while records may be lost in a crash.
const UNSYNCED: &str = "unsynced";
/// Exists from the creation of a journal until it has the earlier records of the other servers.
pub(crate) const NEW: &str = "new";
/// Reading one object decompresses its whole block.
const BLOCK_BYTES: u64 = 256 << 10;
/// The parts of the journal's size for the ring of frequent changes, and for one object in one hour.
const FREQUENT_DIVISOR: u64 = 4;
const ALLOWANCE_DIVISOR: u64 = 256;

/// Configuration of a [`Journal`](crate::Journal).
#[derive(Clone, Debug)]
pub struct Config {
    /// The directory of its files.
    pub dir: PathBuf,
    /// The store's key file.
    pub key_file: PathBuf,
    /// The limit on the size of its files.
    pub max_bytes: u64,
}

/// Receives a frame.
pub(crate) type Subscriber = Box<dyn Fn(Bytes) + Send>;

pub(crate) struct Writer {
    dir: PathBuf,
    key_file: PathBuf,
    pub(crate) keys: Arc<Keyring>,
    main: Ring,
    frequent: Ring,
    allowance: Allowance,
    is_unsynced: bool,
    /// Records that could not be written and the last error, until that is written itself.
    failed: (Loss, String),
    /// The Namespace of the previous record, and its UID.
    namespace: (Bytes, String),
    pub(crate) subscriber: Option<Subscriber>,
}

impl Writer {
    /// Opens the files. Also returns why records are missing, if any are.
    pub(crate) fn open(config: &Config) -> io::Result<(Self, Option<&'static str>)> {
        let Config { dir, key_file, max_bytes } = config.clone();
        let mut gap = None;
        let keys = match keys::load(&dir, &key_file)? {
            Some(keys) => keys,
            None => {
                for (_, path) in [ring::segments(&dir, ring::MAIN)?, ring::segments(&dir, ring::FREQUENT)?].concat() {
                    gap = Some("earlier changes were discarded: their encryption key is lost");
                    fs::remove_file(path)?;
                }
                File::create(dir.join(NEW))?;
                let keys = Keyring::generate()?;
                keys::save(&dir, &key_file, &keys).map(|()| keys)?
            }
        };
        let frequent_bytes = max_bytes / FREQUENT_DIVISOR;
        let (main, is_main_torn) = Ring::open(&dir, ring::MAIN, max_bytes - frequent_bytes)?;
        let (frequent, is_frequent_torn) = Ring::open(&dir, ring::FREQUENT, frequent_bytes)?;
        let is_unsynced = dir.join(UNSYNCED).exists();
        if is_unsynced || is_main_torn || is_frequent_torn {
            gap.get_or_insert("the server had stopped unexpectedly; its last changes may be missing");
        }
        let (keys, allowance) = (Arc::new(keys), Allowance::new(max_bytes / ALLOWANCE_DIVISOR));
        let (failed, namespace) = Default::default();
        Ok((
            Self { dir, key_file, keys, main, frequent, allowance, is_unsynced, failed, namespace, subscriber: None },
            gap,
        ))
    }

    pub(crate) fn write(&mut self, batch: Batch) {
        let (mut main, mut frequent) = (Vec::new(), Vec::new());
        for mut record in batch.records {
            record.header.namespace_uid = self.namespace_uid(&record.namespace);
            match self.allowance.charge(&record) {
                Verdict::Main => main.push(record),
                Verdict::Frequent { first } => {
                    if first {
                        let header = Header { operation: Operation::Diverted, ..record.header.clone() };
                        main.push(Record { header, ..Record::default() });
                    }
                    frequent.push(record);
                }
            }
        }
        if main.is_empty() && frequent.is_empty() && self.failed.0.count + batch.dropped.count == 0 {
            return;
        }
        self.mark_unsynced();
        self.write_gap();
        if batch.dropped.count > 0 {
            self.failed.0.merge(batch.dropped);
            self.failed.1 = "changes arrived faster than the journal could write them".to_owned();
            self.write_gap();
        }
        for (ring, is_frequent, records) in [(&mut self.main, false, main), (&mut self.frequent, true, frequent)] {
            for records in split(&records, ring.segment_bytes().min(BLOCK_BYTES)) {
                if let Some(subscriber) = &self.subscriber {
                    match transfer::encode(is_frequent, records) {
                        Ok(frame) => subscriber(frame.into()),
                        Err(error) => tracing::warn!(%error, "cannot encode history records for the other servers"),
                    }
                }
                if let Err(error) = block::encode(records, &self.keys).and_then(|block| ring.append(&block)) {
                    if self.failed.0.count == 0 {
                        tracing::warn!(%error, "cannot write the history journal");
                    }
                    let changes = records.iter().filter(|record| record.header.operation != Operation::Diverted);
                    changes.for_each(|record| self.failed.0.add(record));
                    self.failed.1 = error.to_string();
                }
            }
        }
    }

    /// Writes the records of another server, which has charged their allowance.
    pub(crate) fn import(&mut self, frame: &Frame) -> io::Result<()> {
        self.mark_unsynced();
        let ring = if frame.is_frequent { &mut self.frequent } else { &mut self.main };
        ring.append(&block::encode(&frame.records, &self.keys)?)
    }

    /// Returns the record of a loss that is not on disk yet.
    pub(crate) fn unwritten_gap(&self) -> Option<Record> {
        self.failed.0.record(&self.failed.1)
    }

    /// Makes a crash from now on show as a gap. If that fails, so do the writes, which report it.
    pub(crate) fn mark_unsynced(&mut self) {
        self.is_unsynced = self.is_unsynced
            || File::create(self.dir.join(UNSYNCED)).and_then(|_| corten_base::sync_dir(&self.dir)).is_ok();
    }

    /// Makes everything durable. The mark stays while a loss is known only in memory.
    pub(crate) fn sync(&mut self) {
        if self.is_unsynced && self.failed.0.count == 0 {
            let synced = self.main.sync().and(self.frequent.sync()).and(corten_base::sync_dir(&self.dir));
            self.is_unsynced = synced.and_then(|()| fs::remove_file(self.dir.join(UNSYNCED))).is_err();
        }
    }

    /// Encrypts everything with a new key. The files are readable after each step.
    pub(crate) fn rotate_key(&mut self) -> io::Result<()> {
        let keys = self.keys.duplicate();
        keys.add_key()?;
        keys::save(&self.dir, &self.key_file, &keys)?;
        self.keys = Arc::new(keys);
        self.main.reseal(&self.keys)?;
        self.frequent.reseal(&self.keys)?;
        self.keys.drop_old_keys();
        keys::save(&self.dir, &self.key_file, &self.keys)
    }

    fn write_gap(&mut self) {
        if let Some(record) = self.unwritten_gap()
            && block::encode(&[record], &self.keys).and_then(|block| self.main.append(&block)).is_ok()
        {
            self.failed = Default::default();
        }
    }

    fn namespace_uid(&mut self, namespace: &Bytes) -> String {
        if *namespace != self.namespace.0 {
            let object: Value = serde_json::from_slice(namespace).unwrap_or_default();
            self.namespace = (namespace.clone(), object["metadata"]["uid"].as_str().unwrap_or_default().to_owned());
        }
        self.namespace.1.clone()
    }
}

/// Splits records into runs of about `bytes`.
fn split(records: &[Record], bytes: u64) -> impl Iterator<Item = &[Record]> {
    let mut size = 0;
    records.split_inclusive(move |record| {
        size += record.size() as u64;
        let is_full = size >= bytes;
        if is_full {
            size = 0;
        }
        is_full
    })
}
