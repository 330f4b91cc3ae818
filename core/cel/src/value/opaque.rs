//! The values of Kubernetes' libraries. Their operations are in `library`.

use std::net::IpAddr;

use corten_api::quantity;

use crate::authorizer::{AccessTarget, Authorizer};
use crate::types::Opaque;

/// A check that is being built.
#[derive(Clone)]
pub(crate) struct Access<'a> {
    /// The type of the value, which determines the methods that apply.
    pub(crate) stage: Opaque,
    pub(crate) authorizer: &'a dyn Authorizer,
    pub(crate) service_account: Option<(String, String)>,
    pub(crate) target: AccessTarget,
}

/// An address and a prefix length. The bits after the prefix may be set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cidr {
    pub(crate) address: IpAddr,
    pub(crate) prefix_length: u8,
}

pub(crate) struct NamedFormat {
    pub(crate) name: &'static str,
    /// The length of the regular expression whose cost Kubernetes charges.
    pub(crate) pattern_size: u64,
    pub(crate) problems: fn(&str) -> Vec<String>,
}

#[derive(Clone, Copy)]
pub(crate) struct Quantity {
    pub(crate) value: quantity::Quantity,
    /// Whether it was written with digits below the unit. Kubernetes does not count `1000m` or `1.0` as an integer.
    pub(crate) has_fraction: bool,
}

#[derive(Default)]
pub(crate) struct Url {
    pub(crate) text: String,
    pub(crate) scheme: String,
    pub(crate) host: String,
    pub(crate) escaped_path: String,
    pub(crate) query: String,
}
