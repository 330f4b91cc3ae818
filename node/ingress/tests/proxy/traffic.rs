//! Routing, protocols, retries and draining.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_routes::Certificate;
use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;

use crate::fixture::{Fixture, assert_has, open_rule, read_all, read_head, rule, status};

#[tokio::test]
async fn requests_are_matched_rewritten_and_redirected() {
    let changes = json!({"set": [["x-a", "set"]]});
    let mut rewritten = rule(
        "/old",
        &json!({"rewrite_path": {"Prefix": "/new"}, "request_headers": changes, "response_headers": changes}),
    );
    rewritten["matches"]["query"] = json!([{"name": "q", "value": "^a.$", "is_regex": true}]);
    rewritten["matches"]["headers"] = json!([{"name": "x-a", "value": "1"}]);
    let mut proxy =
        Fixture::start(&[rewritten, json!({"action": {"Redirect": {"status": 301, "scheme": "https"}}})]).await;
    assert_has(&proxy.get("/old/x?q=ab", "X-A: 1\n").await, &["GET /new/x?q=ab ", "x-a=set\n", "x-a: set\n"]);
    assert_eq!(status(&proxy.get("/old/x?q=ab", "").await), "301");
    assert_eq!(status(&proxy.get("/old/x?q=b", "X-A: 1\n").await), "301");
    assert_has(&proxy.get("//b.test/?q", "").await, &["location: https://a.test//b.test/?q\n"]);
    proxy.serve("*.test", &[open_rule()]);
    for (host, expected) in [("A.Test.:80", "301"), ("b.test", "200"), ("a.b.test", "404"), ("test", "404")] {
        assert_eq!(status(&proxy.send(&format!("GET / HTTP/1.0\nHost: {host}\n\n")).await), expected, "{host}");
    }
}

#[tokio::test]
async fn weights_are_kept_and_backend_connections_are_reused() {
    let backends = json!([{"service": "web", "weight": 9}, {"service": "off", "weight": 0}, {"weight": 1}]);
    let (proxy, mut peers) = (Fixture::start(&[json!({"action": {"Forward": backends}})]).await, BTreeSet::new());
    for _ in 0..100 {
        peers.extend(proxy.get("/", "").await.lines().find(|line| line.starts_with("x-peer")).map(str::to_owned));
    }
    assert_eq!(peers.len(), 1);
    assert_has(
        &proxy.proxy.metrics(),
        &[r#"{code="200",route="",service="web"} 90"#, r#"{code="500",route="",service=""} 10"#],
    );
}

#[tokio::test]
async fn only_safe_requests_are_repeated_at_another_endpoint() {
    let mut proxy = Fixture::start(&[]).await;
    let (refusing, closing) = (TcpSocket::new_v4().unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    refusing.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let (refuses, closes) = (refusing.local_addr().unwrap(), closing.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = closing.accept().await {
            let _ = stream.read_u8().await;
        }
    });
    for (first, method, expected) in [(closes, "GET", "200"), (refuses, "POST", "200"), (closes, "POST", "502")] {
        proxy.table.endpoints.insert("web".into(), Arc::new(vec![first, proxy.backend]));
        proxy.serve("a.test", &[open_rule()]);
        assert_eq!(status(&proxy.send(&format!("{method} / HTTP/1.0\nHost: a.test\n\n")).await), expected, "{method}");
    }
}

#[tokio::test]
async fn a_request_waits_for_the_replacement_of_a_pod_that_has_just_exited() {
    let mut proxy = Fixture::start(&[open_rule()]).await;
    let exited = TcpSocket::new_v4().unwrap();
    exited.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let set_endpoint = |proxy: &mut Fixture, endpoint| {
        proxy.table.endpoints.insert("web".into(), Arc::new(vec![endpoint]));
        proxy.send_table();
    };
    set_endpoint(&mut proxy, exited.local_addr().unwrap());
    let post = proxy.open("POST / HTTP/1.0\nHost: a.test\nContent-Length: 1\n\na").await;
    let early = tokio::time::timeout(Duration::from_millis(200), post.peek(&mut [0])).await;
    assert!(early.is_err(), "the proxy responded before the table changed");
    let replacement = proxy.backend;
    set_endpoint(&mut proxy, replacement);
    assert_has(&read_all(post).await, &[" 200 ", "POST / HTTP/1.1 1 bytes"]);

    // Only the first requests wait for an endpoint that stays.
    set_endpoint(&mut proxy, exited.local_addr().unwrap());
    let failures = async {
        for _ in 0..30 {
            assert_eq!(status(&proxy.get("/", "").await), "502");
        }
    };
    tokio::time::timeout(Duration::from_secs(30), failures).await.expect("not every request waits");
}

#[tokio::test]
async fn a_request_leaves_an_unreachable_node_once_there_is_another_endpoint() {
    let mut proxy = Fixture::start(&[open_rule()]).await;
    let silent = TcpListener::bind("127.0.0.2:0").await.unwrap();
    let set_endpoints = |proxy: &mut Fixture, endpoints| {
        proxy.table.endpoints.insert("web".into(), Arc::new(endpoints));
        proxy.serve("a.test", &[open_rule()]);
    };
    set_endpoints(&mut proxy, vec![silent.local_addr().unwrap()]);
    proxy.proxy.set_unreachable(&["127.0.0.2/32".parse().unwrap()]);
    let get = proxy.open("GET / HTTP/1.0\nHost: a.test\n\n").await;
    let post = proxy.open("POST / HTTP/1.0\nHost: a.test\nContent-Length: 1\n\na").await;
    let mut accepted = [silent.accept().await.unwrap().0, silent.accept().await.unwrap().0];
    for stream in &mut accepted {
        stream.read_u8().await.unwrap();
    }
    let both = vec![silent.local_addr().unwrap(), proxy.backend];
    set_endpoints(&mut proxy, both);
    assert_eq!(status(&read_all(get).await), "200");
    assert_eq!(status(&read_all(post).await), "502");
    for _ in 0..4 {
        assert_eq!(status(&proxy.send("POST / HTTP/1.0\nHost: a.test\nContent-Length: 1\n\na").await), "200");
    }
}

#[tokio::test]
async fn certificates_are_reloaded_and_http2_carries_trailers() {
    let mut proxy = Fixture::start(&[]).await;
    let (address, connector) =
        (proxy.https, TlsConnector::from(std::sync::Arc::new(corten_http::Trust::Insecure.tls_config(&[b"h2"]))));
    let connect = async |name: &'static str| {
        connector.connect(name.try_into().unwrap(), TcpStream::connect(address).await?).await
    };
    assert!(connect("b.test").await.unwrap_err().to_string().contains("UnrecognisedName"));
    for (http2, expected) in
        [(false, "POST /x HTTP/1.1 3000000 bytes"), (true, "POST http://a.test/x HTTP/2.0 3000000 bytes")]
    {
        let new = rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap();
        let certificate = Certificate { chain: new.cert.pem(), key: new.signing_key.serialize_pem() };
        proxy.table.certificates.insert("a.test".into(), Arc::new(certificate));
        proxy.serve(
            "a.test",
            &[json!({"action": {"Forward": [{"service": "web", "weight": 1, "protocol": {"http2": http2}}]}})],
        );
        let stream = connect("a.test").await.unwrap();
        assert_eq!(stream.get_ref().1.peer_certificates().unwrap()[0], *new.cert.der());
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        let request = http::Request::post("https://a.test/x").body(Full::<Bytes>::from(vec![0; 3_000_000])).unwrap();
        let body = sender.send_request(request).await.unwrap().collect().await.unwrap();
        assert_eq!(body.trailers().is_some_and(|trailers| trailers["grpc-status"] == "0"), http2);
        assert_has(&String::from_utf8_lossy(&body.to_bytes()), &[expected, "proto=https\n"]);
    }
}

#[tokio::test]
async fn error_response_to_head_has_no_body_over_http2() {
    let proxy = Fixture::start(&[open_rule()]).await;
    let stream = TokioIo::new(TcpStream::connect(proxy.http).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::head("http://b.test/").body(Full::<Bytes>::default()).unwrap();
    let response = sender.send_request(request).await.unwrap();
    assert_eq!(response.status(), 404);
    assert_ne!(response.headers()["content-length"], "0");
    assert!(response.collect().await.unwrap().to_bytes().is_empty());
}

#[tokio::test]
async fn draining_waits_for_requests_and_websockets() {
    let proxy = Fixture::start(&[open_rule()]).await;
    let slow = proxy.open("GET /slow HTTP/1.1\nHost: a.test\n\n").await;
    let mut socket = proxy.open("GET / HTTP/1.1\nHost: a.test\nConnection: Upgrade\nUpgrade: websocket\n\n").await;
    assert_has(&read_head(&mut socket).await, &[" 101 ", "upgrade: websocket"]);
    let drained = tokio::spawn(proxy.proxy.drain());
    assert_has(&read_all(slow).await, &["200 OK", "GET /slow"]);
    socket.write_u8(7).await.unwrap();
    assert_eq!((socket.read_u8().await.unwrap(), drained.is_finished()), (7, false));
    drop(socket);
    drained.await.unwrap();
}

#[tokio::test]
async fn urls_are_escaped_but_bodies_and_tunnels_are_not() {
    const LINE: &str = "GET /q?up{job=\"x\"}>1 HTTP/1.1";
    let proxy = Fixture::start(&[open_rule()]).await;
    let mut stream = proxy.open(&format!("POST /?< HTTP/1.1\nHost: a.test\nContent-Length: {}\n\n", LINE.len())).await;
    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    stream.write_all(LINE.as_bytes()).await.unwrap();
    assert_has(&read_head(&mut stream).await, &["200 OK"]);
    stream.write_all(format!("{LINE}\r\nHost: a.test\r\nConnection: close\r\n\r\n").as_bytes()).await.unwrap();
    assert_has(&read_all(stream).await, &["POST /?%3C HTTP/1.1 29 bytes", "GET /q?up{job=%22x%22}%3E1 "]);

    let mut tunnel = proxy.open("POST / HTTP/1.1\nHost: a.test\nConnection: Upgrade\nUpgrade: custom/1\n\n").await;
    assert_has(&read_head(&mut tunnel).await, &[" 101 ", "upgrade: custom/1"]);
    tunnel.write_all(LINE.as_bytes()).await.unwrap();
    tunnel.shutdown().await.unwrap();
    assert_eq!(read_all(tunnel).await, LINE);
    for protocols in ["h2c", "custom, H2C", "HTTP/2.0", "TLS/1.2"] {
        assert_eq!(status(&proxy.get("/", &format!("Upgrade: {protocols}\n")).await), "200", "{protocols}");
    }
}
