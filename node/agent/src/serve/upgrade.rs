//! HTTP upgrades: subprotocol negotiation and the 101 response.

use http::header::UPGRADE;
use http::{HeaderMap, HeaderName, HeaderValue, Request};
use hyper::upgrade::OnUpgrade;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use super::switch_to;
use crate::serve::HttpResponse;

const STREAM_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");
const WEBSOCKET_PROTOCOL: HeaderName = HeaderName::from_static("sec-websocket-protocol");
const WEBSOCKET_KEY: HeaderName = HeaderName::from_static("sec-websocket-key");
const WEBSOCKET_ACCEPT: HeaderName = HeaderName::from_static("sec-websocket-accept");

/// Upgrade protocol and its negotiated subprotocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    WebSocket(&'static str),
    Spdy(&'static str),
}

/// Selects the most preferred subprotocol that the request offers. The empty subprotocol matches clients that offer
/// none. `Err` explains why negotiation failed.
pub(crate) fn negotiate(
    headers: &HeaderMap,
    websocket: &[&'static str],
    spdy: &[&'static str],
) -> Result<Protocol, String> {
    let upgrade = headers.get(UPGRADE).and_then(|value| value.to_str().ok()).unwrap_or_default().to_ascii_lowercase();
    let pick =
        |header: HeaderName, supported: &[&'static str]| {
            let mut offered: Vec<&str> = headers
                .get_all(header)
                .iter()
                .filter_map(|value| value.to_str().ok())
                .flat_map(|value| value.split(','))
                .map(str::trim)
                .collect();
            if offered.is_empty() {
                offered.push("");
            }
            supported.iter().copied().find(|subprotocol| offered.contains(subprotocol)).ok_or_else(|| {
                format!("unable to upgrade: none of the protocols {offered:?} is supported: {supported:?}")
            })
        };
    match upgrade.as_str() {
        "websocket" => pick(WEBSOCKET_PROTOCOL, websocket).map(Protocol::WebSocket),
        "spdy/3.1" => pick(STREAM_PROTOCOL, spdy).map(Protocol::Spdy),
        _ => Err("unable to upgrade: missing upgrade header: `Upgrade: websocket` or `Upgrade: SPDY/3.1`".to_owned()),
    }
}

/// Returns the 101 response for the negotiated protocol, and a future that yields the upgraded connection once it is
/// sent.
pub(crate) fn accept<B>(request: &mut Request<B>, protocol: Protocol) -> (HttpResponse, OnUpgrade) {
    let mut response = switch_to(if matches!(protocol, Protocol::Spdy(_)) { "SPDY/3.1" } else { "websocket" });
    let headers = response.headers_mut();
    match protocol {
        Protocol::WebSocket(subprotocol) => {
            if !subprotocol.is_empty() {
                headers.insert(WEBSOCKET_PROTOCOL, HeaderValue::from_static(subprotocol));
            }
            let key = request.headers().get(WEBSOCKET_KEY).map(HeaderValue::as_bytes).unwrap_or_default();
            if let Ok(value) = HeaderValue::from_str(&derive_accept_key(key)) {
                headers.insert(WEBSOCKET_ACCEPT, value);
            }
        }
        Protocol::Spdy(subprotocol) => {
            headers.insert(STREAM_PROTOCOL, HeaderValue::from_static(subprotocol));
        }
    }
    (response, hyper::upgrade::on(request))
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEBSOCKET: [&str; 2] = ["v5.channel.k8s.io", "v4.channel.k8s.io"];
    const SPDY: [&str; 1] = ["v4.channel.k8s.io"];

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(*name, HeaderValue::from_static(value));
        }
        headers
    }

    #[test]
    fn preferred_common_subprotocol_is_chosen() {
        let listed =
            headers(&[("upgrade", "websocket"), ("sec-websocket-protocol", "v4.channel.k8s.io, v5.channel.k8s.io")]);
        assert_eq!(negotiate(&listed, &WEBSOCKET, &SPDY), Ok(Protocol::WebSocket("v5.channel.k8s.io")));
        let repeated = headers(&[
            ("upgrade", "SPDY/3.1"),
            ("x-stream-protocol-version", "v5.channel.k8s.io"),
            ("x-stream-protocol-version", "v4.channel.k8s.io"),
        ]);
        assert_eq!(negotiate(&repeated, &WEBSOCKET, &SPDY), Ok(Protocol::Spdy("v4.channel.k8s.io")));
    }

    #[test]
    fn client_may_offer_no_subprotocol() {
        let silent = headers(&[("upgrade", "websocket")]);
        assert!(negotiate(&silent, &WEBSOCKET, &SPDY).is_err());
        let chosen = negotiate(&silent, &["v5.channel.k8s.io", ""], &SPDY).expect("the one without a name");
        assert_eq!(chosen, Protocol::WebSocket(""));
        let (response, _) = accept(&mut Request::new(()), chosen);
        assert!(
            !response.headers().contains_key(WEBSOCKET_PROTOCOL),
            "a client closes if it gets what it did not offer"
        );
    }

    #[test]
    fn failed_negotiation_explains_the_cause() {
        assert!(negotiate(&headers(&[]), &WEBSOCKET, &SPDY).expect_err("refused").contains("missing upgrade header"));
        let old = headers(&[("upgrade", "spdy/3.1"), ("x-stream-protocol-version", "channel.k8s.io")]);
        assert!(negotiate(&old, &WEBSOCKET, &SPDY).expect_err("refused").contains("channel.k8s.io"));
    }
}
