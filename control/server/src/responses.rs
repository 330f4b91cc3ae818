//! The failures that the routes of many features have.

use corten_api::status::Status;

/// Returns a 403.
pub fn forbidden(message: impl Into<String>) -> Status {
    Status::failure(403, "Forbidden", message)
}

/// Returns a 409.
pub fn conflict(message: impl Into<String>) -> Status {
    Status::failure(409, "Conflict", message)
}

/// Returns a 503 with an error and its causes.
pub fn unavailable(error: impl Into<anyhow::Error>) -> Status {
    Status::failure(503, "ServiceUnavailable", format!("{:#}", error.into()))
}

/// Runs a change as a task, so that it does not stop halfway if its client goes away.
pub async fn uninterrupted<T: Send + 'static>(
    change: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    tokio::spawn(change).await.map_err(Status::internal)?
}
