//! Connections into a pod.

use std::os::fd::AsFd;
use std::path::PathBuf;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use crate::types::{Error, Result};

/// Connects to a TCP port on the loopback interface of a network namespace, or of the current one for `None`.
pub async fn connect(netns: Option<PathBuf>, port: u16) -> Result<TcpStream> {
    let failed = move |error: std::io::Error| {
        Error::new("ConnectError", format!("dial tcp4 127.0.0.1:{port}: connect: {error}"))
    };
    let Some(netns) = netns else { return TcpStream::connect(("127.0.0.1", port)).await.map_err(failed) };
    let stream = in_network_namespace(netns, move || {
        let stream = std::net::TcpStream::connect(("127.0.0.1", port))
            .or_else(|error| std::net::TcpStream::connect(("::1", port)).map_err(|_| error))?;
        stream.set_nonblocking(true)?;
        Ok(stream)
    });
    TcpStream::from_std(stream.await.map_err(failed)?).map_err(failed)
}

/// Runs `work` on a new thread in a network namespace. The thread stays there, so it is not reused.
pub async fn in_network_namespace<T: Send + 'static>(
    netns: PathBuf,
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new().spawn(move || {
        let enter =
            |file: std::fs::File| Ok(move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?);
        let _ = sender.send(std::fs::File::open(netns).and_then(enter).and_then(|()| work()));
    })?;
    receiver.await.map_err(|_| std::io::Error::other("the thread died"))?
}
