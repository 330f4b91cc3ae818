//! networking.k8s.io kinds.

mod ingress_classes;
mod ingresses;
mod ip_addresses;
mod network_policies;
mod service_cidrs;

pub(crate) use ingress_classes::IngressClasses;
pub(crate) use ingresses::Ingresses;
pub(crate) use ip_addresses::IpAddresses;
pub(crate) use network_policies::NetworkPolicies;
pub(crate) use service_cidrs::ServiceCidrs;
