//! Health-check listeners for external load balancers. The node's own tells whether its service rules are current. The
//! `healthCheckNodePort` of a Service with `externalTrafficPolicy: Local` also tells whether the node has endpoints.
//!
//! Behaviour: upstream's pkg/proxy/healthcheck.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::ready;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use corten_client::Key;
use http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{Request, Response, StatusCode};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::service_cache::ServiceCache;
use crate::{Config, IpFamily};

/// Time limit for one request and its response.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum concurrent connections per listener; further ones are closed.
const MAX_CONNECTIONS: usize = 32;
/// Delay before retrying a failed bind.
const BIND_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The state that one health-check listener reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServiceHealth {
    service: Key,
    /// Number of ready endpoints on this node.
    local_endpoints: usize,
}

/// Returns the health-check port of a Service and its state; `None` if it has none.
fn plan(cache: &ServiceCache, key: &Key, node: &str) -> Option<(u16, ServiceHealth)> {
    let service = cache.get(key).filter(|service| !service.foreign)?;
    let port = service.health_port?;
    // A pod is an endpoint in each family.
    let family = service.cluster_ips.first().map_or(IpFamily::V4, |address| IpFamily::of(*address));
    let endpoints = cache.endpoints(key, family).into_iter().map(|(endpoint, _)| endpoint);
    let local = endpoints.filter(|endpoint| endpoint.ready && endpoint.node.as_deref() == Some(node));
    // An endpoint is in more than one slice if its ports have different names.
    let local = local.map(|endpoint| endpoint.address).collect::<BTreeSet<_>>().len();
    Some((port, ServiceHealth { service: key.clone(), local_endpoints: local }))
}

/// The state of this node's service rules.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NodeHealth {
    /// Whether the last attempt to write them succeeded.
    pub(crate) is_current: bool,
    /// Whether the node is about to be removed from the cluster.
    pub(crate) is_leaving: bool,
}

/// The running health-check listeners. Dropping this closes them.
pub(crate) struct HealthCheckListeners {
    /// The address that stands for all of the node's.
    any_address: IpAddr,
    node: watch::Sender<NodeHealth>,
    _node_listener: Option<AbortOnDropHandle<()>>,
    ports: BTreeMap<Key, u16>,
    listeners: BTreeMap<u16, (watch::Sender<ServiceHealth>, AbortOnDropHandle<()>)>,
}

impl HealthCheckListeners {
    /// Opens the node's listener, which reports a failure until [`Self::set_node`] is called.
    pub(crate) fn new(config: &Config) -> Self {
        let any_address = config.wildcard_address();
        let address = if config.bind_address.is_unspecified() { any_address } else { config.bind_address.into() };
        let (node, health) = watch::channel(NodeHealth::default());
        let respond = move |path: &str| node_response(path, *health.borrow());
        let listener =
            config.health_port.map(|port| listen((address, port), "--proxy-health-port".to_owned(), Arc::new(respond)));
        Self { any_address, node, _node_listener: listener, ports: BTreeMap::new(), listeners: BTreeMap::new() }
    }

    pub(crate) fn set_node(&self, health: NodeHealth) {
        self.node.send_replace(health);
    }

    /// Opens, updates and closes the listeners of the `changed` Services.
    pub(crate) fn update(&mut self, cache: &ServiceCache, changed: &BTreeSet<Key>, node: &str) {
        let before: Vec<u16> = changed.iter().filter_map(|key| self.ports.remove(key)).collect();
        for (port, health) in changed.iter().filter_map(|key| plan(cache, key, node)) {
            self.ports.insert(health.service.clone(), port);
            if let Some((existing, _)) = self.listeners.get(&port) {
                existing.send_replace(health);
            } else {
                let owner = format!("Service {}", health.service);
                let (sender, health) = watch::channel(health);
                let node = self.node.subscribe();
                let respond = move |_: &str| service_response(&health.borrow(), *node.borrow());
                self.listeners.insert(port, (sender, listen((self.any_address, port), owner, Arc::new(respond))));
            }
        }
        // A port that passed to another Service keeps its listener.
        for port in before {
            let is_used =
                |health: &watch::Sender<ServiceHealth>| self.ports.get(&health.borrow().service) == Some(&port);
            if !self.listeners.get(&port).is_some_and(|(health, _)| is_used(health)) {
                self.listeners.remove(&port);
            }
        }
    }
}

/// Computes the response for a path.
type Respond = Arc<dyn Fn(&str) -> Response<String> + Send + Sync>;

fn listen(address: (IpAddr, u16), owner: String, respond: Respond) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(serve(address, owner, respond)))
}

/// Serves health checks on `port` until the future is dropped.
async fn serve((address, port): (IpAddr, u16), owner: String, respond: Respond) {
    let mut has_warned = false;
    let listener = loop {
        match bind((address, port).into()) {
            Ok(listener) => break listener,
            Err(error) if !std::mem::replace(&mut has_warned, true) => {
                tracing::warn!(owner, port, %error, "cannot bind a health-check port; retrying");
            }
            Err(_) => {}
        }
        tokio::time::sleep(BIND_RETRY_DELAY).await;
    };
    let mut connections = JoinSet::new();
    corten_base::accept(&listener, "a health-check port", &CancellationToken::new(), |stream| {
        while connections.try_join_next().is_some() {}
        // Load balancers never need this many connections.
        if connections.len() < MAX_CONNECTIONS {
            connections.spawn(serve_connection(stream, Arc::clone(&respond)));
        }
    })
    .await;
}

fn bind(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if address.is_ipv6() {
        rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(1024)
}

async fn serve_connection(stream: TcpStream, respond: Respond) {
    let service = service_fn(move |request: Request<_>| ready(Ok::<_, Infallible>(respond(request.uri().path()))));
    let connection = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
    // The client sees any failure, so it is not logged.
    let _ = tokio::time::timeout(TIMEOUT, connection).await;
}

fn node_response(path: &str, NodeHealth { is_current, is_leaving }: NodeHealth) -> Response<String> {
    match path {
        "/healthz" => {
            response(status(is_current && !is_leaving), &json!({"healthy": is_current, "nodeEligible": !is_leaving}))
        }
        "/livez" => response(status(is_current), &json!({"healthy": is_current})),
        _ => response(StatusCode::NOT_FOUND, &json!({"error": "the paths are /healthz and /livez"})),
    }
}

fn service_response(health: &ServiceHealth, node: NodeHealth) -> Response<String> {
    let ServiceHealth { service, local_endpoints: local } = health;
    let body = json!({
        "service": {"namespace": service.namespace, "name": service.name},
        "localEndpoints": local,
        "serviceProxyHealthy": node.is_current,
    });
    let mut response = response(status(*local > 0 && node.is_current), &body);
    response.headers_mut().insert("x-load-balancing-endpoint-weight", (*local).into());
    response
}

fn status(is_healthy: bool) -> StatusCode {
    if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

fn response(status: StatusCode, body: &Value) -> Response<String> {
    let mut response = Response::new(body.to_string());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, http::HeaderValue::from_static("nosniff"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service_cache::cache_of;

    fn service(name: &str, port: u16) -> Value {
        json!({"kind": "Service", "metadata": {"namespace": "a", "name": name}, "spec": {"type": "LoadBalancer",
            "externalTrafficPolicy": "Local", "healthCheckNodePort": port}})
    }

    fn slice(name: &str, service: &str, endpoints: &[(&str, &str, bool)]) -> Value {
        let endpoint = |(address, node, ready): &(&str, &str, bool)| json!({"addresses": [address], "nodeName": node, "conditions": {"ready": ready}});
        json!({"kind": "EndpointSlice", "addressType": "IPv4", "metadata": {"namespace": "a", "name": name,
            "labels": {"kubernetes.io/service-name": service}}, "endpoints": endpoints.iter().map(endpoint).collect::<Vec<_>>()})
    }

    #[test]
    fn counts_ready_local_endpoints() {
        let cache = cache_of(&[
            service("web", 31000),
            slice(
                "web-1",
                "web",
                &[("10.42.0.2", "here", true), ("10.42.0.3", "here", false), ("10.42.1.2", "there", true)],
            ),
            slice("web-2", "web", &[("10.42.0.2", "here", true), ("10.42.0.4", "here", true)]),
            service("empty", 31001),
            service("unasked", 0),
        ]);
        let found: Vec<String> = ["web", "empty", "unasked", "absent"]
            .into_iter()
            .filter_map(|name| plan(&cache, &Key::new("a", name), "here"))
            .map(|(port, health)| {
                let status = service_response(&health, NodeHealth { is_current: true, is_leaving: false }).status();
                format!("{port} {} {} {}", health.service, health.local_endpoints, status.as_u16())
            })
            .collect();
        assert_eq!(found, ["31000 a/web 2 200", "31001 a/empty 0 503"]);
    }

    #[test]
    fn outdated_rules_fail_every_check_and_a_leaving_node_only_healthz() {
        let statuses = |is_current, is_leaving| {
            let node = NodeHealth { is_current, is_leaving };
            let service = service_response(&ServiceHealth { service: Key::new("a", "web"), local_endpoints: 1 }, node);
            [node_response("/healthz", node), node_response("/livez", node), service].map(|it| it.status().as_u16())
        };
        assert_eq!(statuses(true, false), [200, 200, 200]);
        assert_eq!(statuses(true, true), [503, 200, 200]);
        assert_eq!(statuses(false, false), [503, 503, 503]);
    }
}
