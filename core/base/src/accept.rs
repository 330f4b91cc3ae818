//! Accept loop for TCP and Unix listeners.

use std::future::Future;
use std::io;
use std::time::Duration;

use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;

use crate::chain;

/// Delay after a failed accept, which usually means that file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Idle time before TCP keepalive probes start; the same as in upstream's API server.
const KEEP_ALIVE: Duration = Duration::from_secs(180);

/// A source of incoming connections.
pub trait Listener {
    /// The type of an accepted connection.
    type Connection;

    /// Accepts the next connection.
    fn next(&self) -> impl Future<Output = io::Result<Self::Connection>> + Send;
}

impl Listener for TcpListener {
    type Connection = TcpStream;

    async fn next(&self) -> io::Result<TcpStream> {
        let (stream, _) = self.accept().await?;
        // Writes are complete messages, so Nagle's algorithm would only delay them.
        let _ = stream.set_nodelay(true);
        let _ = set_socket_keepalive(&stream, true).and(set_tcp_keepidle(&stream, KEEP_ALIVE));
        Ok(stream)
    }
}

impl Listener for UnixListener {
    type Connection = UnixStream;

    async fn next(&self) -> io::Result<UnixStream> {
        self.accept().await.map(|(stream, _)| stream)
    }
}

/// Passes each accepted connection to `handle` until `cancel` fires. `listener_name` identifies the listener in logs. A
/// failed accept is logged and retried: it may succeed once other connections have closed.
pub async fn accept<L: Listener>(
    listener: &L,
    listener_name: &str,
    cancel: &CancellationToken,
    mut handle: impl FnMut(L::Connection),
) {
    while let Some(accepted) = cancel.run_until_cancelled(listener.next()).await {
        match accepted {
            Ok(connection) => handle(connection),
            Err(error) => {
                tracing::warn!(error = chain(&error), "cannot accept a connection to {listener_name}");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use parking_lot::Mutex;

    use super::*;

    /// Every third connection fails.
    struct Flaky(AtomicU32);

    impl Listener for Flaky {
        type Connection = u32;

        async fn next(&self) -> io::Result<u32> {
            let number = self.0.fetch_add(1, Ordering::Relaxed);
            if number == 6 {
                std::future::pending::<()>().await;
            }
            if number % 3 == 2 { Err(io::Error::other("too many open files")) } else { Ok(number) }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn accept_error_does_not_stop_the_loop() {
        let (cancel, accepted) = (CancellationToken::new(), Mutex::new(Vec::new()));
        let listener = Flaky(AtomicU32::new(0));
        let accepting = accept(&listener, "a test", &cancel, |number| accepted.lock().push(number));
        let end = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            cancel.cancel();
        };
        tokio::join!(accepting, end);
        assert_eq!(*accepted.lock(), [0, 1, 3, 4]);
    }
}
