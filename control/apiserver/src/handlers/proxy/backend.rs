//! Resolution of a pod, service or node to a proxy backend.

use std::net::{IpAddr, SocketAddr};

use corten_api::Typed;
use corten_api::api::core::v1::{Node, Pod, Service};
use corten_api::api::discovery::v1::{Endpoint, EndpointSlice};
use corten_api::ip_family::keep_one_family;
use corten_api::status::Status;
use corten_kinds::ProxyTarget;

use crate::http::route::Target;
use crate::storage::{self, Storage};

/// The server that a request is forwarded to.
pub(super) enum Backend {
    /// An address, with TLS or without.
    Address { address: SocketAddr, tls: bool },
    /// A node's kubelet, reached through the dialer.
    Kubelet(Box<Node>),
}

/// The three parts of `[scheme:]name[:port]`.
struct Reference<'a> {
    scheme: &'a str,
    name: &'a str,
    port: &'a str,
}

impl<'a> Reference<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let parts: Vec<&str> = text.split(':').collect();
        let (scheme, name, port) = match parts.as_slice() {
            [name] => ("", *name, ""),
            [name, port] => ("", *name, *port),
            [scheme, name, port] => (*scheme, *name, *port),
            _ => return None,
        };
        (["", "http", "https"].contains(&scheme) && !name.is_empty()).then_some(Self { scheme, name, port })
    }

    fn backend(&self, address: IpAddr, port: u16) -> Result<Backend, Status> {
        if !is_allowed_address(address) {
            return Err(Status::bad_request("address not allowed"));
        }
        Ok(Backend::Address { address: SocketAddr::new(address, port), tls: self.scheme == "https" })
    }

    /// Returns the port number, defaulting to that of the scheme.
    fn port_number(&self) -> Result<u16, Status> {
        match (self.port, self.scheme) {
            ("", "https") => Ok(443),
            ("", _) => Ok(80),
            (port, _) => port
                .parse()
                .ok()
                .filter(|port| *port != 0)
                .ok_or_else(|| Status::bad_request(format!("invalid port {port:?}"))),
        }
    }
}

/// Whether an address may be proxied to: not loopback, link-local, unspecified or multicast.
fn is_allowed_address(address: IpAddr) -> bool {
    let local = match address.to_canonical() {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    let address = address.to_canonical();
    !local && !address.is_loopback() && !address.is_unspecified() && !address.is_multicast()
}

/// Resolves the backend of a request.
pub(super) fn find(storage: &Storage, target: &Target) -> Result<Backend, Status> {
    let text = target.name();
    let names = target.kind.names();
    let reference = Reference::parse(text)
        .ok_or_else(|| Status::bad_request(format!("invalid {} request {text:?}", names.singular)))?;
    match target.kind.proxy_target().ok_or_else(Status::no_such_path)? {
        ProxyTarget::Pod => pod(storage, target, &reference),
        ProxyTarget::Service => service(storage, target, &reference),
        ProxyTarget::Node => node(storage, target, &reference),
    }
}

fn read<T: Typed>(storage: &Storage, target: &Target, name: &str) -> Result<T, Status> {
    storage.get(&Target { name: Some(name.to_owned()), ..target.clone() })
}

fn pod(storage: &Storage, target: &Target, reference: &Reference<'_>) -> Result<Backend, Status> {
    let pod: Pod = read(storage, target, reference.name)?;
    let address = pod.status.as_ref().and_then(|status| status.pod_ip.as_deref()).unwrap_or_default();
    let address: IpAddr = address.parse().map_err(|_| Status::bad_request("address not allowed"))?;
    let declared = || {
        let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
        let first = containers.flat_map(|container| container.ports.iter().flatten()).next();
        first.and_then(|port| u16::try_from(port.container_port).ok())
    };
    let port = declared().filter(|_| reference.port.is_empty()).map_or_else(|| reference.port_number(), Ok)?;
    reference.backend(address, port)
}

fn node(storage: &Storage, target: &Target, reference: &Reference<'_>) -> Result<Backend, Status> {
    let node: Node = read(storage, target, reference.name)?;
    let status = node.status.as_ref();
    let kubelet = status
        .and_then(|status| status.daemon_endpoints.as_ref())
        .and_then(|endpoints| endpoints.kubelet_endpoint.as_ref())
        .map(|endpoint| endpoint.port)
        .filter(|port| *port != 0)
        .unwrap_or(10250);
    if reference.port.is_empty() || reference.port == kubelet.to_string() {
        return Ok(Backend::Kubelet(Box::new(node)));
    }
    let address =
        corten_api::node_network::internal_ip(&node).ok_or_else(|| Status::bad_request("address not allowed"))?;
    reference.backend(address, reference.port_number()?)
}

fn service(storage: &Storage, target: &Target, reference: &Reference<'_>) -> Result<Backend, Status> {
    let unavailable = |message: String| Status::failure(503, "ServiceUnavailable", message);
    let service: Service = read(storage, target, reference.name)?;
    // A number refers to a service port; EndpointSlices identify ports by name.
    let port = match reference.port.parse::<i32>() {
        Err(_) => reference.port.to_owned(),
        Ok(number) => {
            let mut ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
            let found = ports.find(|port| port.port == number);
            let found = found.ok_or_else(|| {
                unavailable(format!("no service port {number} found for service {:?}", reference.name))
            })?;
            found.name.clone().unwrap_or_default()
        }
    };
    let mut all = ready_endpoints(storage, target, reference.name, &port);
    if all.is_empty() {
        return Err(unavailable(format!("no endpoints available for service {:?}", reference.name)));
    }
    let (address, port) = all.swap_remove(storage.random().below(all.len()));
    reference.backend(address, port)
}

/// Returns the addresses of a service's ready pods.
fn ready_endpoints(storage: &Storage, target: &Target, name: &str, port: &str) -> Vec<(IpAddr, u16)> {
    const SERVICE: &str = "kubernetes.io/service-name";
    let snapshot = storage.snapshot();
    let namespace = target.namespace();
    let mut found = Vec::new();
    for (_, entry) in snapshot.prefix(&storage::prefix("endpointslices", Some(namespace))) {
        let Ok(slice) = EndpointSlice::from_json(&entry.value) else { continue };
        if slice.metadata.labels.as_ref().and_then(|labels| labels.get(SERVICE)).is_none_or(|service| service != name) {
            continue;
        }
        let slice_port =
            slice.ports.iter().flatten().find(|slice_port| slice_port.name.as_deref().unwrap_or_default() == port);
        let Some(number) = slice_port.and_then(|slice_port| slice_port.port).and_then(|port| u16::try_from(port).ok())
        else {
            continue;
        };
        for endpoint in slice.endpoints.iter().flatten().filter(|endpoint| is_ready(endpoint)) {
            // Proxy only to pods: a manually written endpoint may point anywhere.
            let Some(pod) = endpoint.target_ref.as_ref().filter(|target| target.kind.as_deref() == Some("Pod")) else {
                continue;
            };
            let key = storage::key("pods", Some(namespace), pod.name.as_deref().unwrap_or_default());
            let pod: Option<Pod> = snapshot.get(&key).and_then(|entry| Pod::from_json(&entry.value).ok());
            let ips = pod.and_then(|pod| pod.status?.pod_ips).unwrap_or_default();
            let address = endpoint.addresses.iter().find(|address| ips.iter().any(|ip| ip.ip == **address));
            found.extend(address.and_then(|address| address.parse().ok()).map(|address| (address, number)));
        }
    }
    keep_one_family(&mut found, |(address, _)| *address);
    found
}

fn is_ready(endpoint: &Endpoint) -> bool {
    endpoint.conditions.as_ref().and_then(|conditions| conditions.ready).unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_have_up_to_three_parts() {
        let show = |text: &str| {
            Reference::parse(text)
                .map(|reference| format!("{}|{}|{}", reference.scheme, reference.name, reference.port))
        };
        assert_eq!(show("a").as_deref(), Some("|a|"));
        assert_eq!(show("a:80").as_deref(), Some("|a|80"));
        assert_eq!(show("https:a:web").as_deref(), Some("https|a|web"));
        assert_eq!(show("https:a:").as_deref(), Some("https|a|"));
        for bad in ["ftp:a:1", "a:b:c:d", "", ":80"] {
            assert_eq!(show(bad), None, "{bad}");
        }
    }

    #[test]
    fn local_addresses_are_rejected() {
        for address in ["127.0.0.1", "::1", "169.254.169.254", "fe80::1", "0.0.0.0", "224.0.0.1", "::ffff:127.0.0.1"] {
            assert!(!is_allowed_address(address.parse().expect("an address")), "{address}");
        }
        for address in ["10.42.0.5", "fd00::1", "192.168.1.1"] {
            assert!(is_allowed_address(address.parse().expect("an address")), "{address}");
        }
    }
}
