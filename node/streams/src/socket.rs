//! The state of the peer of a Unix stream socket.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Returns when the peer has closed both directions. The end of its input alone does not count.
#[expect(deprecated, reason = "its unsafe successor guards against descriptors that change; an OwnedFd does not")]
pub async fn peer_closed(socket: OwnedFd) -> io::Result<()> {
    // A Unix socket has no priority data, so only a hangup ends the wait.
    AsyncFd::with_interest(socket, Interest::PRIORITY)?.ready(Interest::PRIORITY).await.map(drop)
}

/// Waits until the peer has read everything that was sent, but at most one second. The kernel has no event for this.
pub async fn peer_has_read(socket: BorrowedFd<'_>) {
    for _ in 0..1000 {
        if unread_bytes(socket) == 0 {
            return;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[expect(unsafe_code, reason = "rustix has no wrapper for SIOCOUTQ")]
fn unread_bytes(socket: BorrowedFd<'_>) -> libc::c_int {
    let mut count: libc::c_int = 0;
    // SAFETY: the request writes one int, and nothing if it fails.
    unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut count) };
    count
}
