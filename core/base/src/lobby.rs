//! Limiter for unauthenticated connections.
//!
//! Any client can open such connections, and each uses memory and a file descriptor of the process that also writes the
//! store and runs the pods. Their number and lifetime are therefore bounded. At the limit, a connection of the address
//! with the most connections is evicted, so a flood from one host does not lock out others.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

/// Enough for concurrent handshakes from all nodes of a large cluster.
const MOST: usize = 1024;
/// Longer than the idle connection timeout of Go clients, so that the client closes first.
const LONGEST: Duration = Duration::from_secs(120);

/// Limits the unauthenticated connections of one listener. Clones share state.
#[derive(Clone, Default)]
pub struct Lobby(Arc<Mutex<Strangers>>);

#[derive(Default)]
struct Strangers {
    arrivals: u64,
    /// Eviction token of each connection, by peer address and connection ID.
    waiting: HashMap<IpAddr, BTreeMap<u64, CancellationToken>>,
}

/// A connection tracked by a [`ConnectionLimiter`]. Dropping it releases its slot.
pub struct Visit {
    lobby: Lobby,
    from: IpAddr,
    number: u64,
    turned_away: CancellationToken,
    known: CancellationToken,
}

impl Lobby {
    /// Spawns a task that runs `serve` on the connection until it returns or the connection is evicted.
    pub fn receive<F>(&self, stream: TcpStream, serve: impl FnOnce(TcpStream, Arc<Visit>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        // A socket without a peer address is already closed.
        let Ok(from) = stream.peer_addr() else { return };
        let visit = Arc::new(self.enter(from.ip()));
        let served = Box::pin(serve(stream, Arc::clone(&visit)));
        tokio::spawn(async move {
            tokio::select! {
                () = served => {}
                () = visit.turned_away() => {}
            }
        });
    }

    fn enter(&self, from: IpAddr) -> Visit {
        let mut strangers = self.strangers();
        if strangers.waiting.values().map(BTreeMap::len).sum::<usize>() >= MOST {
            strangers.make_room();
        }
        strangers.arrivals += 1;
        let (number, turned_away) = (strangers.arrivals, CancellationToken::new());
        strangers.waiting.entry(from).or_default().insert(number, turned_away.clone());
        Visit { lobby: self.clone(), from, number, turned_away, known: CancellationToken::new() }
    }

    fn strangers(&self) -> MutexGuard<'_, Strangers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Strangers {
    /// Evicts the oldest connection among the addresses with the most connections.
    fn make_room(&mut self) {
        let most = self.waiting.values().map(BTreeMap::len).max();
        let crowded = self.waiting.iter().filter(|(_, own)| Some(own.len()) == most);
        let oldest = crowded.filter_map(|(from, own)| Some((*own.keys().next()?, *from))).min();
        if let Some(turned_away) = oldest.and_then(|(number, from)| self.remove(from, number)) {
            turned_away.cancel();
        }
    }

    fn remove(&mut self, from: IpAddr, number: u64) -> Option<CancellationToken> {
        let own = self.waiting.get_mut(&from)?;
        let removed = own.remove(&number);
        if own.is_empty() {
            self.waiting.remove(&from);
        }
        removed
    }
}

impl Visit {
    /// The client's address.
    #[must_use]
    pub fn address(&self) -> IpAddr {
        self.from
    }

    /// Marks the connection as authenticated, which exempts it from the limits.
    pub fn admit(&self) {
        if !self.known.is_cancelled() {
            self.known.cancel();
            self.lobby.strangers().remove(self.from, self.number);
        }
    }

    /// Completes when the connection is evicted or times out; never once it is authenticated.
    async fn turned_away(&self) {
        let over = tokio::time::timeout(LONGEST, self.turned_away.cancelled());
        self.known.run_until_cancelled(over).await;
        if self.known.is_cancelled() {
            std::future::pending::<()>().await;
        }
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.lobby.strangers().remove(self.from, self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn stays(visit: &Visit, time: Duration) -> bool {
        tokio::time::timeout(time, visit.turned_away()).await.is_err()
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_turns_away_its_own_oldest_connections() {
        let (lobby, moment) = (Lobby::default(), Duration::from_secs(1));
        let enter = |host| lobby.enter(IpAddr::from([127, 0, 0, host]));
        let (other, known) = (enter(1), enter(2));
        known.admit();
        let flood: Vec<Visit> = (0..MOST).map(|_| enter(2)).collect();
        assert!(!stays(&flood[0], moment).await);
        assert!(stays(&flood[1], moment).await && stays(&other, moment).await);
        assert!(!stays(&other, 2 * LONGEST).await, "unauthenticated connections time out");
        assert!(stays(&known, 2 * LONGEST).await);
        drop((other, flood));
        assert!(lobby.strangers().waiting.is_empty());
    }
}
