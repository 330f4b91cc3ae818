//! Host name resolution for probes and hooks. Uses the node's resolver, not the pod's DNS configuration.
//!
//! A lookup occupies a blocking thread until the name servers respond, even after the caller times out, and file I/O
//! shares that thread pool. Lookups are therefore deduplicated by name and their concurrency is limited.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// Maximum number of concurrent lookups.
const MOST: usize = 32;

type Lookup = Shared<BoxFuture<'static, Option<Vec<SocketAddr>>>>;

/// Resolves a host to socket addresses; `None` if the lookup fails.
pub(super) async fn find(host: &str, port: u16) -> Option<Vec<SocketAddr>> {
    static NAMES: LazyLock<Names> = LazyLock::new(Names::default);
    if let Ok(ip) = host.parse() {
        return Some(vec![SocketAddr::new(ip, port)]);
    }
    let mut found = NAMES.find(host, |host| Ok((host, 0).to_socket_addrs()?.collect())).await?;
    found.iter_mut().for_each(|address| address.set_port(port));
    Some(found)
}

struct Names {
    free: Arc<Semaphore>,
    underway: Mutex<HashMap<String, Lookup>>,
}

impl Default for Names {
    fn default() -> Self {
        Self { free: Arc::new(Semaphore::new(MOST)), underway: Mutex::default() }
    }
}

impl Names {
    fn find(&self, host: &str, ask: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static) -> Lookup {
        let mut underway = self.underway.lock().unwrap_or_else(PoisonError::into_inner);
        underway.retain(|_, lookup| lookup.peek().is_none());
        let begin = || {
            let (free, host) = (Arc::clone(&self.free), host.to_owned());
            let lookup = async move {
                let place = free.acquire_owned().await.ok()?;
                let work = move || {
                    let found = ask(&host).ok();
                    drop(place);
                    found
                };
                spawn_blocking(work).await.ok()?
            };
            let lookup = lookup.boxed().shared();
            // Drive the lookup even if all callers drop it, or its permit would leak.
            tokio::spawn(lookup.clone());
            lookup
        };
        underway.entry(host.to_owned()).or_insert_with(begin).clone()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn silent_name_servers_hold_few_threads() {
        let names = Names::default();
        let asked = Arc::new(AtomicUsize::new(0));
        let (answer, silence) = mpsc::channel::<()>();
        let silence = Arc::new(Mutex::new(silence));
        let ask = |number: usize| {
            let (asked, silence) = (Arc::clone(&asked), Arc::clone(&silence));
            names.find(&number.to_string(), move |_| {
                asked.fetch_add(1, Ordering::Relaxed);
                let _ = silence.lock().expect("no panic").recv();
                Ok(Vec::new())
            })
        };
        let all: Vec<Lookup> = (0..2 * MOST).chain(0..2 * MOST).map(ask).collect();
        while asked.load(Ordering::Relaxed) < MOST {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
        assert_eq!(asked.load(Ordering::Relaxed), MOST);
        drop(answer);
        for lookup in all {
            assert_eq!(lookup.await, Some(Vec::new()));
        }
        assert_eq!(asked.load(Ordering::Relaxed), 2 * MOST, "each name is looked up once");
    }
}
