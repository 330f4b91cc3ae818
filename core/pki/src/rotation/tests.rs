use std::fs;
use std::time::Duration;

use corten_base::Clock;
use rustls::{ClientConnection, Connection, ServerConnection};

use super::*;
use crate::{Pki, PkiOptions};

const PHASES: [KeyPhase; 3] = [KeyPhase::Trust, KeyPhase::Issue, KeyPhase::Retire];

fn open(dir: &Path) -> Pki {
    let service_address = [10, 43, 0, 1].into();
    let options = PkiOptions { node_name: "n1".to_owned(), addresses: vec![], service_address, names: vec![] };
    Pki::open(dir, &options, Clock::system().now()).unwrap()
}

/// Returns the PKI before a rotation, and in each phase.
fn rotate(dir: &Path) -> [Pki; 4] {
    let before = open(dir);
    let rotation = Rotation::begin(&before, Clock::system().now() + Duration::from_secs(1)).unwrap();
    let [trust, issue, retire] = PHASES.map(|phase| {
        rotation.clone().advanced_to(phase).save(dir).unwrap();
        open(dir)
    });
    [before, trust, issue, retire]
}

/// Whether a handshake on the peer port succeeds.
fn connects(client: &Pki, server: &Pki) -> bool {
    let client = ClientConnection::new(client.kubelet_client_tls().unwrap(), "kubernetes".try_into().unwrap());
    let mut sender = Connection::from(client.unwrap());
    let mut receiver = Connection::from(ServerConnection::new(server.servers_tls().unwrap()).unwrap());
    while sender.wants_write() {
        let mut bytes = Vec::new();
        sender.write_tls(&mut bytes).unwrap();
        let mut unread = &bytes[..];
        while !unread.is_empty() {
            receiver.read_tls(&mut unread).unwrap();
            if receiver.process_new_packets().is_err() {
                return false;
            }
        }
        std::mem::swap(&mut sender, &mut receiver);
    }
    !sender.is_handshaking() && !receiver.is_handshaking()
}

#[test]
fn servers_of_any_two_phases_connect_until_the_old_ca_is_retired() {
    let dir = tempfile::tempdir().unwrap();
    let states = rotate(dir.path());
    for (i, client) in states.iter().enumerate() {
        for (j, server) in states.iter().enumerate() {
            assert_eq!(connects(client, server), i.max(j) < 3 || i.min(j) >= 2, "{i} to {j}");
        }
    }
}

#[test]
fn the_cluster_keeps_its_name_and_no_old_key() {
    let dir = tempfile::tempdir().unwrap();
    let [first, ..] = rotate(dir.path());
    let [second, .., third] = rotate(dir.path());
    assert_eq!(third.cluster_fingerprint(), first.cluster_fingerprint());
    assert_eq!(cluster_fingerprint(dir.path()), Some(first.cluster_fingerprint()));
    assert_ne!(third.front_proxy_ca_pem(), second.front_proxy_ca_pem());
    for entry in fs::read_dir(dir.path()).unwrap() {
        let text = fs::read_to_string(entry.unwrap().path()).unwrap();
        for key in [second.service_account_key(), &second.authority.key().serialize_pem()] {
            assert!(!text.contains(key.lines().nth(2).unwrap()));
        }
    }
}

#[test]
fn a_crash_between_two_files_is_repaired() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path());
    let paths = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
    let old_files: Vec<_> = paths.map(|path| (fs::read(&path).unwrap(), path)).collect();
    let [.., after] = rotate(dir.path());
    for (content, path) in old_files {
        fs::write(&path, content).unwrap();
        let reopened = open(dir.path());
        assert!(connects(&reopened, &after) && connects(&after, &reopened), "{}", path.display());
        assert_eq!(reopened.service_account_key(), after.service_account_key());
    }
}

#[test]
fn only_the_old_key_unseals() {
    let dir = tempfile::tempdir().unwrap();
    let [before, trust, _, after] = rotate(dir.path());
    let sealed = trust.rotation().unwrap().seal().unwrap();
    assert!(Rotation::unseal(&sealed, &before).as_ref() == trust.rotation());
    assert!(Rotation::unseal(&sealed, &after).is_none() && Rotation::unseal("", &before).is_none());
}

#[test]
fn adjacent_phases_agree_on_a_bundle_and_keep_foreign_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let foreign = open(&dir.path().join("foreign"));
    let [before, trust, issue, retire] = rotate(dir.path());
    for own in [Pki::ca_pem, Pki::front_proxy_ca_pem] {
        let update = |pki: &Pki, published: &str| pki.rotation().unwrap().update_bundle(published, own(pki));
        let both = update(&trust, &bundle::join([own(&before), own(&foreign)]));
        assert_eq!(both, bundle::join([own(&before), own(&foreign), own(&retire)]));
        assert_eq!(update(&issue, &both), both);
        let last = update(&retire, &both);
        assert_eq!(last, bundle::join([own(&foreign), own(&retire)]));
        assert_eq!(update(&issue, &last), last);
    }
}

#[test]
fn a_later_format_is_refused() {
    let decoded = Rotation::decode(Path::new(ROTATION_FILE), br#"{"version": 2}"#);
    assert!(matches!(decoded, Err(PkiError::Version { found: 2, .. })));
}
