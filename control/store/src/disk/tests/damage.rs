//! Damage gives either all acknowledged data or an error, and a repair keeps a prefix of the history.

use super::*;

/// Returns a store with one segment of three frames, and the end of each. The store was killed.
fn three_frames() -> (Fixture, Vec<usize>) {
    let fixture = Fixture::new();
    let mut disk = fixture.open().unwrap();
    let mut write = |key: &str| {
        disk.commit(put(key, "value")).unwrap();
        usize::try_from(disk.segment.end.offset).unwrap()
    };
    let ends = vec![write("a"), write("b"), write("c")];
    (fixture, ends)
}

#[test]
fn torn_tail_keeps_complete_frames() {
    let (fixture, ends) = three_frames();
    let original = fs::read(fixture.segment(1)).unwrap();
    for cut in 0..=ends[2] {
        let copy = fixture.copy();
        edit(&copy.segment(1), |bytes| bytes[cut..].fill(0));
        // A frame may end in zeros.
        let complete =
            ends.iter().filter(|end| original.get(cut..**end).unwrap_or_default().iter().all(|byte| *byte == 0));
        let (mut disk, complete) = (copy.open().unwrap(), complete.count());
        assert_eq!(disk.view.machine().keys.len(), complete, "cut at {cut}");
        disk.commit(put("after", "")).unwrap();
        drop(disk);
        assert_eq!(copy.contents().unwrap().len(), complete + 1, "cut at {cut}");
    }
}

#[test]
fn corruption_before_the_tail_is_an_error() {
    let (killed, ends) = three_frames();
    let (closed, restarted) = (killed.copy(), killed.copy());
    closed.contents().unwrap();
    drop(restarted.open().unwrap());
    // Only the last frame of a killed process can be taken for a torn write.
    for (fixture, end) in [(&killed, ends[1]), (&closed, ends[2]), (&restarted, ends[2])] {
        for offset in 0..end {
            let copy = fixture.copy();
            edit(&copy.segment(1), |bytes| bytes[offset] ^= 0x10);
            let report = offline::verify(&copy.directory).unwrap();
            if report.damage.is_none() {
                assert!(ends.iter().any(|end| (end - 7..*end).contains(&offset)), "only padding may change: {offset}");
                assert_eq!(report.keys, 3);
            } else {
                std::assert_matches!(copy.refusal(), OpenError::Corrupt(damage) if damage.path == copy.segment(1));
                assert_eq!(report.keys, ends.iter().filter(|end| offset >= **end).count(), "flip at {offset}");
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Delete,
    Truncate(usize),
    ZeroFrom(usize),
    Flip(usize),
}

#[test]
fn damage_to_any_file_loses_nothing_silently() {
    let (fixture, expected) = Fixture::populated();
    let (mut intact, mut repaired) = (0, 0);
    for (name, bytes) in fixture.files().into_iter().filter(|(name, _)| name.starts_with("store")) {
        let offsets = [0, 5, 9, 60, bytes.len() / 3, bytes.len() / 2, bytes.len() - 1].into_iter();
        let faults = offsets
            .filter(|at| *at < bytes.len())
            .flat_map(|at| [Fault::Truncate(at), Fault::ZeroFrom(at), Fault::Flip(at)]);
        for fault in faults.chain([Fault::Delete]) {
            let (copy, case) = (fixture.copy(), format!("{fault:?} of {}", name.display()));
            let path = copy.root.path().join(&name);
            match fault {
                Fault::Delete => fs::remove_file(path).unwrap(),
                Fault::Truncate(at) => edit(&path, |bytes| bytes.truncate(at)),
                Fault::ZeroFrom(at) => edit(&path, |bytes| bytes[at..].fill(0)),
                Fault::Flip(at) => edit(&path, |bytes| bytes[at] ^= 0x10),
            }
            let report = offline::verify(&copy.directory).expect(&case);
            if report.damage.is_some() {
                assert!(matches!(copy.refusal(), OpenError::Corrupt(_)), "{case}");
                assert!(offline::repair(&copy.directory, NOW).expect(&case).1.is_some(), "{case}");
                let prefix: Contents = expected.clone().into_iter().take(report.keys).collect();
                assert_eq!(copy.contents().expect(&case), prefix, "{case}");
                repaired += 1;
            } else {
                assert_eq!(copy.contents().expect(&case), expected, "{case}");
                intact += 1;
            }
            let after = offline::verify(&copy.directory).expect(&case);
            assert_eq!((after.damage, after.redundant), (None, vec![]), "{case}");
        }
    }
    assert!(intact > 50 && repaired > 20, "{intact} cases lost nothing, and {repaired} needed a repair");
}

#[test]
fn redundant_damage_is_reported_and_heals() {
    let (fixture, expected) = Fixture::populated();
    let checkpoints =
        CHECKPOINTS.list(fixture.path()).unwrap().into_iter().map(|number| CHECKPOINTS.path(Path::new(""), number));
    for name in checkpoints.chain([manifest::FILE.into()]) {
        let copy = fixture.copy();
        let path = copy.path().join(name);
        edit(&path, |bytes| bytes[20] ^= 1);
        let (report, replaced) = offline::repair(&copy.directory, NOW).unwrap();
        assert!(replaced.is_none() && report.damage.is_none());
        std::assert_matches!(&report.redundant[..], [damage] if damage.path == path);
        assert_eq!(offline::verify(&copy.directory).unwrap().redundant, []);
        assert_eq!(copy.contents().unwrap(), expected);
    }
}

#[test]
fn writes_after_a_repair_survive_and_discarded_ones_stay_gone() {
    let (fixture, mut expected) = Fixture::populated();
    let revision = offline::verify(&fixture.directory).unwrap().revision;
    edit(&fixture.segment(*SEGMENTS.list(fixture.path()).unwrap().last().unwrap()), |bytes| bytes[50] ^= 1);
    let damaged = fixture.files();
    let (report, replaced) = offline::repair(&fixture.directory, NOW).unwrap();
    let replaced = replaced.unwrap();
    assert!(report.keys < expected.len() && replaced.revision > revision);
    expected = expected.into_iter().take(report.keys).collect();
    for round in 0..3 {
        let mut disk = fixture.open().unwrap();
        assert_eq!(contents(&disk.view.machine()), expected);
        fill(&mut disk, &format!("later-{round}"), 50, &mut expected);
    }
    assert_eq!(fixture.contents().unwrap(), expected);

    // The archive has the damaged files, and putting its log and checkpoints back changes nothing.
    for entry in fs::read_dir(replaced.archive.unwrap()).unwrap().map(Result::unwrap) {
        assert_eq!(fs::read(entry.path()).unwrap(), damaged[&Path::new("store").join(entry.file_name())]);
        if entry.path().extension().is_some() {
            fs::copy(entry.path(), fixture.path().join(entry.file_name())).unwrap();
        }
    }
    assert_eq!(fixture.contents().unwrap(), expected);
}

#[test]
fn a_store_without_its_log_does_not_start_on_old_state() {
    let (fixture, expected) = Fixture::populated();
    SEGMENTS
        .list(fixture.path())
        .unwrap()
        .into_iter()
        .for_each(|number| fs::remove_file(fixture.segment(number)).unwrap());
    std::assert_matches!(fixture.refusal(), OpenError::Corrupt(damage) if damage.what == "is missing");
    let (report, _) = offline::repair(&fixture.directory, NOW).unwrap();
    assert!((1..expected.len()).contains(&report.keys));
    assert_eq!(fixture.contents().unwrap().len(), report.keys);
}

#[test]
fn a_store_without_checkpoints_needs_a_snapshot() {
    let (fixture, expected) = Fixture::populated();
    let backup = offline::backup(&fixture.directory, NOW).unwrap().0;
    for number in CHECKPOINTS.list(fixture.path()).unwrap() {
        edit(&CHECKPOINTS.path(fixture.path(), number), |bytes| bytes[30] ^= 1);
    }
    std::assert_matches!(fixture.refusal(), OpenError::Unrecoverable(_));
    std::assert_matches!(offline::repair(&fixture.directory, NOW), Err(OpenError::Unrecoverable(_)));
    // The second restore has an earlier clock.
    let first = offline::restore(&fixture.directory, &backup, NOW).unwrap();
    let second = offline::restore(&fixture.directory, &backup, Timestamp::UNIX_EPOCH).unwrap();
    assert!(backup.revision() < first.revision && first.revision < second.revision);
    assert_eq!(fixture.contents().unwrap(), expected);
    std::fs::write(fixture.path().join("VERSION"), "3\n").unwrap();
    std::assert_matches!(offline::restore(&fixture.directory, &backup, NOW), Err(OpenError::Version { .. }));
}

#[test]
fn data_without_manifest_and_version_is_not_taken_for_an_empty_directory() {
    for (fixture, count) in [(Fixture::populated().0, 48), (three_frames().0, 3)] {
        ["VERSION", manifest::FILE].iter().for_each(|name| fs::remove_file(fixture.path().join(name)).unwrap());
        std::assert_matches!(fixture.refusal(), OpenError::Corrupt(_));
        offline::repair(&fixture.directory, NOW).unwrap();
        assert_eq!(fixture.contents().unwrap().len(), count);
    }
}

#[test]
fn an_outdated_manifest_is_detected() {
    let (fixture, mut expected) = Fixture::populated();
    let path = fixture.path().join(manifest::FILE);
    let outdated = fs::read(&path).unwrap();
    fill(&mut fixture.open().unwrap(), "later", 12, &mut expected);
    fs::write(&path, outdated).unwrap();
    std::assert_matches!(fixture.refusal(), OpenError::Corrupt(damage) if damage.path == path);
    offline::repair(&fixture.directory, NOW).unwrap();
    assert_eq!(fixture.contents().unwrap(), expected);
}

#[test]
fn a_checkpoint_of_another_history_is_not_used() {
    // An interrupted restore can leave one under the name of a missing checkpoint.
    let (fixture, expected) = Fixture::populated();
    let mut foreign = StateMachine { applied: LogId { term: 1, index: 47 }, ..StateMachine::default() };
    foreign.put(&"foreign".into(), "value".into(), None, 0);
    let path = CHECKPOINTS.path(fixture.path(), CHECKPOINTS.list(fixture.path()).unwrap()[0]);
    let keyring = crate::keyring::Keyring::load(&fixture.directory.key_file).unwrap();
    crate::disk::checkpoint::write(&path, &foreign, &keyring).unwrap();
    assert_eq!(fixture.contents().unwrap(), expected);
}

#[test]
fn damage_at_the_end_of_a_segment_loses_data_only_if_it_hits_a_frame() {
    let (fixture, mut expected) = (Fixture::new(), Contents::new());
    let mut disk = fixture.open().unwrap();
    fill(&mut disk, "key", 3, &mut expected);
    let end = usize::try_from(disk.segment.end.offset).unwrap();
    disk.start_segment(0).unwrap();
    let with_empty_segment = fixture.copy();
    fill(&mut disk, "later", 3, &mut expected);
    drop(disk);
    for hit in [fixture.copy(), with_empty_segment] {
        edit(&hit.segment(1), |bytes| bytes[end - 20] ^= 1);
        std::assert_matches!(hit.refusal(), OpenError::Corrupt(damage) if damage.path == hit.segment(1));
    }
    edit(&fixture.segment(1), |bytes| bytes[end + 20] ^= 1);
    assert_eq!(offline::verify(&fixture.directory).unwrap().redundant.len(), 1);
    assert_eq!(fixture.contents().unwrap(), expected);
    assert_eq!(offline::verify(&fixture.directory).unwrap().redundant, []);
}
