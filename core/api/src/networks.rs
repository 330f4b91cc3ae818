//! Networks, as Docker has them: groups of pods that find each other by names of their choice.
//!
//! A Service declares its names in [`ANNOTATION`], and a pod its networks in its [options](crate::pod_options). A network
//! is private to each namespace, except among the namespaces that have its [`label`]. Users who are confined to a
//! namespace cannot set that.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

/// Annotation of a Service: JSON with a [`Member`] for each network.
pub const ANNOTATION: &str = "corten.dev/networks";
/// Prefix of the labels of namespaces that share a network, and of the pods on it. The value is `true`.
pub const LABEL_PREFIX: &str = "network.corten.dev/";
/// The address of the DNS server in a pod that is on networks, and in a Docker container.
pub const RESOLVER_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// Size limit of the annotation.
const MAX_BYTES: usize = 32 << 10;
const MAX_NAME_BYTES: usize = 253;

/// The networks of a Service, by name.
pub type Members = BTreeMap<String, Member>;

/// How a Service appears on a network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Member {
    /// Its names, in lower case.
    pub names: Vec<String>,
    /// With `-1`, `-2` and so on, the names of its endpoints.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<String>,
    /// An address that leads to its cluster IP, for the pods of the network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<Ipv4Addr>,
}

/// Parses the annotation.
pub fn parse(text: &str) -> Result<Members, String> {
    if text.len() > MAX_BYTES {
        return Err(format!("must be at most {MAX_BYTES} bytes"));
    }
    let members: Members = serde_json::from_str(text).map_err(|error| error.to_string())?;
    if let Some(address) = members.values().filter_map(|member| member.address).find(|address| !is_address(*address)) {
        return Err(format!("{address} cannot be the address of a container"));
    }
    let invalid =
        members.values().flat_map(|member| member.names.iter().chain(&member.replicas)).find(|it| !is_name(it));
    match invalid {
        Some(name) => Err(format!("`{name}` is not a name of letters, digits, `.`, `_` and `-`")),
        None => Ok(members),
    }
}

/// Returns the label of a network.
#[must_use]
pub fn label(network: &str) -> String {
    format!("{LABEL_PREFIX}{network}")
}

/// Whether two namespaces with these labels share a network.
#[must_use]
pub fn is_any_shared(one: &BTreeMap<String, String>, other: &BTreeMap<String, String>) -> bool {
    one.iter().any(|(key, value)| key.starts_with(LABEL_PREFIX) && value == "true" && other.get(key) == Some(value))
}

/// Whether a name can stand in a hosts file and in DNS.
#[must_use]
pub fn is_name(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Whether a member can have this address.
#[must_use]
pub fn is_address(address: Ipv4Addr) -> bool {
    !(address.is_unspecified()
        || address.is_loopback()
        || address.is_link_local()
        || address.is_multicast()
        || address.is_broadcast())
}
