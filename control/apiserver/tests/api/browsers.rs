//! The protection of the server's origin from content that users control, and from other origins.

use std::sync::Arc;

use corten_apiserver::{Body, Caller, Extension, Incoming};
use futures::future::{BoxFuture, FutureExt};
use http_body_util::{BodyExt, Full};
use serde_json::json;

use crate::proxies::seeded_api;

const PROXY: &str = "/api/v1/namespaces/default/pods/p/proxy";
const BROWSER: (&str, &str) = ("user-agent", "Mozilla/5.0");
const RELAY: (&str, &str) = ("x-forwarded-for", "127.0.0.1");

struct Page {
    is_trusted: bool,
}

impl Extension for Page {
    fn handle(&self, _: Option<Caller>, _: http::Request<Incoming>) -> BoxFuture<'_, http::Response<Body>> {
        std::future::ready(http::Response::new(Full::default().boxed_unsync())).boxed()
    }

    fn is_trusted(&self) -> bool {
        self.is_trusted
    }
}

#[tokio::test]
async fn only_trusted_and_relayed_pages_run_with_their_origin() {
    let api = seeded_api().await;
    api.server.add_extension("/ui", Arc::new(Page { is_trusted: true }));
    api.server.add_extension("/v2", Arc::new(Page { is_trusted: false }));
    let (tls, admin, page) = (api.listen().await, api.pki.admin(), format!("{PROXY}/page"));
    for (certificate, path, headers, is_sandboxed) in [
        (Some(&admin), &*page, &[BROWSER][..], true),
        (Some(&admin), &page, &[("sec-fetch-site", "none")], true),
        (Some(&admin), "/api/v1/nodes/n/proxy/page", &[BROWSER], true),
        (Some(&admin), "/api/v1/pods", &[BROWSER], true),
        (None, &page, &[BROWSER, RELAY], true),
        (Some(&admin), "/v2/app/blobs/x", &[BROWSER, RELAY], true),
        (Some(&admin), &page, &[BROWSER, RELAY], false),
        (Some(&admin), &page, &[("user-agent", "kubectl/v1.36")], false),
        (None, "/ui/", &[BROWSER], false),
    ] {
        let response = tls.request(certificate, ("GET", path), headers, "").await;
        let found = ["content-security-policy", "x-content-type-options"]
            .map(|name| response.headers().get(name).map(|value| value.to_str().unwrap()));
        let expected = if is_sandboxed { [Some("sandbox"), Some("nosniff")] } else { [None, None] };
        assert_eq!(found, expected, "{path} {headers:?}");
    }
    let fetched = tls.request(Some(&admin), ("GET", &page), &[BROWSER, RELAY, ("sec-fetch-dest", "empty")], "").await;
    assert_eq!(fetched.headers()["cache-control"], "no-store");
}

#[tokio::test]
async fn proxied_content_is_never_a_script_of_the_origin() {
    let api = seeded_api().await;
    let (tls, admin, script) = (api.listen().await, api.pki.admin(), format!("{PROXY}/app.js"));
    let get = async |headers: &[(&str, &str)]| tls.request(Some(&admin), ("GET", &script), headers, "").await;
    for header in [("sec-fetch-dest", "script"), ("sec-fetch-dest", "worker"), ("service-worker", "script")] {
        assert_eq!(get(&[BROWSER, header]).await.status(), 403, "{header:?}");
        assert_eq!(get(&[BROWSER, RELAY, header]).await.headers()["content-type"], "text/JavaScript");
    }
    let response = get(&[BROWSER]).await;
    assert_eq!(response.headers()["content-type"], "text/plain; charset=utf-8");
    assert!(!["service-worker-allowed", "clear-site-data"].iter().any(|name| response.headers().contains_key(*name)));
}

#[tokio::test]
async fn other_origins_cannot_use_a_client_certificate() {
    let api = seeded_api().await;
    let (tls, admin, path) = (api.listen().await, api.pki.admin(), format!("{PROXY}/x"));
    let (upgrade, connection) = (("upgrade", "websocket"), ("connection", "upgrade"));
    let (own, other) = (("origin", "https://server:6443"), ("origin", "https://server:30080"));
    for (method, headers, expected) in [
        ("POST", &[("sec-fetch-site", "cross-site")][..], 403),
        ("DELETE", &[("sec-fetch-site", "same-site")], 403),
        ("POST", &[BROWSER, ("origin", "null")], 403),
        ("GET", &[BROWSER, upgrade, connection, other], 403),
        ("GET", &[BROWSER, upgrade, connection, ("origin", "http://server:6443")], 403),
        ("GET", &[BROWSER, upgrade, connection, own], 101),
        ("POST", &[("sec-fetch-site", "same-origin"), ("origin", "null")], 200),
        ("GET", &[("sec-fetch-site", "cross-site")], 200),
        ("GET", &[upgrade, connection, ("origin", "http://localhost")], 101),
        ("POST", &[BROWSER, RELAY, ("origin", "http://localhost:8001")], 200),
    ] {
        let response = tls.request(Some(&admin), (method, &path), headers, "").await;
        assert_eq!(response.status(), expected, "{method} {headers:?}");
    }
    let (_, issued) = api.post("/api/v1/namespaces/default/serviceaccounts/default/token", &json!({"spec": {}})).await;
    let bearer = format!("Bearer {}", issued["status"]["token"].as_str().unwrap());
    let headers = [BROWSER, other, ("authorization", &bearer), ("content-type", "application/json")];
    let review = ("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews");
    assert_eq!(tls.request(None, review, &headers, "{}").await.status(), 201, "a token is not ambient");
    assert_eq!(tls.request(Some(&admin), review, &headers, "{}").await.status(), 403);
}
