//! Affinity, headers with variables, compression, retries and mirrors.

use std::collections::BTreeSet;
use std::io::Read;
use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use crate::fixture::{Fixture, assert_has, read_head, rule, status};

/// Starts a backend that responds with this status and its own port, and reports the body of each request.
async fn recorder(status: u16) -> (SocketAddr, mpsc::UnboundedReceiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let (sender, receiver) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let head = read_head(&mut stream).await;
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; length.unwrap_or_default()];
            stream.read_exact(&mut body).await.expect("a body");
            let _ = sender.send(String::from_utf8_lossy(&body).into_owned());
            let response = format!("HTTP/1.1 {status} X\r\nConnection: close\r\n\r\n{}", address.port());
            stream.write_all(response.as_bytes()).await.expect("a response");
        }
    });
    (address, receiver)
}

#[tokio::test]
async fn a_client_stays_at_its_endpoint_while_that_exists() {
    let cookie = json!({"balancing": {"Cookie": {"name": "route", "attributes": "; Max-Age=5"}}});
    let mut proxy =
        Fixture::start(&[rule("/app", &cookie), rule("/hash", &json!({"balancing": {"Hash": "$arg_id"}}))]).await;
    let mut endpoints = vec![recorder(200).await.0, recorder(200).await.0, recorder(200).await.0];
    proxy.table.endpoints.insert("web".into(), Arc::new(endpoints.clone()));
    proxy.send_table();
    let get = async |proxy: &Fixture, path: &str, cookie: &str| {
        let response = proxy.send(&format!("GET {path} HTTP/1.0\nHost: a.test\nCookie: route=0; {cookie}\n\n")).await;
        let cookie = response.lines().find_map(|line| line.strip_prefix("set-cookie: ")).map(str::to_owned);
        (response.lines().last().unwrap().parse::<u16>().unwrap(), cookie)
    };
    let (port, cookie) = get(&proxy, "/app", "").await;
    let cookie = cookie.unwrap();
    let cookie = cookie.strip_suffix("; Path=/app; Max-Age=5; HttpOnly").unwrap();
    let mut hashed = BTreeSet::new();
    for id in 0..60 {
        assert_eq!(get(&proxy, "/app", cookie).await, (port, None));
        let path = format!("/hash?id={id}");
        let chosen = get(&proxy, &path, "").await;
        assert_eq!(get(&proxy, &path, "").await, chosen);
        hashed.insert(chosen);
    }
    assert_eq!(hashed.len(), 3);
    endpoints.retain(|endpoint| endpoint.port() != port);
    proxy.table.endpoints.insert("web".into(), Arc::new(endpoints));
    proxy.send_table();
    std::assert_matches!(get(&proxy, "/app", cookie).await, (other, Some(_)) if other != port);
}

#[tokio::test]
async fn headers_and_redirects_have_variables() {
    let route = json!({
        "name": "Ingress/shop/app", "hsts": "max-age=1", "limits": {"body_bytes": 1},
        "request_templates": [["x-a", "$namespace $cookie_c $arg_q $req_id"], ["origin", ""]],
        "response_templates": [
            {"name": "x-peer", "replaces": true},
            {"name": "x-always", "value": "$http_origin"},
            {"name": "x-success", "value": "$req_id", "skips_errors": true},
        ],
    });
    let moved = json!({"matches": {"path": {"Regex": "^/old/(.*)"}}, "action": {"RedirectTo": [301, "https://b.test/$1$is_args$args"]}});
    let location = "https://b.test/?${cookie___Host-corten-s}$http_cookie";
    let greedy = json!({"matches": {"path": {"Exact": "/cookies"}}, "action": {"RedirectTo": [302, location]}});
    let proxy = Fixture::start(&[moved, greedy, rule("", &route)]).await;
    assert_has(
        &proxy.get("/cookies", "Cookie: __Host-corten-s=1; a=2\n").await,
        &["location: https://b.test/?a%3D2\n"],
    );
    assert_has(&proxy.get("/old/a?b&c", "").await, &["location: https://b.test/a?b&c\n"]);
    let headers = "Origin: there\nCookie: cc=1; c=2\nX-Request-ID: 7\n";
    let response = proxy.get("/?qq=1&q=3", headers).await;
    assert_has(&response, &["x-a=shop 2 3 7\n", "x-always: there\n", "x-success: 7\n"]);
    assert!(["origin=", "x-peer", "strict-transport"].iter().all(|it| !response.contains(it)), "{response}");
    let refused = proxy.get("/", &format!("{headers}Content-Length: 2\n")).await;
    assert!(refused.contains("x-always: there\n") && !refused.contains("x-success"), "{refused}");
}

#[tokio::test]
async fn large_texts_are_compressed_for_clients_that_accept_it() {
    let proxy = Fixture::start(&[rule("", &json!({"compresses": true}))]).await;
    let large = "x".repeat(30_000);
    for (accepted, text, is_compressed) in
        [("br, gzip;q=0.5", &*large, true), ("gzip;q=0", &large, false), ("br", &large, false), ("gzip", "x", false)]
    {
        let mut stream =
            proxy.open(&format!("GET / HTTP/1.0\nHost: a.test\nAccept-Encoding: {accepted}\nA: {text}\n\n")).await;
        let head = read_head(&mut stream).await;
        assert_eq!(head.contains("content-encoding: gzip\n"), is_compressed, "{head}");
        assert_eq!(head.contains("vary: Accept-Encoding\n"), text == large, "{head}");
        let (mut body, mut plain) = (Vec::new(), String::new());
        stream.read_to_end(&mut body).await.unwrap();
        if is_compressed {
            flate2::read::GzDecoder::new(&body[..]).read_to_string(&mut plain).unwrap();
            assert!(body.len() < 1000 && plain.contains(&large));
        }
    }
}

#[tokio::test]
async fn small_requests_are_retried_and_mirrored() {
    let ((failing, mut attempts), (mirror, mut copies)) = (recorder(503).await, recorder(500).await);
    let retry = json!({"statuses": [503], "attempts": 2});
    let mirrors = json!([{"backend": {"service": "mirror", "weight": 1}, "total": 1}]);
    let mut proxy = Fixture::start(&[rule("", &json!({"retry": retry, "mirrors": mirrors}))]).await;
    proxy.table.endpoints.insert("mirror".into(), Arc::new(vec![mirror]));
    let large = "x".repeat(200_000);
    for (endpoints, body, expected, failures) in [
        (vec![failing, proxy.backend], "a", "200", 1),
        (vec![failing], &*large, "503", 1),
        (vec![failing], "b", "503", 3),
    ] {
        proxy.table.endpoints.insert("web".into(), Arc::new(endpoints));
        proxy.send_table();
        let response =
            proxy.send(&format!("POST / HTTP/1.0\nHost: a.test\nContent-Length: {}\n\n{body}", body.len())).await;
        assert_eq!(status(&response), expected);
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| attempts.try_recv().ok())), vec![body; failures]);
    }
    assert_eq!([copies.recv().await.unwrap(), copies.recv().await.unwrap()], ["a", "b"]);
}
