use std::os::unix::fs::PermissionsExt;

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::prelude::FromDer;

use super::*;
use crate::{NodeUsage, SHARED_FILES, SigningRequest, valid_from};

fn options(node: &str) -> PkiOptions {
    PkiOptions {
        node_name: node.to_owned(),
        addresses: vec![IpAddr::from([192, 0, 2, 7])],
        service_address: IpAddr::from([10, 43, 0, 1]),
        names: Vec::new(),
    }
}

fn now() -> Timestamp {
    "2026-01-01T00:00:00Z".parse().expect("a timestamp")
}

fn days(days: i64) -> Timestamp {
    now() + std::time::Duration::from_secs(u64::try_from(days * 86_400).expect("positive"))
}

#[test]
fn second_start_loads_existing_keys() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path().join("pki");
    let first = Pki::open(&dir, &options("n1"), now()).expect("created");
    let second = Pki::open(&dir, &options("n1"), days(10)).expect("loaded");
    assert_eq!(first.ca_pem(), second.ca_pem());
    assert_eq!(first.admin().certificate, second.admin().certificate);
    assert_eq!(first.service_account_key(), second.service_account_key());
    assert_eq!(dir.metadata().expect("a directory").permissions().mode() & 0o777, 0o700);
    for entry in std::fs::read_dir(&dir).expect("a directory") {
        let entry = entry.expect("an entry");
        assert_eq!(entry.metadata().expect("a file").permissions().mode() & 0o777, 0o600, "{entry:?}");
    }
}

#[test]
fn expiring_or_mismatched_certificates_are_renewed() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = Pki::open(dir.path(), &options("n1"), now()).expect("created");
    let renamed = Pki::open(dir.path(), &options("n2"), now()).expect("loaded");
    assert_ne!(first.apiserver.credentials().certificate, renamed.apiserver.credentials().certificate);
    assert_ne!(first.kubelet.credentials().certificate, renamed.kubelet.credentials().certificate);
    assert_eq!(first.admin().certificate, renamed.admin().certificate);
    let later = Pki::open(dir.path(), &options("n2"), days(300)).expect("loaded");
    assert_ne!(renamed.admin().certificate, later.admin().certificate);
    assert_eq!(first.ca_pem(), later.ca_pem());
    assert!(!later.renew(days(301)).expect("nothing to do"));
    assert!(later.renew(days(600)).expect("renewed"));
}

#[test]
fn error_names_the_damaged_file() {
    for file in ["ca.crt", "ca.key", "apiserver.crt", "apiserver.key", "admin.crt", "kubelet.key", "sa.key"] {
        let dir = tempfile::tempdir().expect("a directory");
        Pki::open(dir.path(), &options("n1"), now()).expect("created");
        let path = dir.path().join(file);
        let text = std::fs::read_to_string(&path).expect("text");
        std::fs::write(&path, &text[..text.len() / 2]).expect("written");
        let error = Pki::open(dir.path(), &options("n1"), now()).err().expect("an error").to_string();
        assert!(error.contains(file) && error.contains("is damaged"), "{error}");
        assert_eq!(error.contains("delete this file"), !SHARED_FILES.contains(&file), "{error}");
    }
    let dir = tempfile::tempdir().expect("a directory");
    Pki::open(dir.path(), &options("n1"), now()).expect("created");
    std::fs::remove_file(dir.path().join("ca.key")).expect("removed");
    let error = Pki::open(dir.path(), &options("n1"), now()).err().expect("an error").to_string();
    assert!(error.contains("ca.key"), "{error}");
}

#[test]
fn missing_certificate_is_reissued() {
    let dir = tempfile::tempdir().expect("a directory");
    Pki::open(dir.path(), &options("n1"), now()).expect("created");
    std::fs::remove_file(dir.path().join("kubelet.crt")).expect("removed");
    Pki::open(dir.path(), &options("n1"), now()).expect("made again");
    assert!(dir.path().join("kubelet.crt").exists());
}

#[test]
fn the_kubeconfig_names_server_and_user() {
    let pki = Pki::ephemeral(&options("n1"), now()).expect("created");
    let text = pki.admin_kubeconfig("https://192.0.2.7:6443", &[]);
    assert!(text.contains("server: https://192.0.2.7:6443\n") && text.contains("user: kubernetes-admin\n"), "{text}");
}

#[test]
fn all_configurations_can_be_built() {
    let pki = Pki::ephemeral(&options("n1"), now()).expect("created");
    pki.apiserver_tls().expect("server");
    pki.node().kubelet_tls().expect("kubelet");
    pki.kubelet_client_tls().expect("client");
    pki.client_verifier().expect("verifier");
    pki.issue_server("x", &["x.example".to_owned()], &[], now()).expect("server certificate");
    pki.issue_client("jane", Some("dev"), now()).expect("client certificate");
}

#[test]
fn a_worker_saves_loads_and_replaces_its_certificates() {
    let (pki, dir) =
        (Pki::ephemeral(&options("n1"), now()).expect("created"), tempfile::tempdir().expect("a directory"));
    let issue = |usage: NodeUsage, hours: u64| {
        let SigningRequest { pem, key } = usage.request("n2").expect("a request");
        let (usages, lifetime) = (["digital signature".to_owned()], std::time::Duration::from_secs(hours * 3600));
        let params = SigningParams { request: pem.as_bytes(), usages: &usages, lifetime, serial: [1; 16], now: now() };
        Credentials { certificate: pki.sign(&params).expect("signed"), key }
    };
    let hours = |node: &NodePki, usage| node.validity(usage).map(|(from, to)| to.duration_since(from).as_hours());
    let old = NodeUsage::Server([192, 0, 2, 1].into(), None);
    let new = NodeUsage::Server([192, 0, 2, 2].into(), "2001:db8::2".parse().ok());
    let ca = ClusterCa::parse(pki.ca_pem().to_owned()).expect("a certificate");
    NodePki::new(ca, issue(NodeUsage::Client, 1), issue(old, 2)).expect("valid").save(dir.path()).expect("saved");

    let node = NodePki::load(dir.path()).expect("loaded");
    assert_eq!([NodeUsage::Client, old, new].map(|usage| hours(&node, usage)), [Some(1), Some(2), None]);
    assert_eq!(hours(&node, NodeUsage::Server([192, 0, 2, 1].into(), "2001:db8::1".parse().ok())), None);
    node.replace(dir.path(), new, issue(new, 3)).expect("replaced");
    let invalid = Credentials { certificate: String::new(), ..issue(new, 4) };
    assert!(node.replace(dir.path(), new, invalid).is_err());
    for node in [node, NodePki::load(dir.path()).expect("loaded")] {
        assert_eq!([NodeUsage::Client, old, new].map(|usage| hours(&node, usage)), [Some(1), None, Some(3)]);
        assert_eq!(node.ca().fingerprint(), pki.node().ca().fingerprint());
    }
    std::fs::write(dir.path().join("node-client.pem"), "damaged").expect("written");
    let error = NodePki::load(dir.path()).err().expect("an error").to_string();
    assert!(error.contains("node-client.pem"), "{error}");
}

/// A CSR with two organizations and two SANs.
const REQUEST: &str = include_str!("jane.csr");

#[test]
fn signed_certificate_keeps_csr_subject_sans_and_key() {
    let pki = Pki::ephemeral(&options("n1"), now()).expect("created");
    let (request, usages) = (REQUEST, ["digital signature", "client auth"].map(str::to_owned));
    let sign = |lifetime: std::time::Duration| {
        pki.sign(&SigningParams {
            request: request.as_bytes(),
            usages: &usages,
            lifetime,
            serial: [0xff; 16],
            now: now(),
        })
    };
    let day = std::time::Duration::from_secs(86_400);
    let text = sign(day).expect("signed");
    let der = CertificateDer::from_pem_slice(text.as_bytes()).expect("PEM");
    let (rest, parsed) = x509_parser::parse_x509_certificate(&der).expect("a certificate");
    assert!(rest.is_empty());
    assert_eq!(parsed.subject().to_string(), "CN=jane, O=dev, O=ops");
    assert!(!parsed.is_ca());
    let (from, until) = (parsed.validity().not_before.timestamp(), parsed.validity().not_after.timestamp());
    assert_eq!((now().as_second() - from, until - from), (300, 86_400));
    let names = parsed.subject_alternative_name().expect("readable").expect("there");
    assert_eq!(names.value.general_names.len(), 2);
    let (_, csr_pem) = x509_parser::pem::parse_x509_pem(request.as_bytes()).expect("PEM");
    let (_, csr) =
        x509_parser::certification_request::X509CertificationRequest::from_der(&csr_pem.contents).expect("a request");
    assert_eq!(parsed.public_key().raw, csr.certification_request_info.subject_pki.raw);
    // The certificate verifies against the CA.
    let time = rustls_pki_types::UnixTime::since_unix_epoch(std::time::Duration::from_secs(
        u64::try_from(now().as_second()).expect("after 1970"),
    ));
    pki.client_verifier().expect("a verifier").verify_client_cert(&der, &[], time).expect("trusted");
    // The lifetime is capped at the CA's expiry.
    let text = sign(day * 36_500).expect("signed");
    let der = CertificateDer::from_pem_slice(text.as_bytes()).expect("PEM");
    let (_, parsed) = x509_parser::parse_x509_certificate(&der).expect("a certificate");
    let (_, authority) = x509_parser::parse_x509_certificate(pki.authority.certificate()).expect("a certificate");
    assert_eq!(parsed.validity().not_after, authority.validity().not_after);
}

#[test]
fn tampered_or_invalid_csr_is_rejected() {
    let pki = Pki::ephemeral(&options("n1"), now()).expect("created");
    let text = REQUEST;
    let (_, block) = x509_parser::pem::parse_x509_pem(text.as_bytes()).expect("PEM");
    let mut der = block.contents;
    let offset = der.windows(4).position(|bytes| bytes == b"jane").expect("the name");
    der[offset..offset + 4].copy_from_slice(b"root");
    use base64::Engine;
    let changed = format!(
        "-----BEGIN CERTIFICATE REQUEST-----\n{}\n-----END CERTIFICATE REQUEST-----\n",
        base64::engine::general_purpose::STANDARD.encode(der)
    );
    let sign = |request: &str, usage: &str| {
        let usages = [usage.to_owned()];
        let lifetime = std::time::Duration::from_secs(3600);
        pki.sign(&SigningParams { request: request.as_bytes(), usages: &usages, lifetime, serial: [1; 16], now: now() })
    };
    let error = sign(&changed, "client auth").expect_err("signature mismatch");
    assert!(error.starts_with("unable to verify certificate request signature"), "{error}");
    assert_eq!(sign(text, "world peace").expect_err("unknown"), "unrecognized usage \"world peace\"");
    assert!(sign("nothing", "client auth").is_err());
}

#[test]
fn certificates_issued_under_a_fast_clock_are_replaced() {
    let options = PkiOptions { names: vec!["a.test".into(), "fd00::1".into()], ..options("n1") };
    let pki = Pki::ephemeral(&options, now()).expect("created");
    assert_eq!([days(1), days(900), days(2), days(3)].map(|time| pki.renew(time).unwrap()), [false, true, true, false]);
}

fn is_accepted(pki: &Pki, credentials: &Credentials, time: Timestamp) -> bool {
    let der = CertificateDer::from_pem_slice(credentials.certificate.as_bytes()).expect("PEM");
    let time = rustls_pki_types::UnixTime::since_unix_epoch(time.as_duration().unsigned_abs());
    pki.client_verifier().expect("a verifier").verify_client_cert(&der, &[], time).is_ok()
}

#[test]
fn a_cluster_created_under_a_fast_clock_works_after_the_correction() {
    for (ahead, keeps_credentials) in [(30, true), (5000, false)] {
        let pki = Pki::ephemeral(&options("n1"), days(ahead)).expect("created");
        assert!([pki.ca_pem(), pki.front_proxy_ca_pem()].iter().all(|pem| valid_from(pem).expect("a time") < now()));
        assert_eq!(is_accepted(&pki, &pki.admin(), now()), keeps_credentials);
        assert!(!pki.renew(Timestamp::UNIX_EPOCH).expect("the clock is unset"));
        assert_eq!(pki.renew(now()).expect("renewed"), !keeps_credentials);
        assert!(is_accepted(&pki, &pki.admin(), now()));
    }
}

#[test]
fn a_ca_that_is_not_valid_yet_is_backdated_once_and_keeps_its_identity() {
    let dir = tempfile::tempdir().expect("a directory");
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let mut params = rcgen::CertificateParams::default();
    params.not_before = rcgen::date_time_ymd(2026, 1, 30);
    std::fs::write(dir.path().join("ca.crt"), params.self_signed(&key).expect("signed").pem()).expect("written");
    std::fs::write(dir.path().join("ca.key"), key.serialize_pem()).expect("written");
    let [ahead, unset, corrected, later] = [days(30), Timestamp::UNIX_EPOCH, now(), days(1)]
        .map(|time| Pki::open(dir.path(), &options("n1"), time).expect("loaded"));
    for pem in [Pki::ca_pem, Pki::front_proxy_ca_pem] {
        assert_eq!(valid_from(pem(&unset)), Some(days(29)));
        assert!(pem(&corrected).starts_with(pem(&ahead)) && valid_from(pem(&corrected)) < Some(now()));
        assert_eq!(pem(&later), pem(&corrected));
    }
    assert_eq!(&ClusterCa::parse(corrected.ca_pem().to_owned()).expect("a certificate"), ahead.node().ca());
}

#[test]
fn only_the_certificates_of_own_nodes_are_accepted_before_their_start() {
    let [pki, other] = [(); 2].map(|()| Pki::ephemeral(&options("n1"), now()).expect("created"));
    for (issuer, group, time, expected) in [
        (&pki, NODES, now(), true),
        (&pki, NODES, days(2000), false),
        (&pki, "dev", now(), false),
        (&other, NODES, now(), false),
    ] {
        let credentials = issuer.issue_client("system:node:n2", Some(group), days(1000)).expect("issued");
        assert_eq!(is_accepted(&pki, &credentials, time), expected, "{group} {time}");
    }
}
