//! `corten stop` and `corten rm`.

use std::process::ExitCode;

use anyhow::Result;
use futures::{StreamExt, stream};
use http::StatusCode;

use super::container_path;
use crate::{ApiError, Client};

const MAX_PARALLEL_REQUESTS: usize = 50;

/// The arguments of `corten stop`.
#[derive(clap::Args)]
pub struct Stop {
    /// Seconds to wait before killing a container; -1 waits forever [default: the container's, or 10]
    #[arg(short, long, alias = "time", value_name = "SECONDS", allow_negative_numbers = true)]
    timeout: Option<i32>,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

impl Stop {
    /// Stops the containers, and prints their names.
    pub async fn run(&self, client: &Client) -> ExitCode {
        for_each(&self.containers, async |name| {
            let timeout = self.timeout.map(|seconds| seconds.to_string()).unwrap_or_default();
            client.post(&container_path(name, "/stop")?).query("t", timeout).send().await.map(|_| true)
        })
        .await
    }
}

/// The arguments of `corten rm`.
#[derive(clap::Args)]
pub struct Remove {
    /// Kill running containers, and ignore missing ones
    #[arg(short, long)]
    force: bool,
    /// Also remove the containers' anonymous volumes
    #[arg(short, long)]
    volumes: bool,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

impl Remove {
    /// Removes the containers, and prints their names.
    pub async fn run(&self, client: &Client) -> ExitCode {
        let is_missing = |error: &ApiError| error.status == StatusCode::NOT_FOUND;
        for_each(&self.containers, async |name| {
            let request = client.delete(&container_path(name, "")?).query("force", self.force).query("v", self.volumes);
            match request.send().await {
                Err(error) if self.force && error.downcast_ref().is_some_and(is_missing) => Ok(false),
                result => result.map(|_| true),
            }
        })
        .await
    }
}

/// Applies `action` to all containers concurrently, and prints the names for which it returns true.
async fn for_each(names: &[String], action: impl AsyncFn(&str) -> Result<bool>) -> ExitCode {
    let action = &action;
    let results = stream::iter(names).map(|name| async move { (name, action(name).await) });
    let (mut results, mut code) = (results.buffered(MAX_PARALLEL_REQUESTS), ExitCode::SUCCESS);
    while let Some((name, result)) = results.next().await {
        match result {
            Ok(true) => say!("{name}"),
            Ok(false) => {}
            Err(error) => {
                eprintln!("error: {error:#}");
                code = ExitCode::FAILURE;
            }
        }
    }
    code
}
