//! The machine's CA bundle.

use std::process::Command;
use std::time::Duration;

use corten_http::{Proxies, Trust, system_ca_certificates};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};

use crate::servers::{HOST, Server, acceptor, bundle, get, new_ca, params};

/// Set in the child process, whose `SSL_CERT_FILE` is this file.
const TEST_BUNDLE: &str = "CORTEN_TEST_CA_BUNDLE";

#[tokio::test]
async fn the_bundle_is_cached_and_a_new_ca_needs_no_restart() {
    let Some(path) = std::env::var_os(TEST_BUNDLE) else {
        return run_in_child("system::the_bundle_is_cached_and_a_new_ca_needs_no_restart");
    };
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate = params(HOST, true).self_signed(&key).unwrap();
    let url = Server::ok(Some(acceptor(&[&certificate], &key))).await.url("https");
    let get = |trust| get(&url, trust, Proxies::none());
    assert_eq!(system_ca_certificates(), 0);
    assert!(get(Trust::System).await.ends_with("install the ca-certificates package"));

    std::fs::write(&path, certificate.pem()).unwrap();
    assert_eq!(system_ca_certificates(), 1);
    // The minimum interval between reloads.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(get(Trust::System).await, "ok");

    std::fs::remove_file(&path).unwrap();
    let other = bundle(new_ca(params("other", true)).as_ref());
    assert_eq!(get(Trust::SystemAnd(other.clone())).await, "ok");
    assert!(get(Trust::Only(other)).await.ends_with("unknown authority"));
}

fn run_in_child(test: &str) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("ca.crt");
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test]).env(TEST_BUNDLE, &path).env("SSL_CERT_FILE", &path).env_remove("SSL_CERT_DIR");
    let stdout = String::from_utf8(command.output().unwrap().stdout).unwrap();
    assert!(stdout.contains("test result: ok. 1 passed"), "{stdout}");
}
