//! Requests through proxies.

use std::sync::Arc;

use corten_http::{Proxies, Trust, describe, tunnel};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::servers::{Behavior, HOST, OK, Server, acceptor, bundle, get, new_ca, params};

/// `user:p@ss` in base64.
const CREDENTIALS: &str = "Basic dXNlcjpwQHNz";
const DENIED: &str = "HTTP/1.1 407 Proxy Authentication Required\r\ncontent-length: 0\r\n\r\n";

fn proxies(proxy: &str, no_proxy: &str) -> Proxies {
    Proxies::from_variables(|name| match name {
        "HTTP_PROXY" | "HTTPS_PROXY" => Some(proxy.to_owned()),
        "NO_PROXY" => Some(no_proxy.to_owned()),
        _ => None,
    })
}

#[tokio::test]
async fn https_is_tunneled_and_only_the_proxy_gets_its_password() {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate = params(HOST, true).self_signed(&key).unwrap();
    let server = Server::ok(Some(acceptor(&[&certificate], &key))).await;
    let proxy = Server::start(None, Behavior::Tunnel(server.address)).await;
    for prefix in ["http://user:p%40ss", "http://user:p@ss", "user:p%40ss"] {
        let proxies = proxies(&format!("{prefix}@{}", proxy.address), "");
        assert_eq!(get(&server.url("https"), Trust::Only(bundle(&certificate)), proxies).await, "ok");
        let connect = proxy.take_requests().concat();
        assert!(connect.starts_with(&format!("CONNECT {HOST}:{} ", server.address.port())), "{connect}");
        assert!(connect.contains(CREDENTIALS), "{connect}");
        assert!(!server.take_requests().concat().contains(CREDENTIALS));
    }
}

#[tokio::test]
async fn a_proxy_may_use_https_with_the_private_ca() {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let ca = new_ca(params("ca", true));
    let tls = |name| Some(acceptor(&[&params(name, false).signed_by(&key, &ca).unwrap()], &key));
    let server = Server::ok(tls(HOST)).await;
    let proxy = Server::start(tls("127.0.0.1"), Behavior::Tunnel(server.address)).await;
    let proxies = proxies(&format!("https://{}", proxy.address), "");
    assert_eq!(get(&server.url("https"), Trust::Only(bundle(ca.as_ref())), proxies).await, "ok");
    assert_eq!(proxy.take_requests().len(), 1);
}

#[tokio::test]
async fn plain_http_goes_to_the_proxy_unless_the_host_is_exempt() {
    let server = Server::ok(None).await;
    let proxy = Server::ok(None).await;
    let proxy_url = format!("http://user:p%40ss@{}", proxy.address);
    assert_eq!(get(&server.url("http"), Trust::System, proxies(&proxy_url, "other.test")).await, "ok");
    let request = proxy.take_requests().concat();
    assert!(request.starts_with(&format!("GET {} ", server.url("http"))) && request.contains(CREDENTIALS), "{request}");
    for (url, proxies) in [
        (server.url("http"), proxies(&proxy_url, &format!("{HOST}:{}", server.address.port()))),
        (server.url("http"), proxies(&proxy_url, "*.test")),
        (server.url("http"), Proxies::none()),
        (format!("http://{}", server.address), proxies(&proxy_url, "")),
    ] {
        assert_eq!(get(&url, Trust::System, proxies).await, "ok");
        let request = server.take_requests().concat();
        assert!(request.starts_with("GET / ") && !request.contains(CREDENTIALS), "{request}");
    }
    assert!(proxy.take_requests().is_empty());
}

#[tokio::test]
async fn the_proxy_is_chosen_again_after_a_redirect() {
    let redirect = |to: String| Behavior::Respond(format!("HTTP/1.1 302 Found\r\nlocation: {to}\r\n\r\n"));
    let last = Server::ok(None).await;
    let proxy = Server::start(None, redirect(format!("http://{}/", last.address))).await;
    let first = Server::start(None, redirect(last.url("http"))).await;
    let proxies = proxies(&proxy.address.to_string(), "");
    assert_eq!(get(&format!("http://{}/", first.address), Trust::System, proxies).await, "ok");
    assert_eq!([first, proxy, last].map(|server| server.take_requests().len()), [1, 1, 1]);
}

#[tokio::test]
async fn a_proxy_that_refuses_or_is_unsupported_is_not_bypassed() {
    let server = Server::ok(None).await;
    let proxy = Server::start(None, Behavior::Respond(DENIED.to_owned())).await;
    for (scheme, expected) in [("http", "proxy authorization required"), ("socks5", "unsupported scheme socks5")] {
        let proxies = proxies(&format!("{scheme}://user:secret@{}", proxy.address), "");
        let outcome = get(&server.url("https"), Trust::Insecure, proxies).await;
        assert!(outcome.ends_with(expected) && !outcome.contains("secret"), "{outcome}");
    }
}

#[tokio::test]
async fn a_raw_tunnel_carries_bytes_or_names_the_proxy() {
    let server = Server::ok(None).await;
    let open = async |proxy: &Server| {
        let proxy = format!("http://user:p%40ss@{}", proxy.address).parse().unwrap();
        tunnel(&proxy, &server.url("https").parse().unwrap(), Arc::new(Trust::System.tls_config(&[]))).await
    };
    let proxy = Server::start(None, Behavior::Tunnel(server.address)).await;
    let mut stream = open(&proxy).await.unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert_eq!(response, OK);
    assert!(proxy.take_requests().concat().contains(CREDENTIALS));

    let proxy = Server::start(None, Behavior::Respond(DENIED.to_owned())).await;
    let expected = format!(
        "cannot connect through the proxy {}; to bypass it, add {HOST} to NO_PROXY: tunnel error: proxy authorization \
         required",
        proxy.address
    );
    assert_eq!(describe(&open(&proxy).await.err().unwrap()), expected);
}
