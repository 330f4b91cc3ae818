//! gRPC client of a CRI runtime.

use std::path::Path;
use std::time::Duration;

use corten_agent::ports::PortError;
use corten_grpc::cri::image_service_client::ImageServiceClient;
use corten_grpc::cri::runtime_service_client::RuntimeServiceClient;
use corten_grpc::tonic::transport::Channel;
use corten_grpc::tonic::{Code, Response, Status};

/// Timeout of a call, matching upstream's longest. Only pulls and exec have no timeout.
const CALL_TIMEOUT: Duration = Duration::from_secs(240);
/// Maximum response size in bytes, as upstream.
const MAX_MESSAGE_SIZE: usize = 16 << 20;

/// Clients of the runtime service and the image service.
#[derive(Clone)]
pub(crate) struct Client {
    runtime: RuntimeServiceClient<Channel>,
    images: ImageServiceClient<Channel>,
}

impl Client {
    /// Creates a client that connects lazily and reconnects after a runtime restart.
    pub(crate) fn new(runtime: &Path, images: &Path) -> Self {
        let channel = corten_grpc::connect(runtime);
        let for_images = if images == runtime { channel.clone() } else { corten_grpc::connect(images) };
        Self {
            runtime: RuntimeServiceClient::new(channel).max_decoding_message_size(MAX_MESSAGE_SIZE),
            images: ImageServiceClient::new(for_images).max_decoding_message_size(MAX_MESSAGE_SIZE),
        }
    }

    /// Returns a client for one call. Clones share the connection.
    pub(crate) fn runtime(&self) -> RuntimeServiceClient<Channel> {
        self.runtime.clone()
    }

    pub(crate) fn images(&self) -> ImageServiceClient<Channel> {
        self.images.clone()
    }
}

/// Awaits a call. Any failure, including NotFound, becomes an error with the given reason.
pub(crate) async fn call_required<T>(
    reason: &'static str,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, PortError> {
    call_optional(reason, call)
        .await?
        .ok_or_else(|| PortError { reason, message: "not found in the container runtime".to_owned() })
}

/// Awaits a call, mapping NotFound to `None`.
pub(crate) async fn call_optional<T>(
    reason: &'static str,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<Option<T>, PortError> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(Ok(response)) => Ok(Some(response.into_inner())),
        Ok(Err(status)) if status.code() == Code::NotFound => Ok(None),
        Ok(Err(status)) => Err(to_port_error(reason, &status)),
        Err(_) => {
            let message = format!("the container runtime did not respond within {} s", CALL_TIMEOUT.as_secs());
            Err(PortError { reason, message })
        }
    }
}

/// Converts a gRPC status to an error: the runtime's message, or the transport error if it is unreachable.
pub(crate) fn to_port_error(reason: &'static str, status: &Status) -> PortError {
    let message = match status.code() {
        Code::Unavailable => format!("the container runtime is unreachable: {}", corten_base::chain(status)),
        _ => status.message().to_owned(),
    };
    PortError { reason, message }
}
