//! The responses of the dashboard.

use std::io::Write;

use bytes::Bytes;
use corten_base::Random;
use corten_dashboard::Application;
use http::{Method, Response};

fn built() -> Application {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(b"run()").expect("compresses");
    let compressed: &[u8] = encoder.finish().expect("compresses").leak();
    Application::Built { index: "__CSP_NONCE__ __CSP_NONCE__", assets: vec![("app-1.js", compressed)].leak() }
}

fn get(path: &str, accepts_gzip: bool) -> Response<Bytes> {
    built().respond(&Method::GET, path, accepts_gzip, &Random::system())
}

#[test]
fn every_page_has_a_fresh_nonce_that_its_policy_allows() {
    let nonces = ["/ui/", "/ui/pods/default/web"].map(|path| {
        let response = get(path, true);
        let (nonce, second) = str::from_utf8(response.body()).unwrap().split_once(' ').unwrap();
        assert_eq!((nonce.len(), nonce), (32, second));
        let policy = response.headers()["content-security-policy"].to_str().unwrap();
        assert!(policy.contains(&format!("script-src 'self'; style-src 'self' 'nonce-{nonce}';")), "{policy}");
        assert_eq!(response.headers()["cache-control"], "no-store");
        nonce.to_owned()
    });
    assert_ne!(nonces[0], nonces[1]);
}

#[test]
fn assets_are_immutable_and_compressed_on_request() {
    let (compressed, plain) = (get("/ui/assets/app-1.js", true), get("/ui/assets/app-1.js", false));
    assert_eq!(compressed.headers()["content-encoding"], "gzip");
    assert_eq!(compressed.headers()["content-type"], "text/javascript; charset=utf-8");
    assert_eq!(compressed.headers()["cache-control"], "public, max-age=31536000, immutable");
    assert_eq!((plain.headers().get("content-encoding"), &plain.body()[..]), (None, &b"run()"[..]));
}

#[test]
fn other_requests_are_redirected_or_refused() {
    assert_eq!(get("/ui", true).headers()["location"], "/ui/");
    for path in ["/ui/assets/", "/ui/assets/old.js", "/ui/assets/../assets/app-1.js"] {
        let response = get(path, true);
        assert_eq!(response.status(), 404);
        assert_eq!(response.headers()["cache-control"], "no-store");
    }
    assert_eq!(built().respond(&Method::POST, "/ui/", true, &Random::system()).status(), 405);
}

#[test]
fn a_build_without_the_application_says_why() {
    let response = Application::Missing("install Node.js").respond(&Method::GET, "/ui/", true, &Random::system());
    assert_eq!((response.status().as_u16(), &response.body()[..]), (501, &b"install Node.js\n"[..]));
}
