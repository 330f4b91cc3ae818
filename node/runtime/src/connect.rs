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
    // Use a throwaway thread, because it stays in the pod's network namespace.
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(move || {
        let stream = (|| {
            let file = std::fs::File::open(&netns)?;
            move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?;
            let stream = std::net::TcpStream::connect(("127.0.0.1", port))
                .or_else(|error| std::net::TcpStream::connect(("::1", port)).map_err(|_| error))?;
            stream.set_nonblocking(true)?;
            Ok(stream)
        })();
        let _ = sender.send(stream);
    });
    let stream = receiver.await.map_err(|_| failed(std::io::Error::other("the thread died")))?;
    TcpStream::from_std(stream.map_err(failed)?).map_err(failed)
}
