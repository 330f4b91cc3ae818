//! CRI server that exposes this node's containers to `crictl` and similar clients.
//!
//! Read-only calls, exec, streaming and image calls work with any backing runtime. Clients can also create their own
//! sandboxes (`sandboxes`). The agent's pods cannot be modified, because the agent would immediately recreate what a
//! client stops.

mod images;
mod runtime;
mod sandboxes;
mod stream_tokens;
mod view;

use std::path::PathBuf;
use std::sync::Arc;

use corten_agent::Lookup;
use corten_agent::ports::{Images, PodState, PortError};
use corten_base::Clock;
use corten_grpc::cri::image_service_server::ImageServiceServer;
use corten_grpc::cri::runtime_service_server::RuntimeServiceServer;
use corten_grpc::tonic::{self, Status};
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::sync::CancellationToken;

pub use images::in_use;
pub use sandboxes::{CriSandboxDeps, CriSandboxes};
pub use stream_tokens::StreamTokens;

use view::CriPodView;

/// State of the CRI server. Clones share it.
#[derive(Clone)]
pub struct Server {
    /// The agent's pods and their runtime.
    pub lookup: Lookup,
    /// Sandboxes created through this server; `None` if creating them is not supported.
    pub sandboxes: Option<Arc<CriSandboxes>>,
    /// Image store.
    pub images: Arc<dyn Images>,
    /// Runtime name and version, such as `corten://0.1.0`.
    pub version: String,
    /// Single-use tokens for streaming requests, which a separate server handles.
    pub stream_tokens: StreamTokens<(Lookup, String)>,
    /// Clock.
    pub clock: Clock,
    /// Directory of the image store.
    pub image_dir: PathBuf,
}

impl Server {
    /// Serves until `cancel` fires. Any client with access to the socket can run commands in every container.
    ///
    /// # Errors
    /// If the socket fails.
    pub async fn serve(self, listener: UnixListener, cancel: CancellationToken) -> Result<(), tonic::transport::Error> {
        tonic::transport::Server::builder()
            .add_service(RuntimeServiceServer::new(self.clone()))
            .add_service(ImageServiceServer::new(self))
            .serve_with_incoming_shutdown(UnixListenerStream::new(listener), cancel.cancelled_owned())
            .await
    }
}

/// A pod on this node.
struct Pod {
    /// CRI representation.
    view: CriPodView,
    /// State reported by the runtime.
    state: PodState,
    /// Whether it was created through this server.
    is_cri_sandbox: bool,
}

fn status(error: PortError) -> Status {
    match error.reason {
        "ContainerNotFound" | "PodNotFound" => Status::not_found(error.message),
        "InvalidImageName" => Status::invalid_argument(error.message),
        _ => Status::unknown(error.message),
    }
}

fn no_sandbox(id: &str) -> Status {
    Status::not_found(format!("there is no pod sandbox {id:?}"))
}

fn no_container(id: &str) -> Status {
    Status::not_found(format!("there is no container {id:?}"))
}
