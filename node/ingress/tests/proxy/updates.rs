//! Updates of a compose service: held requests, and the assets of other releases.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_routes::ComposeService;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::fixture::{Fixture, assert_has, open_rule, read_all, rule, status};

const POST: &str = "POST / HTTP/1.0\nHost: a.test\nContent-Length: 1\n\na";
/// Far below the limit of a hold.
const PROMPTLY: Duration = Duration::from_secs(20);

/// Sends a table in which the first release gets the requests, and the others are terminating.
fn set_pods(proxy: &mut Fixture, replaced: &[&str], releases: &[(&str, SocketAddr)]) {
    let service = ComposeService {
        replaced_pods: replaced.iter().map(|pod| (*pod).to_owned()).collect(),
        has_successor: releases.first().is_some_and(|(name, _)| !replaced.contains(name)),
        releases: releases.iter().map(|(name, address)| ((*name).to_owned(), vec![*address])).collect(),
    };
    proxy.table.compose.insert("web".into(), Arc::new(service));
    proxy.table.endpoints.insert("web".into(), Arc::new(releases.iter().take(1).map(|it| it.1).collect()));
    proxy.send_table();
}

async fn assert_held(request: &TcpStream) {
    assert!(timeout(Duration::from_millis(200), request.peek(&mut [0])).await.is_err(), "the proxy has responded");
}

fn closed_port() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
    let address = socket.local_addr().expect("an address");
    (socket, address)
}

/// Starts a release, and returns its address and the paths that the proxy fetches from it for itself.
fn release(listener: TcpListener, hash: &'static str, is_spa: bool) -> (SocketAddr, mpsc::UnboundedReceiver<String>) {
    let (address, (fetches, fetched)) = (listener.local_addr().expect("an address"), mpsc::unbounded_channel());
    let respond = move |request: Request<Incoming>| {
        let (path, headers) = (request.uri().path(), request.headers());
        if headers["x-forwarded-for"] != "127.0.0.1" {
            let _ = fetches.send(path.to_owned());
        }
        let has_credentials = headers.contains_key("cookie") || request.uri().query().is_some();
        let script = Response::builder().header("content-type", "text/javascript").header("set-cookie", "a=b");
        let (response, body) = match path {
            _ if path != "/" && !path.contains(hash) && is_spa => {
                (Response::builder().header("content-type", "text/html; charset=utf-8"), "page".to_owned())
            }
            _ if (path != "/" && !path.contains(hash)) || (path.contains("member") && !has_credentials) => {
                (Response::builder().status(404), String::new())
            }
            _ if path.contains("private") => (script.header("cache-control", "max-age=9, Private"), hash.to_owned()),
            _ => (script, format!("content of {hash}")),
        };
        std::future::ready(Ok::<_, Infallible>(response.body(Full::<Bytes>::from(body)).expect("a response")))
    };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = hyper::service::service_fn(respond.clone());
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    (address, fetched)
}

async fn listener() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").await.expect("a port")
}

/// Waits for the copy of an asset that the current release lacks.
async fn await_copy(proxy: &Fixture, path: &str) -> String {
    let copy = async {
        loop {
            let response = proxy.get(path, "").await;
            if response.contains("content of") {
                return response;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PROMPTLY, copy).await.expect("a copy")
}

#[tokio::test]
async fn a_post_waits_until_the_new_pod_accepts_it_and_a_stopped_service_is_refused() {
    let mut proxy = Fixture::start(&[open_rule()]).await;
    let (old, (socket, new)) = (proxy.backend, closed_port());
    set_pods(&mut proxy, &[], &[("old", old)]);
    // This leaves an idle connection to the old pod.
    assert_eq!(status(&proxy.send(POST).await), "200");

    set_pods(&mut proxy, &["old"], &[("old", old)]);
    let post = proxy.open(POST).await;
    assert_held(&post).await;
    set_pods(&mut proxy, &["old"], &[]);
    assert_held(&post).await;
    set_pods(&mut proxy, &["old"], &[("new", new)]);
    // Longer than the wait for an endpoint that refuses connections outside an update.
    tokio::time::sleep(Duration::from_millis(2200)).await;
    assert_held(&post).await;
    release(socket.listen(8).unwrap(), "B2", false);
    assert_has(&timeout(PROMPTLY, read_all(post)).await.unwrap(), &[" 200 ", "content of B2"]);

    set_pods(&mut proxy, &["old"], &[]);
    assert_eq!(status(&timeout(PROMPTLY, proxy.send(POST)).await.unwrap()), "503");
}

#[tokio::test]
async fn a_proxy_that_learns_late_of_an_update_holds_what_the_old_pod_has_refused() {
    let mut proxy = Fixture::start(&[open_rule()]).await;
    let (new, (_socket, old)) = (proxy.backend, closed_port());
    set_pods(&mut proxy, &[], &[("old", old)]);
    let post = proxy.open(POST).await;
    assert_held(&post).await;
    set_pods(&mut proxy, &["old"], &[("old", old)]);
    tokio::time::sleep(Duration::from_millis(2200)).await;
    set_pods(&mut proxy, &["old"], &[("new", new)]);
    assert_has(&read_all(post).await, &[" 200 ", "POST / HTTP/1.1 1 bytes"]);
}

#[tokio::test]
async fn a_new_proxy_does_not_hold_for_an_earlier_update() {
    let mut proxy = Fixture::start(&[open_rule()]).await;
    set_pods(&mut proxy, &["old"], &[]);
    assert_eq!(status(&timeout(PROMPTLY, proxy.send(POST)).await.unwrap()), "503");
}

#[tokio::test]
async fn an_asset_comes_from_the_release_that_has_it_and_then_from_its_copy() {
    for is_spa in [false, true] {
        let mut proxy = Fixture::start(&[open_rule()]).await;
        let (old, mut fetched) = release(listener().await, "A1", is_spa);
        let (new, _) = release(listener().await, "B2", is_spa);
        set_pods(&mut proxy, &[], &[("new", new), ("old", old)]);
        for (path, expected) in [("/app-A1.js", "A1"), ("/app-A1.js", "A1"), ("/A1.png", "A1"), ("/app-B2.js", "B2")] {
            assert_has(&proxy.get(path, "").await, &[" 200 ", &format!("content of {expected}")]);
        }
        assert_eq!(fetched.recv().await.unwrap(), "/app-A1.js");

        set_pods(&mut proxy, &[], &[("new", new)]);
        let copy = await_copy(&proxy, "/app-A1.js?v=1").await;
        assert_has(&copy, &[" 200 ", "content-type: text/javascript", "content-length: 13\n", "content of A1"]);
        assert!(!copy.contains("set-cookie"), "{copy}");
        for path in ["/A1.png", "/other-A1.js"] {
            assert_has(&proxy.get(path, "").await, &[if is_spa { "page" } else { " 404 " }]);
        }
        assert!(fetched.is_empty(), "an asset is fetched once, and an image never");
    }
}

#[tokio::test]
async fn a_copy_is_never_private_and_stays_behind_its_route() {
    let mut proxy = Fixture::start(&[open_rule()]).await;
    proxy.serve("b.test", &[open_rule()]);
    let ((old, mut fetched), (new, _)) =
        (release(listener().await, "A1", false), release(listener().await, "B2", false));
    set_pods(&mut proxy, &[], &[("old", old)]);
    for (path, headers) in
        [("/member-A1.js", "Cookie: user=a\n"), ("/member2-A1.js?key=a", ""), ("/private-A1.js", ""), ("/A1.js", "")]
    {
        assert_eq!(status(&proxy.get(path, headers).await), "200");
        assert!(path.starts_with(&fetched.recv().await.unwrap()));
    }
    set_pods(&mut proxy, &[], &[("new", new)]);
    await_copy(&proxy, "/A1.js").await;
    for path in ["/member-A1.js", "/member2-A1.js", "/private-A1.js"] {
        assert_eq!(status(&proxy.get(path, "").await), "404", "{path}");
    }
    assert_eq!(status(&proxy.send("GET /A1.js HTTP/1.0\nHost: b.test\n\n").await), "404");
    for (route, expected) in [(json!({"access": {"deny": ["127.0.0.0/8"]}}), "403"), (json!({"name": "other"}), "404")]
    {
        proxy.serve("a.test", &[rule("", &route)]);
        assert_eq!(status(&proxy.get("/A1.js", "").await), expected);
    }
}
