//! The routes of containers and exec instances.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Method, StatusCode};
use serde_json::json;

use super::container::{Condition, Container};
use super::{
    Containers, archive, attach, create, exec, inspect, lifecycle, logs, projects, remove, spec, start, stats, update,
    validate,
};
use crate::error::{Error, Result};
use crate::http::{Request, Response, response};

pub(crate) async fn handle(containers: &Arc<Containers>, request: Request) -> Result<Response> {
    let (method, path) = (request.method.clone(), request.path.clone());
    // A container name may have its leading slash.
    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    if let ["containers", name, action @ ..] = &segments[..]
        && (method == Method::DELETE || !action.is_empty())
        && containers.find(name).is_err()
        && let Some(record) = projects::find(containers, &request, name).await?
    {
        return projects::handle(containers, record, action, request).boxed().await;
    }
    match (method.as_str(), &segments[..]) {
        ("GET", ["containers", "json"]) => inspect::list(containers, request).boxed(),
        ("POST", ["containers", "create"]) => create::handle(containers, request).boxed(),
        ("POST", ["commit"]) => super::commit::handle(containers, request).boxed(),
        ("POST", ["containers", "prune"]) => remove::prune(containers, request).boxed(),
        ("DELETE", ["containers", name]) => remove::handle(containers, containers.find(name)?, request).boxed(),
        ("GET", ["containers", name, "attach", "ws"]) => {
            attach::handle(containers, containers.find(name)?, request).boxed()
        }
        ("DELETE", ["containers", name, alias]) if request.flag("link") => {
            super::links::remove(containers.find(name)?, alias).boxed()
        }
        (_, ["containers", _, "checkpoints", ..]) => return Err(Error::unsupported("checkpointing")),
        (method, ["containers", name, action]) => route(containers, containers.find(name)?, (method, action), request)?,
        ("POST", ["exec", id, "start"]) => exec::start(containers, id, request).boxed(),
        ("POST", ["exec", id, "resize"]) => exec::resize(containers, id, request).boxed(),
        ("GET", ["exec", id, "json"]) => return exec::inspect(containers, id),
        _ => return Err(Error::no_route()),
    }
    .await
}

fn route<'a>(
    containers: &'a Arc<Containers>,
    container: Arc<Container>,
    route: (&str, &str),
    request: Request,
) -> Result<BoxFuture<'a, Result<Response>>> {
    Ok(match route {
        ("GET", "json") => async move { inspect::describe(containers, &container.snapshot(), request).await }.boxed(),
        ("GET", "logs") => std::future::ready(logs::handle(&container, &request)).boxed(),
        ("GET", "stats") => stats::handle(containers, container, request).boxed(),
        ("GET", "top") => stats::top(containers, container, request).boxed(),
        ("GET", "changes") => archive::changes(containers, container).boxed(),
        ("GET", "export") => archive::export(containers, container).boxed(),
        ("GET" | "HEAD", "archive") => archive::get(containers, container, request).boxed(),
        ("PUT", "archive") => archive::put(containers, container, request).boxed(),
        ("POST", "attach") => attach::handle(containers, container, request).boxed(),
        ("POST", "resize") => attach::resize(containers, container, request).boxed(),
        ("POST", "exec") => exec::create(containers, container, request).boxed(),
        ("POST", "update") => update::handle(containers, container, request).boxed(),
        ("POST", "rename") => update::rename(containers, container, request).boxed(),
        ("POST", "wait") => std::future::ready(wait(&container, &request)).boxed(),
        ("POST", action) => change_state(containers, container, action.to_owned(), request).boxed(),
        _ => return Err(Error::no_route()),
    })
}

async fn change_state(
    containers: &Arc<Containers>,
    container: Arc<Container>,
    action: String,
    mut request: Request,
) -> Result<Response> {
    let (signal, timeout) = (request.param("signal").map(spec::signal).transpose()?, request.number("t")?);
    let is_changed = match action.as_str() {
        "start" if request.param("checkpoint").is_some() => return Err(Error::unsupported("checkpointing")),
        "start" if validate::is_set(&request.json().await?) => {
            return Err(Error::bad_request(
                "starting a container with a non-empty request body was removed in API 1.24",
            ));
        }
        "start" => start::by_user(containers, &container).await?,
        "stop" => lifecycle::stop(containers, &container, signal, timeout).await?,
        "restart" => lifecycle::restart(containers, &container, signal, timeout).await.map(|()| true)?,
        "kill" => lifecycle::kill(containers, &container, signal.unwrap_or(libc::SIGKILL)).await.map(|()| true)?,
        "pause" | "unpause" => lifecycle::set_paused(containers, &container, action == "pause").await.map(|()| true)?,
        _ => return Err(Error::no_route()),
    };
    Ok(response::empty(if is_changed { StatusCode::NO_CONTENT } else { StatusCode::NOT_MODIFIED }))
}

/// Sends the headers at once: clients start the container only when they know that the wait is registered.
fn wait(container: &Container, request: &Request) -> Result<Response> {
    let exit = container.wait(match request.param("condition") {
        None | Some("not-running") => Condition::NotRunning,
        Some("next-exit") => Condition::NextExit,
        Some("removed") => Condition::Removed,
        Some(other) => return Err(Error::bad_request(format!("invalid condition: {other:?}"))),
    });
    let (response, body) = response::stream(response::JSON);
    tokio::spawn(async move {
        tokio::select! {
            Ok(code) = exit => drop(body.send_json(&json!({"StatusCode": code})).await),
            () = body.closed() => {}
        }
    });
    Ok(response)
}
