//! Encryption at rest, and key rotation.

use super::*;

#[test]
fn no_file_has_a_key_or_a_value_in_plaintext() {
    for (name, bytes) in Fixture::populated().0.files() {
        let text = String::from_utf8_lossy(&bytes);
        assert!(!text.contains("plaintext") && !text.contains("key-0"), "{}", name.display());
    }
}

#[test]
fn a_missing_or_wrong_key_file_is_refused() {
    let (young, other) = (Fixture::new(), Fixture::populated().0);
    young.open().unwrap().commit(put("a", "1")).unwrap();
    let others_keys = fs::read_to_string(&other.directory.key_file).unwrap();
    for fixture in [young, Fixture::populated().0] {
        for (keys, why) in
            [(None, "is missing"), (Some(""), "is not a valid"), (Some(&others_keys), "does not have its key")]
        {
            let copy = fixture.copy();
            fs::remove_file(&copy.directory.key_file).unwrap();
            keys.inspect(|keys| fs::write(&copy.directory.key_file, keys).unwrap());
            let (error, before) = (copy.refusal(), copy.files());
            assert!(matches!(error, OpenError::Key { .. }) && error.to_string().contains(why), "{error}");
            std::assert_matches!(offline::repair(&copy.directory, NOW), Err(OpenError::Key { .. }));
            assert!(before == copy.files());
        }
        fs::write(&fixture.directory.key_file, r#"{"version": 2}"#).unwrap();
        std::assert_matches!(fixture.refusal(), OpenError::Version { .. });
    }
}

#[test]
fn a_store_without_data_gets_a_new_key() {
    let fixture = Fixture::new();
    fixture.contents().unwrap();
    fs::remove_file(&fixture.directory.key_file).unwrap();
    fixture.open().unwrap().commit(put("a", "1")).unwrap();
    assert_eq!(fixture.contents().unwrap().len(), 1);
}

#[test]
fn rotation_can_be_interrupted_and_ends_with_only_the_new_key() {
    let (fixture, mut expected) = Fixture::populated();
    let (old, mut disk) = (fixture.copy(), fixture.open().unwrap());
    disk.rotate_key().unwrap();
    let first_segment = disk.last_segment();
    fill(&mut disk, "during", 3, &mut expected);
    assert_eq!(fixture.copy().contents().unwrap(), expected);
    assert!(disk.drop_old_keys(first_segment).unwrap());
    assert_eq!(fixture.copy().contents().unwrap(), expected);
    assert!(SEGMENTS.list(fixture.path()).unwrap()[0] >= first_segment);
    assert_eq!(CHECKPOINTS.list(fixture.path()).unwrap().len(), 1);
    fill(&mut disk, "after", 30, &mut expected);
    drop(disk);
    assert_eq!(fixture.contents().unwrap(), expected);

    let (old_keys, new_keys) =
        (fs::read(&old.directory.key_file).unwrap(), fs::read(&fixture.directory.key_file).unwrap());
    for (fixture, keys) in [(&old, new_keys), (&fixture, old_keys)] {
        fs::write(&fixture.directory.key_file, keys).unwrap();
        std::assert_matches!(fixture.refusal(), OpenError::Key { .. });
    }
}
