//! Host name resolution for probes and hooks. Uses the node's resolver, not the pod's DNS configuration.
//!
//! A lookup occupies a blocking thread until the name servers respond, even after the caller times out, and file I/O
//! shares that thread pool. Lookups are therefore deduplicated by name and their concurrency is limited.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// Maximum number of concurrent lookups.
const MAX_CONCURRENT_LOOKUPS: usize = 32;

type Lookup = Shared<BoxFuture<'static, Option<Vec<SocketAddr>>>>;

/// Resolves a host to socket addresses; `None` if the lookup fails.
pub(super) async fn resolve(host: &str, port: u16) -> Option<Vec<SocketAddr>> {
    static RESOLVER: LazyLock<Resolver> = LazyLock::new(Resolver::default);
    if let Ok(ip) = host.parse() {
        return Some(vec![SocketAddr::new(ip, port)]);
    }
    let mut found = RESOLVER.resolve(host, |host| Ok((host, 0).to_socket_addrs()?.collect())).await?;
    found.iter_mut().for_each(|address| address.set_port(port));
    Some(found)
}

struct Resolver {
    permits: Arc<Semaphore>,
    in_flight: Mutex<HashMap<String, Lookup>>,
}

impl Default for Resolver {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(MAX_CONCURRENT_LOOKUPS)), in_flight: Mutex::default() }
    }
}

impl Resolver {
    fn resolve(&self, host: &str, query: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static) -> Lookup {
        let mut in_flight = self.in_flight.lock();
        in_flight.retain(|_, lookup| lookup.peek().is_none());
        let begin = || {
            let (permits, host) = (Arc::clone(&self.permits), host.to_owned());
            let lookup = async move {
                let permit = permits.acquire_owned().await.ok()?;
                let work = move || {
                    let found = query(&host).ok();
                    drop(permit);
                    found
                };
                spawn_blocking(work).await.ok()?
            };
            let lookup = lookup.boxed().shared();
            // Drive the lookup even if all callers drop it, or its permit would leak.
            tokio::spawn(lookup.clone());
            lookup
        };
        in_flight.entry(host.to_owned()).or_insert_with(begin).clone()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn blocked_lookups_are_limited_and_deduplicated() {
        let names = Resolver::default();
        let queries = Arc::new(AtomicUsize::new(0));
        let (release, blocker) = mpsc::channel::<()>();
        let blocker = Arc::new(Mutex::new(blocker));
        let resolve = |number: usize| {
            let (queries, blocker) = (Arc::clone(&queries), Arc::clone(&blocker));
            names.resolve(&number.to_string(), move |_| {
                queries.fetch_add(1, Ordering::Relaxed);
                let _ = blocker.lock().recv();
                Ok(Vec::new())
            })
        };
        let all: Vec<Lookup> =
            (0..2 * MAX_CONCURRENT_LOOKUPS).chain(0..2 * MAX_CONCURRENT_LOOKUPS).map(resolve).collect();
        while queries.load(Ordering::Relaxed) < MAX_CONCURRENT_LOOKUPS {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
        assert_eq!(queries.load(Ordering::Relaxed), MAX_CONCURRENT_LOOKUPS);
        drop(release);
        for lookup in all {
            assert_eq!(lookup.await, Some(Vec::new()));
        }
        assert_eq!(queries.load(Ordering::Relaxed), 2 * MAX_CONCURRENT_LOOKUPS, "each name is looked up once");
    }
}
