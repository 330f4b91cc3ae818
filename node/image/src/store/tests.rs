//! Tests of names and leases, which span the components of a store.

use corten_distribution::ImageRef;

use super::ImageStore;
use crate::lease::Lease;

const CONFIG: &[u8] = br#"{"rootfs": {"type": "layers", "diff_ids": []}}"#;

fn name(text: &str) -> ImageRef {
    text.parse().expect(text)
}

#[test]
fn an_image_keeps_its_digest_and_outlives_its_names() {
    let dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(dir.path()).unwrap();
    let created = store.tagger().create_image(CONFIG, &[], &[name("web:1")]).unwrap();
    let pushed = format!("sha256:{}", "1".repeat(64));
    let by_digest = format!("web@{pushed}");
    store.tagger().set_remote(&name("web:1"), &created.manifest, &pushed).unwrap();
    store.tagger().add_tag(&store.catalog.named_image("web:1").unwrap().unwrap(), &name("web:2")).unwrap();
    for text in ["web:2", &by_digest, &created.id, &created.id[7..], &created.id[7..12], &created.id[..19]] {
        assert_eq!(store.catalog.resolve(text).unwrap().as_ref(), Some(&created.id), "{text}");
    }
    for text in ["web", &created.id[7..9], &pushed, &format!("other@{}", created.manifest)] {
        assert_eq!(store.catalog.resolve(text).unwrap(), None, "{text}");
    }
    let remove = |text: &str| {
        store.tagger().remove_names(&created.id, &[name(text)]).unwrap();
        let image = store.catalog.named_image(&created.id).unwrap().expect("the image stays");
        image.tags.iter().chain(&image.digests).map(ImageRef::familiar).collect::<Vec<_>>()
    };
    assert_eq!(remove("web:1"), ["web:2", &by_digest]);
    assert_eq!(remove(&by_digest), ["web:2"]);
    assert_eq!(remove("web:2"), [""; 0]);
    assert_eq!(store.catalog.details(&created.id).unwrap(), Some(created.clone()));
}

fn write(lease: &Lease, text: &str) -> String {
    lease.write_blob(&mut text.as_bytes()).expect("written").digest
}

#[test]
fn content_stays_until_its_last_lease_ends() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = ImageStore::open(dir.path()).expect("opened");
    let (temporary, persistent) = (store.leases.temporary().unwrap(), store.leases.persistent("cache-1").unwrap());
    let (shared, private) = (write(&temporary, "shared"), write(&temporary, "private"));
    assert_eq!(persistent.add_blob(&shared).unwrap(), Some(6));
    let exist = || [&shared, &private].map(|digest| store.blobs.contains(digest));
    store.remover().sweep().unwrap();
    assert_eq!(exist(), [true, true]);
    drop((temporary, persistent));
    assert_eq!(exist(), [true, false]);
    assert_eq!(store.leases.names("cache-").unwrap(), ["cache-1"]);
    assert_eq!(store.leases.persistent("cache-1").unwrap().add_blob(&private).unwrap(), None);
    store.leases.release("cache-1").unwrap();
    assert_eq!(exist(), [false, false]);
}

#[test]
fn the_lease_of_a_dead_process_is_released() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = ImageStore::open(dir.path()).expect("opened");
    let (live, mut dead) = (store.leases.temporary().unwrap(), store.leases.temporary().unwrap());
    let digests = [write(&live, "live"), write(&dead, "dead")];
    // Like a crash: the lock is released without any cleanup.
    dead.lock = None;
    drop(dead);
    ImageStore::open(dir.path()).expect("opened");
    assert_eq!(digests.map(|digest| store.blobs.contains(&digest)), [true, false]);
}

#[test]
fn lease_names_are_file_names() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = ImageStore::open(dir.path()).expect("opened");
    for name in ["", "..", "../refs", "a/b", &"x".repeat(256)] {
        assert!(store.leases.persistent(name).is_err() && store.leases.release(name).is_err(), "{name}");
    }
}
