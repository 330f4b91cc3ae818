//! Dispatches requests by the first segment of their path.

use futures::FutureExt;
use futures::future::BoxFuture;
use http::StatusCode;

use crate::daemon::Daemon;
use crate::error::{Error, Result};
use crate::http::{Request, Response, response};
use crate::{build, containers, images, networks, system, volumes};

pub(crate) fn route(daemon: &Daemon, request: Request) -> BoxFuture<'_, Result<Response>> {
    match request.path.split('/').next().unwrap_or_default() {
        "containers" | "exec" | "commit" => containers::handle(&daemon.containers, request).boxed(),
        "images" | "auth" | "distribution" => {
            async move { images::handle(&daemon.images, &|| daemon.containers.image_uses(), request).await }.boxed()
        }
        "networks" => {
            let change = move |name: String, change| async move {
                containers::change_network(&daemon.containers, &name, change).await
            };
            networks::handle(&daemon.networks, change, request).boxed()
        }
        "volumes" => {
            let of_projects = containers::project_volumes(&daemon.containers, &request);
            async move { volumes::handle(&daemon.volumes, of_projects.await?, request).await }.boxed()
        }
        "build" | "grpc" | "session" | "corten" => build::handle(&daemon.builds, request).boxed(),
        "info" | "version" | "events" | "system" => system::handle(daemon, request).boxed(),
        _ => std::future::ready(unimplemented_resource(&request)).boxed(),
    }
}

/// Responds like a daemon without plugins and outside a swarm.
fn unimplemented_resource(request: &Request) -> Result<Response> {
    match request.path.split('/').next().unwrap_or_default() {
        "plugins" if request.path == "plugins" => Ok(response::json(&serde_json::json!([]))),
        "plugins" if request.path.ends_with("/json") => {
            Err(Error::not_found("plugin not found: Corten has no plugins"))
        }
        "plugins" => Err(Error::new(StatusCode::NOT_IMPLEMENTED, "plugins are not supported by Corten")),
        "swarm" | "nodes" | "services" | "tasks" | "secrets" | "configs" => Err(Error::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "This node is not a swarm manager. Swarm is not supported by Corten; use `corten compose` or kubectl",
        )),
        _ => Err(Error::no_route()),
    }
}
