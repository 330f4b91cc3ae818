//! Single-use tokens for streaming URLs.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use corten_base::Random;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

/// Token lifetime and maximum number of unused tokens, as upstream.
const TTL: Duration = Duration::from_secs(60);
const MAX_TOKENS: usize = 1000;

/// Streaming requests accepted over gRPC and waiting for their HTTP connection. Clones share them.
#[derive(Clone)]
pub struct StreamTokens<T> {
    server: SocketAddr,
    random: Random,
    pending: Arc<Mutex<HashMap<String, (Instant, T)>>>,
}

impl<T> StreamTokens<T> {
    /// Creates a token store for the streaming server at this address.
    #[must_use]
    pub fn new(server: SocketAddr, random: Random) -> Self {
        Self { server, random, pending: Arc::default() }
    }

    fn pending(&self) -> MutexGuard<'_, HashMap<String, (Instant, T)>> {
        let mut pending = self.pending.lock();
        pending.retain(|_, (at, _)| at.elapsed() < TTL);
        pending
    }

    /// Stores a request and returns its URL; `None` if too many tokens are unused.
    pub(super) fn issue(&self, request: T) -> Option<String> {
        let mut pending = self.pending();
        if pending.len() >= MAX_TOKENS {
            return None;
        }
        let name: String = self.random.bytes16().iter().map(|byte| format!("{byte:02x}")).collect();
        let path = format!("/{name}");
        let url = format!("http://{}{path}", self.server);
        pending.insert(path, (Instant::now(), request));
        Some(url)
    }

    /// Consumes the token in a URL path and returns its request.
    #[must_use]
    pub fn redeem(&self, path: &str) -> Option<T> {
        self.pending().remove(path).map(|(_, request)| request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn token_is_single_use_and_expires() {
        let tokens = StreamTokens::new(([127, 0, 0, 1], 80).into(), Random::seeded(1));
        let issue = || {
            let url = tokens.issue("/exec/a/b/c".to_owned()).expect("below the limit");
            url.strip_prefix("http://127.0.0.1:80").expect("an address").to_owned()
        };
        let path = issue();
        assert_eq!(tokens.redeem(&path).as_deref(), Some("/exec/a/b/c"));
        assert_eq!(tokens.redeem(&path), None);
        let path = issue();
        tokio::time::advance(TTL).await;
        assert_eq!(tokens.redeem(&path), None);
        let issued = (0..=MAX_TOKENS).filter_map(|_| tokens.issue(String::new())).count();
        assert_eq!(issued, MAX_TOKENS);
    }
}
