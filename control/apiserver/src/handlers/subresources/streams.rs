//! Logs, listening sockets, exec, attach and port-forward, proxied to the kubelet of the pod's node.

use corten_api::api::core::v1::{Node, Pod};
use corten_api::names::Names;
use corten_api::status::Status;
use corten_kinds::Subresource;
use futures::StreamExt;
use http::header::UPGRADE;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use http_body_util::{BodyExt, Limited};

use super::exec_user;
use crate::handlers::proxy::splice_upgraded;
use crate::http::request::Request;
use crate::http::response::{self, Response};
use crate::http::route::Target;
use crate::kubelet::{self, NodeDialer};
use crate::storage::{self, Storage};

const MAX_INSPECTION_BYTES: usize = 128 << 10;

/// The kind of a log request's query parameters.
static LOG_OPTIONS: Names = Names::new("", "v1", "PodLogOptions", "");

/// `pods/log`, as a body or over a WebSocket.
pub(crate) async fn logs(
    storage: &Storage,
    dialer: &dyn NodeDialer,
    request: Request,
    target: &Target,
) -> Result<Response, Status> {
    let pod: Pod = storage.get(target)?;
    let container = select_container(&pod, request.query.get("container"))?;
    for name in ["tailLines", "limitBytes", "sinceSeconds"] {
        let min = i64::from(name != "tailLines");
        if let Some(number) = request.query.number(name)?.filter(|number| *number < min) {
            let mut errs = corten_api::field::FieldErrors::default();
            errs.invalid(
                name,
                number,
                if min == 0 { "must be greater than or equal to 0" } else { "must be greater than 0" },
            );
            return Err(Status::invalid(&LOG_OPTIONS, target.name(), &errs));
        }
    }
    // As upstream, the log of a pod that is not scheduled is empty.
    let Some(node) = assigned_node(storage, &pod)? else { return Ok(response::empty(StatusCode::NO_CONTENT)) };
    let path = format!("/containerLogs/{}/{container}{}", pod_path(&pod), query(&request));
    if request.header(UPGRADE).is_some_and(|protocol| protocol.eq_ignore_ascii_case("websocket")) {
        return connect(dialer, request, &node, &path).await;
    }
    let response = kubelet::send(dialer, &node, Method::GET, &path, &HeaderMap::new()).await?;
    let (parts, incoming) = response.into_parts();
    if parts.status != StatusCode::OK {
        return Err(kubelet_error(
            parts.status,
            incoming.collect().await.map(|body| body.to_bytes()).unwrap_or_default().as_ref(),
        ));
    }
    // The stream ends with the kubelet's, even on error: a log stream cannot report one.
    let chunks = http_body_util::BodyStream::new(incoming)
        .filter_map(|frame| std::future::ready(frame.ok().and_then(|frame| frame.into_data().ok())));
    Ok(response::new(StatusCode::OK, HeaderValue::from_static("text/plain"), response::stream(chunks)))
}

/// `pods/log?ASPECT=true`: the node's view of a pod's sockets or data. Nothing of the request is forwarded.
pub(super) async fn inspect(
    storage: &Storage,
    dialer: &dyn NodeDialer,
    target: &Target,
    aspect: &str,
) -> Result<Response, Status> {
    let pod: Pod = storage.get(target)?;
    let node = assigned_node(storage, &pod)?.ok_or_else(|| Status::bad_request("the pod has no node"))?;
    let path = format!("/{aspect}/{}", pod_path(&pod));
    let (parts, body) = kubelet::send(dialer, &node, Method::GET, &path, &HeaderMap::new()).await?.into_parts();
    let body = Limited::new(body, MAX_INSPECTION_BYTES).collect().await;
    let body = body.map_err(|error| Status::internal(error.to_string()))?.to_bytes();
    if parts.status != StatusCode::OK {
        return Err(kubelet_error(parts.status, &body));
    }
    Ok(response::new(StatusCode::OK, HeaderValue::from_static("application/json"), response::full(body)))
}

/// `pods/exec`, `pods/attach`, `pods/portforward`: an upgraded connection, copied both ways.
pub(crate) async fn stream(
    storage: &Storage,
    dialer: &dyn NodeDialer,
    request: Request,
    target: &Target,
    subresource: Subresource,
) -> Result<Response, Status> {
    let pod: Pod = storage.get(target)?;
    let mut path = match subresource {
        Subresource::PortForward => format!("/portForward/{}", pod_path(&pod)),
        _ => {
            let container = select_container(&pod, request.query.get("container"))?;
            let verb = if subresource == Subresource::Exec { "exec" } else { "attach" };
            if subresource == Subresource::Exec {
                if request.query.all(exec_user::command_parameter(&request.query)).is_empty() {
                    return Err(Status::bad_request("you must specify at least 1 command for the container"));
                }
                exec_user::check(storage, &request.query, &pod, &container)?;
            }
            format!("/{verb}/{}/{container}", pod_path(&pod))
        }
    };
    path.push_str(&query(&request));
    let node = assigned_node(storage, &pod)?;
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let node = node.ok_or_else(|| Status::bad_request(format!("pod {name} does not have a host assigned")))?;
    connect(dialer, request, &node, &path).await
}

/// Proxies an upgraded connection to a node's kubelet.
async fn connect(dialer: &dyn NodeDialer, request: Request, node: &Node, path: &str) -> Result<Response, Status> {
    let Some(upgrade) = request.upgrade else {
        return Err(Status::bad_request(
            "you must request an upgrade: unable to upgrade: missing upgrade headers in request",
        ));
    };
    let mut response = kubelet::send(dialer, node, request.method.clone(), path, &request.headers).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        let (parts, incoming) = response.into_parts();
        let bytes = incoming.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
        return Err(kubelet_error(parts.status, &bytes));
    }
    Ok(splice_upgraded(upgrade, &request.extensions, &mut response))
}

fn pod_path(pod: &Pod) -> String {
    let part = |text: &Option<String>| text.clone().unwrap_or_default();
    format!("{}/{}", part(&pod.metadata.namespace), part(&pod.metadata.name))
}

/// Selects the container: the requested one, the annotated default, or the only regular one.
fn select_container(pod: &Pod, requested: Option<&str>) -> Result<String, Status> {
    const DEFAULT: &str = "kubectl.kubernetes.io/default-container";
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let spec = pod.spec.clone().unwrap_or_default();
    let regular: Vec<&str> = spec.containers.iter().map(|container| container.name.as_str()).collect();
    let init = spec.init_containers.iter().flatten().map(|container| container.name.as_str());
    let ephemeral = spec.ephemeral_containers.iter().flatten().map(|container| container.name.as_str());
    let all: Vec<&str> = init.chain(regular.iter().copied()).chain(ephemeral).collect();
    let annotated = pod.metadata.annotations.as_ref().and_then(|all| all.get(DEFAULT));
    match (requested, annotated, regular.as_slice()) {
        (Some(requested), ..) if all.contains(&requested) => Ok(requested.to_owned()),
        (Some(requested), ..) => Err(Status::bad_request(format!("container {requested} is not valid for pod {name}"))),
        (None, Some(default), _) if regular.contains(&default.as_str()) => Ok(default.clone()),
        (None, _, [only]) => Ok((*only).to_owned()),
        (None, ..) => Err(Status::bad_request(format!(
            "a container name must be specified for pod {name}, choose one of: [{}]",
            all.join(" ")
        ))),
    }
}

/// Returns the pod's node, or `None` if the pod is not scheduled.
fn assigned_node(storage: &Storage, pod: &Pod) -> Result<Option<Node>, Status> {
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.clone()).unwrap_or_default();
    if node.is_empty() {
        return Ok(None);
    }
    let found = storage::find(&storage.snapshot(), "minions", None, &node)?;
    found.map(Some).ok_or_else(|| Status::not_found(&Names::new("", "v1", "Node", "nodes"), &node))
}

/// Returns the query string for the kubelet, without `container`, which is in the path.
fn query(request: &Request) -> String {
    let pairs = request.uri.query().unwrap_or_default().split('&');
    let forwarded: Vec<&str> = pairs.filter(|pair| !pair.is_empty() && !pair.starts_with("container=")).collect();
    if forwarded.is_empty() { String::new() } else { format!("?{}", forwarded.join("&")) }
}

/// Converts a kubelet error response to a `Status`.
fn kubelet_error(code: StatusCode, body: &[u8]) -> Status {
    let message = String::from_utf8_lossy(body).trim().to_owned();
    match code.as_u16() {
        404 => Status::failure(404, "NotFound", message),
        429 => Status::failure(429, "TooManyRequests", message),
        400..500 => Status::bad_request(message),
        _ => Status::internal(message),
    }
}
