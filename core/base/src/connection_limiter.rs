//! Limiter for connections.
//!
//! Each connection uses memory and a file descriptor of the process that also writes the store and runs the pods, so
//! their number is bounded. Any client can open unauthenticated ones, which have a separate limit and a timeout. At a
//! limit, a connection of the address with the most connections is evicted, so a flood from one host does not lock out
//! others.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

/// Enough for concurrent handshakes from all nodes of a large cluster.
const MAX_UNAUTHENTICATED: usize = 1024;
/// Longer than the idle connection timeout of Go clients, so that the client closes first.
const UNAUTHENTICATED_TIMEOUT: Duration = Duration::from_secs(120);

/// Machine memory per authenticated connection.
const MEMORY_PER_CONNECTION: usize = 512 << 10;

/// Limits the connections of one listener. Clones share state.
#[derive(Clone)]
pub struct ConnectionLimiter(Arc<Mutex<State>>);

impl Default for ConnectionLimiter {
    fn default() -> Self {
        let descriptors =
            getrlimit(Resource::Nofile).current.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX);
        Self::new((crate::memory_limit() / MEMORY_PER_CONNECTION).min(descriptors / 2))
    }
}

struct State {
    last_id: u64,
    unauthenticated: Pool,
    authenticated: Pool,
}

struct Pool {
    limit: usize,
    /// Eviction token of each connection, by peer address and connection ID.
    connections: HashMap<IpAddr, BTreeMap<u64, CancellationToken>>,
}

/// A connection tracked by a [`ConnectionLimiter`]. Dropping it releases its slot.
pub struct ConnectionSlot {
    limiter: ConnectionLimiter,
    peer: IpAddr,
    id: u64,
    evicted: CancellationToken,
    authenticated: CancellationToken,
}

impl ConnectionLimiter {
    fn new(max_authenticated: usize) -> Self {
        let [unauthenticated, authenticated] =
            [MAX_UNAUTHENTICATED, max_authenticated].map(|limit| Pool { limit, connections: HashMap::new() });
        Self(Arc::new(Mutex::new(State { last_id: 0, unauthenticated, authenticated })))
    }

    /// Spawns a task that runs `serve` on the connection until it returns or the connection is evicted.
    pub fn spawn<F>(&self, stream: TcpStream, serve: impl FnOnce(TcpStream, Arc<ConnectionSlot>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        // A socket without a peer address is already closed.
        let Ok(peer) = stream.peer_addr() else { return };
        let slot = Arc::new(self.register(peer.ip().to_canonical()));
        let served = Box::pin(serve(stream, Arc::clone(&slot)));
        tokio::spawn(async move {
            tokio::select! {
                () = served => {}
                () = slot.wait_for_eviction() => {}
            }
        });
    }

    fn register(&self, peer: IpAddr) -> ConnectionSlot {
        let mut state = self.lock();
        state.last_id += 1;
        let (id, evicted) = (state.last_id, CancellationToken::new());
        state.unauthenticated.insert(peer, id, evicted.clone());
        ConnectionSlot { limiter: self.clone(), peer, id, evicted, authenticated: CancellationToken::new() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl Pool {
    fn insert(&mut self, peer: IpAddr, id: u64, evicted: CancellationToken) {
        if self.connections.values().map(BTreeMap::len).sum::<usize>() >= self.limit {
            self.evict_one();
        }
        self.connections.entry(peer).or_default().insert(id, evicted);
    }

    /// Evicts the oldest connection among the addresses with the most connections.
    fn evict_one(&mut self) {
        let max_count = self.connections.values().map(BTreeMap::len).max();
        let busiest = self.connections.iter().filter(|(_, connections)| Some(connections.len()) == max_count);
        let oldest = busiest.filter_map(|(peer, connections)| Some((*connections.keys().next()?, *peer))).min();
        if let Some(evicted) = oldest.and_then(|(id, peer)| self.remove(peer, id)) {
            evicted.cancel();
        }
    }

    fn remove(&mut self, peer: IpAddr, id: u64) -> Option<CancellationToken> {
        let connections = self.connections.get_mut(&peer)?;
        let removed = connections.remove(&id);
        if connections.is_empty() {
            self.connections.remove(&peer);
        }
        removed
    }
}

impl ConnectionSlot {
    /// The client's address.
    #[must_use]
    pub fn address(&self) -> IpAddr {
        self.peer
    }

    /// Marks the connection as authenticated, which ends its timeout.
    pub fn mark_authenticated(&self) {
        if !self.authenticated.is_cancelled() {
            self.authenticated.cancel();
            let mut state = self.limiter.lock();
            if let Some(evicted) = state.unauthenticated.remove(self.peer, self.id) {
                state.authenticated.insert(self.peer, self.id, evicted);
            }
        }
    }

    /// Completes when the connection is evicted or times out.
    async fn wait_for_eviction(&self) {
        let expired = tokio::time::timeout(UNAUTHENTICATED_TIMEOUT, self.evicted.cancelled());
        self.authenticated.run_until_cancelled(expired).await;
        if self.authenticated.is_cancelled() {
            self.evicted.cancelled().await;
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut state = self.limiter.lock();
        state.unauthenticated.remove(self.peer, self.id);
        state.authenticated.remove(self.peer, self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn stays_open(slot: &ConnectionSlot, time: Duration) -> bool {
        tokio::time::timeout(time, slot.wait_for_eviction()).await.is_err()
    }

    #[tokio::test(start_paused = true)]
    async fn flood_evicts_oldest_connections_of_its_address() {
        let (limiter, moment) = (ConnectionLimiter::default(), Duration::from_secs(1));
        let register = |host| limiter.register(IpAddr::from([127, 0, 0, host]));
        let (other, authenticated) = (register(1), register(2));
        authenticated.mark_authenticated();
        let flood: Vec<ConnectionSlot> = (0..MAX_UNAUTHENTICATED).map(|_| register(2)).collect();
        assert!(!stays_open(&flood[0], moment).await);
        assert!(stays_open(&flood[1], moment).await && stays_open(&other, moment).await);
        assert!(!stays_open(&other, 2 * UNAUTHENTICATED_TIMEOUT).await, "unauthenticated connections time out");
        assert!(stays_open(&authenticated, 2 * UNAUTHENTICATED_TIMEOUT).await);
        drop((other, flood));
        assert!(limiter.lock().unauthenticated.connections.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn authenticated_connections_have_their_own_limit() {
        let limiter = ConnectionLimiter::new(3);
        let slots = [1, 2, 2, 3].map(|host| limiter.register(IpAddr::from([127, 0, 0, host])));
        slots.iter().for_each(ConnectionSlot::mark_authenticated);
        for (slot, expected) in slots.iter().zip([true, false, true, true]) {
            assert_eq!(stays_open(slot, 2 * UNAUTHENTICATED_TIMEOUT).await, expected);
        }
        drop(slots);
        assert!(limiter.lock().authenticated.connections.is_empty());
    }
}
