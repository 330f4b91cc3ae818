//! The sockets of `RUN --mount=type=ssh`.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::{StreamExt, stream};
use tokio::net::UnixListener;
use tokio_util::task::AbortOnDropHandle;

use super::Build;
use super::mounts::set_access;
use crate::files::create_private_directory;
use crate::plan::Access;
use crate::{Error, Result};

const MAX_CONNECTIONS: usize = 64;
const SOCKET_NAME: &str = "socket";

impl Build {
    /// Creates a socket in a new directory. Returns its path, and the task that relays its connections to the client.
    pub(super) async fn serve_ssh_agent(
        self: &Arc<Self>,
        id: &str,
        directory: PathBuf,
        access: Access,
    ) -> Result<(PathBuf, AbortOnDropHandle<()>)> {
        let path = directory.join(SOCKET_NAME);
        let listener = self.blocking(move |_| {
            create_private_directory(&directory)?;
            listen(&directory, access).map_err(Error::context("cannot create the socket of an SSH agent"))
        });
        let connections = stream::unfold(listener.await?, |listener| async {
            listener.accept().await.ok().map(|(connection, _)| (connection, listener))
        });
        let (client, id) = (Arc::clone(&self.client), id.to_owned());
        let task = tokio::spawn(async move {
            connections
                .for_each_concurrent(MAX_CONNECTIONS, |connection| client.forward_ssh_agent(&id, connection))
                .await;
        });
        Ok((path, AbortOnDropHandle::new(task)))
    }
}

fn listen(directory: &Path, access: Access) -> io::Result<UnixListener> {
    // The full path is too long for a socket address.
    let opened = File::open(directory)?;
    let listener = UnixListener::bind(format!("/proc/self/fd/{}/{SOCKET_NAME}", opened.as_raw_fd()))?;
    set_access(&directory.join(SOCKET_NAME), access).map(|()| listener)
}
