//! The files: restarts, damage, the size limit and keys.

use std::fs;
use std::path::PathBuf;

use corten_base::{Random, Timestamp};
use corten_journal::{Config, Header, Journal, Operation, Page, Record};
use corten_store::Keyring;
use tempfile::TempDir;

struct Files {
    config: Config,
    _dir: TempDir,
}

impl Files {
    fn new(max_bytes: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = Config { dir: dir.path().join("journal"), key_file: dir.path().join("keys"), max_bytes };
        let files = Self { config, _dir: dir };
        files.replace_store_key();
        files
    }

    fn replace_store_key(&self) {
        fs::write(&self.config.key_file, Keyring::generate().unwrap().export()).unwrap();
    }

    fn open(&self) -> Journal {
        Journal::open(&self.config, 1_000_000, Timestamp::UNIX_EPOCH).unwrap()
    }

    /// Writes three blocks, and returns their file.
    fn with_three_blocks(&self) -> PathBuf {
        let journal = self.open();
        for revision in 1..=3 {
            journal.append(record(revision, "a", 100));
            journal.sync();
        }
        self.config.dir.join("main-0000000001")
    }

    fn size(&self) -> u64 {
        fs::read_dir(&self.config.dir).unwrap().map(|entry| entry.unwrap().metadata().unwrap().len()).sum()
    }
}

/// A record that does not compress.
fn record(revision: u64, name: &str, bytes: usize) -> Record {
    let random = Random::seeded(revision);
    let new: Vec<u8> = (0..bytes / 16).flat_map(|_| random.bytes16()).collect();
    let header = Header { operation: Operation::Update, revision, name: name.to_owned(), ..Header::default() };
    Record { header, old: "old".into(), new: new.into(), ..Record::default() }
}

fn page(journal: &Journal, name: &str, limit: usize) -> Page {
    journal.query(limit, &mut |header| header.name.starts_with(name), |page| page).unwrap()
}

fn revisions(page: &Page) -> Vec<u64> {
    page.found.iter().map(|found| found.header.revision).collect()
}

#[test]
fn records_are_visible_at_once_in_order_and_after_a_restart() {
    let files = Files::new(16 << 20);
    let journal = files.open();
    [2, 1, 4, 3].into_iter().for_each(|revision| journal.append(record(revision, "a", 100)));
    let first = page(&journal, "a", 3);
    assert_eq!((revisions(&first), first.more), (vec![4, 3, 2], true));
    drop(journal);
    let all = page(&files.open(), "a", 4);
    assert_eq!((revisions(&all), all.more, all.gaps.len()), (vec![4, 3, 2, 1], false, 0));
    assert_eq!(all.found[1].objects().unwrap(), (b"old".to_vec(), record(3, "a", 100).new.to_vec()));
}

#[test]
fn a_torn_tail_is_dropped_and_reported() {
    let files = Files::new(16 << 20);
    let path = files.with_three_blocks();
    let bytes = fs::read(&path).unwrap();
    for cut in [1, 100, bytes.len() / 3 - 5] {
        fs::write(&path, &bytes[..bytes.len() - cut]).unwrap();
        let journal = files.open();
        journal.append(record(4, "a", 100));
        let page = page(&journal, "a", 10);
        assert_eq!((revisions(&page), page.damaged_bytes), (vec![4, 2, 1], 0));
        assert!(page.gaps[0].user.contains("stopped unexpectedly"));
    }
}

#[test]
fn damage_to_any_byte_is_reported_and_costs_one_block() {
    let files = Files::new(16 << 20);
    let path = files.with_three_blocks();
    let (bytes, journal) = (fs::read(&path).unwrap(), files.open());
    for offset in bytes.len() / 3..bytes.len() * 2 / 3 {
        let mut damaged = bytes.clone();
        damaged[offset] ^= 1;
        fs::write(&path, damaged).unwrap();
        let mut page = page(&journal, "a", 10);
        assert!(page.damaged_bytes > 0 || page.found[1].objects().is_err(), "{offset}");
        page.found.retain(|found| found.objects().is_ok());
        assert_eq!(revisions(&page), [3, 1], "{offset}");
    }
}

#[test]
fn the_size_is_bounded_and_the_oldest_records_go_first() {
    let mut files = Files::new(256 << 10);
    let journal = files.open();
    (1..=600).for_each(|revision| journal.append(record(revision, &format!("a{revision}"), 1000)));
    let kept = revisions(&page(&journal, "a", 1000));
    assert!(kept.len() > 100 && kept.len() < 256 && kept[0] == 600, "{kept:?}");
    drop(journal);
    assert!(files.size() <= 256 << 10);
    files.config.max_bytes = 64 << 10;
    assert_eq!(revisions(&page(&files.open(), "a", 1)), [600]);
    assert!(files.size() <= 64 << 10);
}

#[test]
fn an_object_that_is_rewritten_in_a_loop_displaces_no_other() {
    let files = Files::new(256 << 10);
    let journal = files.open();
    journal.append(record(1, "quiet", 1000));
    (2..=1000).for_each(|revision| journal.append(record(revision, "busy", 1000)));
    let (quiet, busy) = (page(&journal, "quiet", 10), page(&journal, "busy", 1000));
    assert_eq!((revisions(&quiet), quiet.gaps.len()), (vec![1], 0));
    assert_eq!((revisions(&busy)[0], busy.gaps[0].operation), (1000, Operation::Diverted));
}

#[test]
fn records_that_do_not_fit_are_reported() {
    let files = Files::new(64 << 10);
    let journal = files.open();
    journal.append(record(1, "larger than the journal", 100 << 10));
    journal.append(Record { new: vec![0; 33 << 20].into(), ..record(2, "larger than the queue", 0) });
    let page = page(&journal, "", 10);
    let gaps: Vec<_> = page.gaps.iter().map(|gap| (gap.revision, gap.user.starts_with("1 change was not"))).collect();
    assert_eq!((revisions(&page), gaps), (vec![], vec![(2, true), (1, true)]));
}

#[test]
fn after_a_rotation_the_old_keys_read_nothing() {
    let files = Files::new(16 << 20);
    files.with_three_blocks();
    let paths = [files.config.key_file.clone(), files.config.dir.join("keys")];
    let (old, journal) = (paths.clone().map(|path| fs::read(path).unwrap()), files.open());
    files.replace_store_key();
    journal.rotate_key().unwrap();
    drop(journal);
    assert!(page(&files.open(), "a", 10).found.iter().map(|found| found.objects().is_ok()).eq([true; 3]));

    paths.iter().zip(old).for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    assert_eq!(revisions(&page(&files.open(), "a", 10)), [0; 0]);
    files.replace_store_key();
    assert!(page(&files.open(), "a", 10).gaps[0].user.contains("key is lost"));
}

#[test]
fn records_pass_between_journals_once_and_damaged_frames_are_refused() {
    let (source_files, copy_files) = (Files::new(16 << 20), Files::new(16 << 20));
    source_files.with_three_blocks();
    let (source, copy) = (source_files.open(), copy_files.open());
    let (sender, frames) = std::sync::mpsc::channel();
    source.subscribe(move |frame| sender.send(frame).unwrap());
    source.append(record(4, "b", 100));
    source.sync();
    let frame = frames.try_recv().unwrap();
    copy.import(&frame).unwrap();
    assert!((1..frame.len()).all(|length| copy.import(&frame[..length]).is_err()));

    let mut position = 0;
    while let Some((next, frames)) = source.export(position).unwrap() {
        copy.import(&frames).unwrap();
        position = next;
    }
    let content = |journal: &Journal| {
        let read =
            |page: Page| page.found.iter().map(|it| (it.header.clone(), it.objects().unwrap())).collect::<Vec<_>>();
        journal.query(10, &mut |_| true, read).unwrap()
    };
    assert_eq!(content(&copy).len(), 4);
    assert_eq!(content(&copy), content(&source));

    assert!(copy.is_new());
    copy.mark_complete().unwrap();
    drop(copy);
    assert!(!copy_files.open().is_new());
}
