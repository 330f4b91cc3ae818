//! Health check of the CRI runtime.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use corten_agent::ports::PortError;
use corten_grpc::cri::StatusRequest;
use tokio::time::{Instant, timeout};

use crate::client::{Client, failed};
use crate::info::unready;

/// Timeout of a status call; a healthy runtime responds immediately.
const SOON: Duration = Duration::from_secs(2);
/// How long a runtime may be unresponsive before it counts as down, as upstream. Its pods keep running while it
/// restarts.
const RESTART: Duration = Duration::from_secs(30);

/// Runtime health checker.
pub(crate) struct Health {
    client: Client,
    /// Time of the last response.
    heard: Mutex<Instant>,
}

impl Health {
    pub(crate) fn new(client: Client) -> Self {
        Self { client, heard: Mutex::new(Instant::now()) }
    }

    /// Checks the runtime. Errors use the kubelet's wording.
    pub(crate) async fn check(&self) -> Result<(), PortError> {
        let told = timeout(SOON, self.client.runtime().status(StatusRequest { verbose: false })).await;
        let mut heard = self.heard.lock().unwrap_or_else(PoisonError::into_inner);
        let why = match told {
            Ok(Ok(told)) => {
                *heard = Instant::now();
                unready(&told.into_inner().status.unwrap_or_default())
            }
            _ if heard.elapsed() < RESTART => None,
            Ok(Err(status)) => Some(format!("container runtime is down: {}", failed("", &status).message)),
            Err(_) => Some("container runtime is down: status request timed out".to_owned()),
        };
        why.map_or(Ok(()), |message| Err(PortError { reason: "RuntimeError", message }))
    }
}
