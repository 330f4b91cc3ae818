//! Volumes.

use std::sync::Arc;

use serde_json::Value;

use crate::daemon::Daemon;
use crate::error::{Error, Result};
use crate::http::{Request, Response};

pub(crate) struct Volumes {}

impl Volumes {
    pub(crate) fn open(_config: Arc<crate::Config>, _events: Arc<crate::events::Events>) -> Result<Self> {
        Ok(Self {})
    }
}

pub(crate) async fn handle(_daemon: &Arc<Daemon>, _request: Request) -> Result<Response> {
    Err(Error::no_route())
}

/// Returns the entries for `GET /system/df`.
pub(crate) async fn disk_usage(_daemon: &Arc<Daemon>) -> Result<Vec<Value>> {
    Ok(Vec::new())
}
