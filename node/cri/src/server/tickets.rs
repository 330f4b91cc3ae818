//! Single-use tokens for streaming URLs.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use corten_base::Random;
use tokio::time::Instant;

/// Token lifetime and maximum number of unused tokens, as upstream.
const LIFE: Duration = Duration::from_secs(60);
const MOST: usize = 1000;

/// Streaming requests accepted over gRPC and waiting for their HTTP connection. Clones share them.
#[derive(Clone)]
pub struct Tickets<T> {
    server: SocketAddr,
    random: Random,
    given: Arc<Mutex<HashMap<String, (Instant, T)>>>,
}

impl<T> Tickets<T> {
    /// Creates a token store for the streaming server at this address.
    #[must_use]
    pub fn new(server: SocketAddr, random: Random) -> Self {
        Self { server, random, given: Arc::default() }
    }

    fn given(&self) -> MutexGuard<'_, HashMap<String, (Instant, T)>> {
        let mut given = self.given.lock().unwrap_or_else(PoisonError::into_inner);
        given.retain(|_, (at, _)| at.elapsed() < LIFE);
        given
    }

    /// Stores a request and returns its URL; `None` if too many tokens are unused.
    pub(super) fn issue(&self, meant: T) -> Option<String> {
        let mut given = self.given();
        if given.len() >= MOST {
            return None;
        }
        let name: String = self.random.bytes16().iter().map(|byte| format!("{byte:02x}")).collect();
        let own = format!("/{name}");
        let url = format!("http://{}{own}", self.server);
        given.insert(own, (Instant::now(), meant));
        Some(url)
    }

    /// Consumes the token in a URL path and returns its request.
    #[must_use]
    pub fn redeem(&self, own: &str) -> Option<T> {
        self.given().remove(own).map(|(_, meant)| meant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_address_is_good_once_and_for_a_minute() {
        let tickets = Tickets::new(([127, 0, 0, 1], 80).into(), Random::seeded(1));
        let issue = || {
            let url = tickets.issue("/exec/a/b/c".to_owned()).expect("below the limit");
            url.strip_prefix("http://127.0.0.1:80").expect("an address").to_owned()
        };
        let path = issue();
        assert_eq!(tickets.redeem(&path).as_deref(), Some("/exec/a/b/c"));
        assert_eq!(tickets.redeem(&path), None);
        let path = issue();
        tokio::time::advance(LIFE).await;
        assert_eq!(tickets.redeem(&path), None);
        let issued = (0..=MOST).filter_map(|_| tickets.issue(String::new())).count();
        assert_eq!(issued, MOST);
    }
}
