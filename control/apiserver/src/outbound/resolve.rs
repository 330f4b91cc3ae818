//! Resolution of a Service port to its endpoints.

use std::net::{IpAddr, SocketAddr};

use corten_api::Typed;
use corten_api::api::core::v1::Service;
use corten_api::api::discovery::v1::{EndpointConditions, EndpointSlice};
use corten_api::ip_family::keep_one_family;
use corten_store::Snapshot;
use serde_json::Value;

const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// A port of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServiceRef {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) port: u16,
}

/// Where a Service port leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Resolved {
    /// The endpoints that accept connections; at least one.
    Endpoints(Vec<SocketAddr>),
    /// The DNS name of an ExternalName Service.
    ExternalName(String),
}

/// Why a Service port leads nowhere.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Unresolved {
    ServiceNotFound,
    PortNotFound,
    SlicesNotFound,
    NoReadyEndpoints { port_name: String },
}

impl Unresolved {
    pub(super) fn message(&self, ServiceRef { name, port, .. }: &ServiceRef) -> String {
        match self {
            Self::ServiceNotFound => format!("service {name:?} not found"),
            Self::PortNotFound => format!("no service port {port} found for service {name:?}"),
            Self::SlicesNotFound | Self::NoReadyEndpoints { .. } => {
                format!("no endpoints available for service {name:?}")
            }
        }
    }
}

impl ServiceRef {
    /// Reads a ServiceReference. Returns `None` for null.
    pub(crate) fn from_json(reference: &Value) -> Option<Self> {
        Some(Self {
            namespace: reference["namespace"].as_str()?.to_owned(),
            name: reference["name"].as_str()?.to_owned(),
            port: reference["port"].as_u64().and_then(|port| u16::try_from(port).ok()).unwrap_or(443),
        })
    }

    /// The name that the server's certificate must have.
    pub(crate) fn dns_name(&self) -> String {
        format!("{}.{}.svc", self.name, self.namespace)
    }

    /// The store key of the Service.
    pub(crate) fn service_key(&self) -> String {
        format!("/registry/services/specs/{}/{}", self.namespace, self.name)
    }

    /// The key prefix of the EndpointSlices in the Service's namespace.
    pub(crate) fn slices_prefix(&self) -> String {
        format!("/registry/endpointslices/{}/", self.namespace)
    }

    /// Returns the endpoints that the cluster IP leads to: the ready ones, or else those that still serve while they
    /// terminate.
    pub(crate) fn resolve(&self, snapshot: &Snapshot) -> Result<Resolved, Unresolved> {
        let service =
            snapshot.get(self.service_key().as_bytes()).and_then(|entry| Service::from_json(&entry.value).ok());
        let spec = service.and_then(|service| service.spec).ok_or(Unresolved::ServiceNotFound)?;
        if spec.type_.as_deref() == Some("ExternalName") {
            return Ok(Resolved::ExternalName(spec.external_name.unwrap_or_default()));
        }
        let is_tcp = |protocol: Option<&str>| protocol.is_none_or(|protocol| protocol == "TCP");
        let mut ports = spec.ports.into_iter().flatten();
        let port = ports.find(|port| port.port == i32::from(self.port) && is_tcp(port.protocol.as_deref()));
        let port_name = port.ok_or(Unresolved::PortNotFound)?.name.unwrap_or_default();
        let slices = self.slices(snapshot);
        if slices.is_empty() {
            return Err(Unresolved::SlicesNotFound);
        }
        let mut found = addresses(&slices, &port_name, |conditions| conditions.ready.unwrap_or(true));
        if found.is_empty() {
            let is_draining =
                |state: &EndpointConditions| state.serving == Some(true) && state.terminating == Some(true);
            found = addresses(&slices, &port_name, is_draining);
        }
        if found.is_empty() { Err(Unresolved::NoReadyEndpoints { port_name }) } else { Ok(Resolved::Endpoints(found)) }
    }

    fn slices(&self, snapshot: &Snapshot) -> Vec<EndpointSlice> {
        // Stored JSON is canonical, so a text search avoids decoding the slices of other Services.
        let label = format!("\"{SERVICE_NAME_LABEL}\":\"{}\"", self.name);
        let prefix = self.slices_prefix();
        let is_labelled = |slice: &EndpointSlice| {
            slice.metadata.labels.as_ref().and_then(|labels| labels.get(SERVICE_NAME_LABEL)) == Some(&self.name)
        };
        snapshot
            .prefix(prefix.as_bytes())
            .filter(|(_, entry)| str::from_utf8(&entry.value).is_ok_and(|text| text.contains(&label)))
            .filter_map(|(_, entry)| EndpointSlice::from_json(&entry.value).ok())
            .filter(is_labelled)
            .collect()
    }
}

fn addresses(
    slices: &[EndpointSlice],
    port_name: &str,
    is_usable: impl Fn(&EndpointConditions) -> bool,
) -> Vec<SocketAddr> {
    let mut found = Vec::new();
    for slice in slices {
        let port = slice.ports.iter().flatten().find(|port| port.name.as_deref().unwrap_or_default() == port_name);
        let Some(port) = port.and_then(|port| u16::try_from(port.port?).ok()) else { continue };
        for endpoint in slice.endpoints.iter().flatten() {
            if is_usable(&endpoint.conditions.clone().unwrap_or_default()) {
                let address = endpoint.addresses.first().and_then(|address| address.parse::<IpAddr>().ok());
                found.extend(address.map(|address| SocketAddr::new(address, port)));
            }
        }
    }
    keep_one_family(&mut found, SocketAddr::ip);
    found
}
