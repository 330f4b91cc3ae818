//! Health check of the CRI runtime.

use std::time::Duration;

use corten_agent::ports::PortError;
use corten_grpc::cri::StatusRequest;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::client::{Client, to_port_error};
use crate::info::not_ready_reason;

/// Timeout of a status call; a healthy runtime responds immediately.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a runtime may be unresponsive before it counts as down, as upstream. Its pods keep running while it
/// restarts.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

/// Runtime health checker.
pub(crate) struct Health {
    client: Client,
    /// Time of the last response.
    last_response: Mutex<Instant>,
}

impl Health {
    pub(crate) fn new(client: Client) -> Self {
        Self { client, last_response: Mutex::new(Instant::now()) }
    }

    /// Checks the runtime. Errors use the kubelet's wording.
    pub(crate) async fn check(&self) -> Result<(), PortError> {
        let result = timeout(STATUS_TIMEOUT, self.client.runtime().status(StatusRequest { verbose: false })).await;
        let mut last_response = self.last_response.lock();
        let why = match result {
            Ok(Ok(response)) => {
                *last_response = Instant::now();
                not_ready_reason(&response.into_inner().status.unwrap_or_default())
            }
            _ if last_response.elapsed() < GRACE_PERIOD => None,
            Ok(Err(status)) => Some(format!("container runtime is down: {}", to_port_error("", &status).message)),
            Err(_) => Some("container runtime is down: status request timed out".to_owned()),
        };
        why.map_or(Ok(()), |message| Err(PortError { reason: "RuntimeError", message }))
    }
}
