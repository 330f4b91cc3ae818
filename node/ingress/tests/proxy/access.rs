//! Identity headers, client addresses, forward authentication and CORS. Sign-in is tested end to end.

use serde_json::json;

use crate::fixture::{Fixture, assert_has, open_rule, rule, status};

#[tokio::test]
async fn clients_cannot_forge_the_headers_of_the_proxy() {
    let mut proxy = Fixture::start(&[open_rule()]).await;
    let headers = "X-Auth-Request-User: forged\nX_Auth_Request_Groups: forged\nForwarded: forged\nX-Original-URL: forged\n\
        X-Forwarded-For: 192.0.2.1, 192.0.2.2\nX-Forwarded-Proto: https\nConnection: x-real-ip, x-hop\nX-Hop: forged\n\
        Cookie: a=1; __Host-corten-x=forged\nCookie: b=2\nUpgrade: h2c\n";
    let response = proxy.get("/", headers).await;
    assert!(!response.contains("forged"), "{response}");
    assert_has(&response, &["200 OK", "for=127.0.0.1\n", "x-real-ip=127.0.0.1\n", "proto=http\n", "cookie=a=1; b=2\n"]);
    proxy.table.settings.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    proxy.serve("a.test", &[rule("", &json!({"access": {"allow": ["192.0.2.2/32"]}}))]);
    assert_has(&proxy.get("/", headers).await, &["for=192.0.2.2\n", "proto=https\n"]);
    assert_eq!(status(&proxy.get("/", "X-Forwarded-For: 192.0.2.2, 192.0.2.1\n").await), "403");
}

#[tokio::test]
async fn an_authentication_service_decides_and_its_failure_denies() {
    let mut proxy = Fixture::start(&[]).await;
    let guarded = |prefix, host: &str, address: Option<&str>| {
        let service = json!({"url": format!("http://{host}:{}/check", proxy.backend.port()), "address": address});
        let forward = json!({"service": service, "response_headers": ["x-user"], "sign_in_url": "https://$host/start"});
        rule(prefix, &json!({"access": {"forward": forward}}))
    };
    let rules = [
        guarded("/a", "auth", Some("127.0.0.1")),
        guarded("/ip", "127.0.0.1", None),
        guarded("/name", "localhost", None),
        open_rule(),
    ];
    proxy.serve("a.test", &rules);
    for (path, verdict, expected) in [
        ("/a", 200, "x-user=verified\n"),
        ("/a?b", 401, "location: https://a.test/start?rd=http%3A%2F%2Fa.test%2Fa%3Fb\n"),
        ("/a?b", 403, "x-original-url=http://a.test/a?b\n"),
        ("/a", 404, "503 the authentication service"),
        ("/ip", 200, "503 the authentication service"),
        ("/name", 200, "503 the authentication service"),
        ("/open", 403, "200 OK"),
    ] {
        let response = proxy.get(path, &format!("X-Verdict: {verdict}\nX-User: forged\nX_User: forged\n")).await;
        assert!(response.contains(expected) && !response.contains("forged"), "{path} {verdict}: {response}");
    }
}

#[tokio::test]
async fn only_listed_origins_get_access_with_credentials() {
    let cors = json!({"origins": ["https://*.shop.test", "*"], "methods": "*", "credentials": true});
    let proxy =
        Fixture::start(&[rule("", &json!({"cors": cors, "access": {"authentication": {"provider": "absent"}}}))]).await;
    let preflight =
        "OPTIONS / HTTP/1.0\nHost: a.test\nOrigin: https://x.shop.test\nAccess-Control-Request-Method: PUT\n\n";
    assert_has(
        &proxy.send(preflight).await,
        &[" 204 ", "origin: https://x.shop.test\n", "methods: PUT\n", "credentials"],
    );
    let other = proxy.get("/", "Origin: https://othershop.test\n").await;
    assert!(status(&other) == "503" && other.contains("origin: *\n") && !other.contains("credentials"), "{other}");
}
