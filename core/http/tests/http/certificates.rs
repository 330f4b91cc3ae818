//! Private CAs and self-signed certificates.

use corten_http::{Authorities, NoCertificates, Proxies, Trust};
use rcgen::{
    Certificate, CertifiedIssuer, ExtendedKeyUsagePurpose, GeneralSubtree, KeyPair, NameConstraints,
    PKCS_ECDSA_P256_SHA256,
};

use crate::servers::{HOST, Server, acceptor, bundle, get, new_ca, params};

const UNKNOWN: &str = "certificate signed by unknown authority";

/// Checks the outcome with `trusted` as the only CA and as an extra one, and that `Insecure` accepts the chain.
async fn check(chain: &[&Certificate], key: &KeyPair, trusted: &Certificate, expected: &str) {
    let url = Server::ok(Some(acceptor(chain, key))).await.url("https");
    for trust in [Trust::Only(bundle(trusted)), Trust::SystemAnd(bundle(trusted))] {
        let outcome = get(&url, trust, Proxies::none()).await;
        assert!(outcome.ends_with(expected), "expected {expected:?}: {outcome}");
    }
    assert_eq!(get(&url, Trust::Insecure, Proxies::none()).await, "ok");
}

#[tokio::test]
async fn a_self_signed_certificate_is_its_own_ca() {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    for is_ca in [false, true] {
        let certificate = params(HOST, is_ca).self_signed(&key).unwrap();
        check(&[&certificate], &key, &certificate, "ok").await;
        let namesake = new_ca(params(HOST, true));
        check(&[&certificate], &key, namesake.as_ref(), UNKNOWN).await;
    }
}

#[tokio::test]
async fn a_private_ca_is_trusted_for_what_it_issues() {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let ca = new_ca(params("ca", true));
    let namesake = new_ca(params("ca", true));
    for is_ca in [false, true] {
        let leaf = params(HOST, is_ca).signed_by(&key, &ca).unwrap();
        check(&[&leaf], &key, ca.as_ref(), "ok").await;
        check(&[&leaf], &key, &leaf, "ok").await;
        check(&[&leaf, ca.as_ref()], &key, namesake.as_ref(), UNKNOWN).await;
    }
}

#[tokio::test]
async fn an_intermediate_ca_must_be_sent_or_trusted() {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let root = new_ca(params("root", true));
    let intermediate = CertifiedIssuer::signed_by(
        params("issuing", true),
        KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap(),
        &root,
    )
    .unwrap();
    let leaf = params(HOST, false).signed_by(&key, &intermediate).unwrap();
    check(&[&leaf, intermediate.as_ref()], &key, root.as_ref(), "ok").await;
    check(&[&leaf], &key, intermediate.as_ref(), "ok").await;
    check(&[&leaf], &key, root.as_ref(), UNKNOWN).await;
}

#[tokio::test]
async fn name_constraints_hold_for_certificates_with_ca_true() {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let mut constrained = params("ca", true);
    let permitted_subtrees = vec![GeneralSubtree::DnsName("other.test".to_owned())];
    constrained.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    let ca = new_ca(constrained);
    for (is_ca, expected) in [(false, "NameConstraintViolation))"), (true, UNKNOWN)] {
        check(&[&params(HOST, is_ca).signed_by(&key, &ca).unwrap()], &key, ca.as_ref(), expected).await;
    }
}

#[tokio::test]
async fn a_trusted_certificate_still_needs_its_name_dates_and_usage() {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let [mut expired, mut early, mut endless, mut for_clients, mut unnamed] = [(); 5].map(|()| params(HOST, true));
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    early.not_before = rcgen::date_time_ymd(4000, 1, 1);
    endless.not_after = rcgen::date_time_ymd(9999, 12, 31);
    for_clients.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    unnamed.subject_alt_names.clear();
    for (params, expected) in [
        (params("other.test", true), "certificate is valid for other.test, not server.test"),
        (params("192.0.2.1", true), "certificate is valid for 192.0.2.1, not server.test"),
        (expired, "is after 2001-01-01T00:00:00Z"),
        (early, "is before 4000-01-01T00:00:00Z"),
        (endless, "ok"),
        (for_clients, "certificate specifies an incompatible key usage"),
        (unnamed, "certificate relies on legacy Common Name field, use SANs instead"),
    ] {
        let certificate = params.self_signed(&key).unwrap();
        check(&[&certificate], &key, &certificate, expected).await;
    }
}

#[tokio::test]
async fn a_trusted_certificate_needs_its_key() {
    let certificate = params(HOST, true).self_signed(&KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap()).unwrap();
    check(&[&certificate], &KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap(), &certificate, "BadSignature")
        .await;
}

#[test]
fn bundles_may_contain_other_text() {
    let ca = new_ca(params("ca", true)).pem();
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem();
    let damaged = |body: &str| format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n");
    for pem in [ca.replace('\n', "\r\n"), format!("# Root\n{key}{ca}"), damaged("!") + &ca, damaged("AAAA") + &ca] {
        assert!(Authorities::from_pem(pem.as_bytes()).is_ok(), "{pem}");
    }
    for pem in [String::new(), "not PEM".to_owned(), key, damaged("AAAA")] {
        assert_eq!(Authorities::from_pem(pem.as_bytes()).err(), Some(NoCertificates), "{pem}");
    }
}
