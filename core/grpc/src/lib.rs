//! gRPC protocols: those between a node and its runtimes and plugins, over Unix sockets, and etcd's.
//!
//! Messages and services are generated from the files in `proto/`, which contain only the protocols' names and field
//! numbers. [`connect`] creates a client channel, and [`listen`] a server's listener.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use hyper_util::rt::TokioIo;
use tokio::net::{UnixListener, UnixStream};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::{Channel, Endpoint};

pub use tonic;

/// Container Runtime Interface (`runtime.v1`).
#[allow(clippy::all)]
pub mod cri {
    tonic::include_proto!("runtime.v1");
}

/// Container Storage Interface (`csi`, v1).
#[allow(clippy::all)]
pub mod csi {
    tonic::include_proto!("csi.v1");
}

/// Device plugin API (`deviceplugin`, v1beta1).
#[allow(clippy::all)]
pub mod device_plugin {
    tonic::include_proto!("v1beta1");
}

/// etcd's v3 API (`etcdserverpb`).
#[allow(clippy::all)]
pub mod etcd {
    tonic::include_proto!("etcdserverpb");
}

/// Pod resources API, which reports device assignments (`podresources`, v1).
#[allow(clippy::all)]
pub mod pod_resources {
    tonic::include_proto!("v1");
}

/// Plugin registration API (`pluginregistration`, v1).
#[allow(clippy::all)]
pub mod registration {
    tonic::include_proto!("pluginregistration");
}

/// Returns a channel to the server on `socket`. It connects on the first call and reconnects after a server restart;
/// calls fail with `Unavailable` while the server is down.
pub fn connect(socket: &Path) -> Channel {
    let socket = socket.to_owned();
    endpoint().connect_with_connector_lazy(tower::service_fn(move |_| {
        let socket = socket.clone();
        async move { UnixStream::connect(socket).await.map(TokioIo::new) }
    }))
}

/// Like [`connect`], for a socket in a directory where others can create symlinks. For each connection `open` resolves
/// the socket to an `O_PATH` descriptor, and the channel connects to exactly that file.
pub fn connect_to(open: impl Fn() -> io::Result<OwnedFd> + Send + Sync + 'static) -> Channel {
    endpoint().connect_with_connector_lazy(tower::service_fn(move |_| {
        let found = open();
        async move {
            let socket = found?;
            UnixStream::connect(format!("/proc/self/fd/{}", socket.as_raw_fd())).await.map(TokioIo::new)
        }
    }))
}

fn endpoint() -> Endpoint {
    // The host is sent as each request's `:authority`, which servers expect to be a host name.
    Endpoint::from_static("http://localhost")
}

/// Listens on `socket`, for `Server::serve_with_incoming`. Replaces any stale file at that path.
///
/// # Errors
/// If the directory is missing or not writable.
pub fn listen(socket: &Path) -> io::Result<UnixListenerStream> {
    match std::fs::remove_file(socket) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(UnixListenerStream::new(UnixListener::bind(socket)?)),
    }
}
