//! Migration of a store that release 0.1.0 (commit 12b0b6e) wrote.
//!
//! `write_format_1_fixture` in tests/e2e/tests/ha/upgrade.rs made format1.tar.zst: it started that release, wrote until
//! the first log segment was deleted, and killed it. objects.json is what its API returned for the namespace `demo`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use corten_base::Clock;
use corten_store::{Location, OpenError, Store, offline};
use serde_json::Value;
use tempfile::TempDir;

use crate::common::{contents, directory, on_disk, options, put, write};

fn unpack() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let archive = zstd::Decoder::new(&include_bytes!("format1.tar.zst")[..]).unwrap();
    tar::Archive::new(archive).unpack(dir.path()).unwrap();
    dir
}

/// Returns the store's files whose names start with `prefix`, oldest first.
fn files(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir.join("store")).unwrap().map(Result::unwrap);
    let mut paths: Vec<_> = entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
        .map(|entry| entry.path())
        .collect();
    paths.sort();
    paths
}

fn corrupt(path: &Path, offset: u64) {
    fs::File::options().write(true).open(path).unwrap().write_all_at(b"damage", offset).unwrap();
}

/// Checks that the store has exactly the objects that the release served.
fn check_objects(dir: &Path, store: &Store) {
    let by_uid = |object: Value| (object["metadata"]["uid"].to_string(), object);
    let expected: Vec<Value> = serde_json::from_slice(&fs::read(dir.join("objects.json")).unwrap()).unwrap();
    let snapshot = store.snapshot();
    let objects = snapshot.prefix(b"").filter_map(|(_, entry)| {
        let object: Value = serde_json::from_slice(&entry.value).ok()?;
        (object["metadata"]["namespace"] == "demo").then(|| {
            assert_eq!(object["metadata"]["resourceVersion"], entry.mod_revision.to_string());
            by_uid(object)
        })
    });
    assert_eq!(expected.len(), 6);
    assert_eq!(objects.collect::<BTreeMap<_, _>>(), expected.into_iter().map(by_uid).collect());
}

#[tokio::test]
async fn a_store_of_the_first_release_is_migrated_and_encrypted() {
    let dir = unpack();
    let old = [files(dir.path(), "checkpoint-"), files(dir.path(), "log-")];
    assert!(old[0].len() == 2 && !old[1][0].ends_with("log-0000000000000001"), "{old:?}");
    let report = offline::verify(&directory(dir.path())).unwrap();
    assert_eq!((&report.damage, &report.redundant[..]), (&None, &[][..]));

    let store = on_disk(dir.path()).await;
    check_objects(dir.path(), &store);
    assert_eq!(write(&store, put("new", "value")).await, report.revision + 1);
    let migrated = contents(&store);
    store.close().await;
    assert_eq!(fs::read_to_string(dir.path().join("store/VERSION")).unwrap(), "2\n");
    for path in files(dir.path(), "") {
        assert!(!String::from_utf8_lossy(&fs::read(&path).unwrap()).contains("resourceVersion"), "{}", path.display());
    }
    assert_eq!(contents(&on_disk(dir.path()).await), migrated);
}

#[tokio::test]
async fn an_empty_version_file_and_a_damaged_checkpoint_lose_nothing() {
    let dir = unpack();
    fs::write(dir.path().join("store/VERSION"), "").unwrap();
    corrupt(&files(dir.path(), "checkpoint-")[0], 1000);
    check_objects(dir.path(), &on_disk(dir.path()).await);
}

#[tokio::test]
async fn a_missing_log_is_refused_until_it_is_repaired() {
    let dir = unpack();
    files(dir.path(), "log-").iter().for_each(|path| fs::remove_file(path).unwrap());
    let before = files(dir.path(), "");
    let refused = Store::open(options(Location::Disk(directory(dir.path())))).await;
    std::assert_matches!(refused.err(), Some(OpenError::Corrupt(_)));
    assert_eq!(files(dir.path(), ""), before);
    let (report, replaced) = offline::repair(&directory(dir.path()), Clock::system().now()).unwrap();
    assert!(replaced.is_some() && report.keys > 100);
    let keys = contents(&on_disk(dir.path()).await);
    assert!(keys.keys().any(|key| key.ends_with("demo/early")) && !keys.keys().any(|key| key.ends_with("demo/late")));
}

/// Release 0.1.0 advised moving a damaged log away, and then went on from its older checkpoint.
#[tokio::test]
async fn writes_after_the_log_was_moved_away_are_migrated_instead_of_the_abandoned_ones() {
    let dir = unpack();
    files(dir.path(), "log-").iter().for_each(|path| fs::remove_file(path).unwrap());
    let checkpoint = files(dir.path(), "checkpoint-")[0].to_string_lossy().into_owned();
    let index = u64::from_str_radix(checkpoint.rsplit('-').next().unwrap(), 16).unwrap() + 1;
    let (long, short) = (|number: u64| number.to_le_bytes().to_vec(), |number: u32| number.to_le_bytes().to_vec());
    let text = |text: &str| [short(text.len() as u32), text.into()].concat();
    let put = [vec![0], text("new"), text("value"), short(u32::MAX), long(0)].concat();
    let entry = [long(index), long(1), long(0), vec![0], short(0), short(1), put].concat();
    let frame = [short(0x3143_4f4c), short(entry.len() as u32), short(crc32c::crc32c(&entry)), entry].concat();
    let log = dir.path().join(format!("store/log-{index:016x}"));
    fs::write(&log, [frame, vec![0; 64]].concat()).unwrap();

    let set_modified = |time| fs::File::open(&log).unwrap().set_modified(time).unwrap();
    let checkpointed = fs::metadata(&files(dir.path(), "checkpoint-")[1]).unwrap().modified().unwrap();
    set_modified(checkpointed - Duration::from_secs(1));
    assert!(offline::verify(&directory(dir.path())).unwrap().damage.is_some(), "the end of the log is missing");
    set_modified(checkpointed + Duration::from_secs(1));
    assert_eq!(contents(&on_disk(dir.path()).await)["new"], "value");
}
