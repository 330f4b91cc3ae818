//! The failures that the routes of many features have.

use corten_api::status::Status;
use corten_apiserver::RouteRequest;
use http::Method;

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

/// Fails with a 405 unless the request has one of these methods.
pub fn require_method(request: &RouteRequest, methods: &[Method]) -> Result<(), Status> {
    methods.contains(&request.method).ok_or_else(Status::method_not_allowed)
}

/// Fails with a 404 if the request has a path below its route.
pub fn require_no_path(request: &RouteRequest) -> Result<(), Status> {
    request.path.is_empty().ok_or_else(Status::no_such_path)
}

/// Runs a change as a task, so that it does not stop halfway if its client goes away.
pub async fn uninterrupted<T: Send + 'static>(
    change: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    tokio::spawn(change).await.map_err(Status::internal)?
}
