//! Builds: `POST /build` and the BuildKit endpoints.

use std::sync::Arc;

use serde_json::Value;

use crate::daemon::Daemon;
use crate::error::{Error, Result};
use crate::http::{Request, Response};

/// The builder, which is opened on first use, and the sessions of clients.
#[derive(Default)]
pub(crate) struct Builds {}

pub(crate) async fn handle(_daemon: &Arc<Daemon>, _request: Request) -> Result<Response> {
    Err(Error::no_route())
}

/// Returns the entries for `GET /system/df`.
pub(crate) async fn disk_usage(_daemon: &Arc<Daemon>) -> Result<Vec<Value>> {
    Ok(Vec::new())
}
