//! Keeps a client at one endpoint. The choice depends only on the request and the table, so all nodes agree on it.

use std::net::SocketAddr;

use corten_routes::{AffinityCookie, Balancing};
use http::HeaderValue;
use ring::digest;

use super::exchange::Exchange;
use super::headers::cookies;
use super::matcher::Path;
use super::rule::Rule;
use super::variables::Scope;

/// Browsers send one cookie of a name for each path that has one.
const MAX_COOKIES: usize = 8;

/// The endpoint that a request prefers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Preference {
    Any,
    Endpoint(SocketAddr),
    /// This pod of a compose service and no other, even if it is terminating or about to be replaced.
    Only(SocketAddr),
    /// The one whose [`token`] ranks highest for this key.
    Key(u64),
}

/// Returns the index of a backend, and the preference among its endpoints.
pub(super) fn choose(rule: &Rule, scope: Scope<'_>) -> (Option<usize>, Preference) {
    match &rule.route.balancing {
        Balancing::RoundRobin => (rule.choose_backend(), Preference::Any),
        Balancing::Hash(_) => {
            let key = rule.hash_key.as_ref().map(|template| scope.text(template));
            (rule.choose_backend(), key.map_or(Preference::Any, |key| Preference::Key(hash(&key))))
        }
        Balancing::Cookie(cookie) => match pinned(rule, cookie, scope) {
            Some((backend, address)) => (Some(backend), Preference::Endpoint(address)),
            None => (rule.choose_backend(), Preference::Any),
        },
    }
}

/// A backend without weight loses its clients, so that a release can be rolled back.
fn pinned(rule: &Rule, cookie: &AffinityCookie, scope: Scope<'_>) -> Option<(usize, SocketAddr)> {
    let router = scope.exchange.connection.worker.router();
    let values = cookies(scope.headers, &cookie.name).take(MAX_COOKIES);
    values.filter_map(|value| u64::from_str_radix(str::from_utf8(value).ok()?, 16).ok()).find_map(|token| {
        let mut backends = rule.backends.iter().enumerate().filter(|(_, backend)| backend.weight > 0);
        backends.find_map(|(index, backend)| Some((index, router.endpoint_of(backend.service.as_ref()?, token)?)))
    })
}

/// Returns the cookie for a client that does not yet have that of its endpoint.
pub(super) fn cookie(rule: &Rule, preference: Preference, exchange: &Exchange) -> Option<HeaderValue> {
    let Balancing::Cookie(AffinityCookie { name, path, is_secure, attributes }) = &rule.route.balancing else {
        return None;
    };
    let endpoint = exchange.endpoint.filter(|endpoint| preference != Preference::Endpoint(*endpoint))?;
    let own_path = match &rule.matcher.path {
        Path::Prefix(path) | Path::Exact(path) if !path.is_empty() && !path.contains(';') => path,
        _ => "/",
    };
    let path = path.as_deref().unwrap_or(own_path);
    let secure = if *is_secure || exchange.is_secure { "; Secure" } else { "" };
    format!("{name}={:016x}; Path={path}{attributes}{secure}; HttpOnly", token(endpoint)).try_into().ok()
}

/// Identifies an endpoint in cookies, which outlive a release.
pub(super) fn token(endpoint: SocketAddr) -> u64 {
    hash(&endpoint.to_string())
}

/// Rendezvous hashing: a change of endpoints moves only the keys of those that came or went.
pub(super) fn rank(key: u64, token: u64) -> u64 {
    let product = u128::from(key ^ token) * 0x9e37_79b9_7f4a_7c15;
    (product as u64 ^ (product >> 64) as u64).wrapping_mul(0xbf58_476d_1ce4_e5b9)
}

fn hash(text: &str) -> u64 {
    digest::digest(&digest::SHA256, text.as_bytes()).as_ref().first_chunk().map_or(0, |it| u64::from_be_bytes(*it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_spread_evenly_and_stay_when_another_endpoint_goes() {
        let tokens = Vec::from_iter((1..=4).map(|host| token(([10, 42, 0, host], 8080).into())));
        let mut counts = [0; 4];
        for key in (0..4000).map(|client| hash(&client.to_string())) {
            let best = |count| (0..count).max_by_key(|index: &usize| rank(key, tokens[*index])).unwrap();
            assert!(best(4) == 3 || best(4) == best(3));
            counts[best(4)] += 1;
        }
        assert!(counts.iter().all(|count| (900..1100).contains(count)), "{counts:?}");
    }
}
