//! Health-check listeners for Services with `externalTrafficPolicy: Local`. Load balancers query `healthCheckNodePort`
//! to learn whether this node has endpoints.
//!
//! Behaviour: upstream's pkg/proxy/healthcheck/service_health.go.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::time::Duration;

use corten_client::Key;
use http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{Response, StatusCode};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::service_cache::ServiceCache;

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
    let port = cache.get(key).filter(|service| !service.foreign)?.health_port?;
    let endpoints = cache.slices(key).flat_map(|slice| &slice.endpoints);
    let local = endpoints.filter(|endpoint| endpoint.ready && endpoint.node.as_deref() == Some(node));
    // An endpoint is in more than one slice if its ports have different names.
    let local = local.map(|endpoint| endpoint.address).collect::<BTreeSet<_>>().len();
    Some((port, ServiceHealth { service: key.clone(), local_endpoints: local }))
}

/// The running health-check listeners. Dropping this closes them.
#[derive(Default)]
pub(crate) struct HealthCheckListeners {
    ports: BTreeMap<Key, u16>,
    listeners: BTreeMap<u16, (watch::Sender<ServiceHealth>, AbortOnDropHandle<()>)>,
}

impl HealthCheckListeners {
    /// Opens, updates and closes the listeners of the `changed` Services.
    pub(crate) fn update(&mut self, cache: &ServiceCache, changed: &BTreeSet<Key>, node: &str) {
        let before: Vec<u16> = changed.iter().filter_map(|key| self.ports.remove(key)).collect();
        for (port, health) in changed.iter().filter_map(|key| plan(cache, key, node)) {
            self.ports.insert(health.service.clone(), port);
            if let Some((existing, _)) = self.listeners.get(&port) {
                existing.send_replace(health);
            } else {
                let (sender, health) = watch::channel(health);
                let serving = AbortOnDropHandle::new(tokio::spawn(serve(port, health)));
                self.listeners.insert(port, (sender, serving));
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

/// Serves health checks on `port` until the future is dropped.
async fn serve(port: u16, health: watch::Receiver<ServiceHealth>) {
    let listener = loop {
        match TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await {
            Ok(listener) => break listener,
            Err(error) => {
                let service = health.borrow().service.clone();
                tracing::warn!(%service, port, %error, "cannot bind the health-check node port; retrying");
                tokio::time::sleep(BIND_RETRY_DELAY).await;
            }
        }
    };
    let mut connections = JoinSet::new();
    corten_base::accept(&listener, "a health-check node port", &CancellationToken::new(), |stream| {
        while connections.try_join_next().is_some() {}
        // Load balancers never need this many connections.
        if connections.len() < MAX_CONNECTIONS {
            connections.spawn(serve_connection(stream, health.clone()));
        }
    })
    .await;
}

async fn serve_connection(stream: TcpStream, health: watch::Receiver<ServiceHealth>) {
    let service = service_fn(move |_| {
        let response = response(&health.borrow());
        async move { Ok::<_, Infallible>(response) }
    });
    let connection = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
    // The client sees any failure, so it is not logged.
    let _ = tokio::time::timeout(TIMEOUT, connection).await;
}

fn response(health: &ServiceHealth) -> Response<String> {
    let ServiceHealth { service, local_endpoints: local } = health;
    let body = serde_json::json!({
        "service": {"namespace": service.namespace, "name": service.name},
        "localEndpoints": local,
        "serviceProxyHealthy": true,
    });
    let mut response = Response::new(body.to_string());
    *response.status_mut() = if *local > 0 { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, http::HeaderValue::from_static("nosniff"));
    headers.insert("x-load-balancing-endpoint-weight", (*local).into());
    response
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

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
                format!("{port} {} {} {}", health.service, health.local_endpoints, response(&health).status().as_u16())
            })
            .collect();
        assert_eq!(found, ["31000 a/web 2 200", "31001 a/empty 0 503"]);
    }
}
