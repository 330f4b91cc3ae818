//! The definition of a network, and its validation. Pure.

use std::net::{Ipv4Addr, Ipv6Addr};

use corten_base::Timestamp;
use corten_network::{Bridge, DEFAULT_BRIDGE, bridge_name};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::ipam::{Address, Pool, PoolConfig};
use crate::error::{Error, Result};
use crate::filters::Labels;

pub(super) const BRIDGE: &str = "bridge";
pub(super) const HOST: &str = "host";
pub(super) const NONE: &str = "none";
pub(super) const PREDEFINED: [&str; 3] = [BRIDGE, HOST, NONE];

const BRIDGE_NAME: &str = "com.docker.network.bridge.name";
const ICC: &str = "com.docker.network.bridge.enable_icc";
const MASQUERADE: &str = "com.docker.network.bridge.enable_ip_masquerade";
const HOST_BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";
const MTU: &str = "com.docker.network.driver.mtu";
const IPV6: &str = "com.docker.network.enable_ipv6";
const MIN_IPV6_MTU: u32 = 1280;
const MAX_NAME_BYTES: usize = 255;

/// The body of `POST /networks/create`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct CreateRequest {
    name: String,
    driver: String,
    scope: String,
    internal: bool,
    attachable: bool,
    ingress: bool,
    config_only: bool,
    config_from: ConfigFrom,
    #[serde(rename = "IPAM")]
    ipam: Ipam,
    #[serde(rename = "EnableIPv4")]
    enable_ipv4: Option<bool>,
    #[serde(rename = "EnableIPv6")]
    enable_ipv6: Option<bool>,
    options: Labels,
    labels: Labels,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ConfigFrom {
    network: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Ipam {
    driver: String,
    config: Vec<PoolConfig>,
    options: Option<Labels>,
}

/// A network, as stored.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Definition {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) created: Timestamp,
    pub(super) internal: bool,
    attachable: bool,
    /// `None` for `host` and `none`, and until a free subnet is found.
    pub(super) pool: Option<Pool<Ipv4Addr>>,
    pub(super) ipv6_pool: Option<Pool<Ipv6Addr>>,
    ipam_options: Option<Labels>,
    options: Labels,
    pub(super) labels: Labels,
}

impl Definition {
    pub(super) fn predefined(name: &str, id: String, created: Timestamp) -> Self {
        let options = [
            ("com.docker.network.bridge.default_bridge", "true"),
            (BRIDGE_NAME, DEFAULT_BRIDGE),
            (ICC, "true"),
            (MASQUERADE, "true"),
            (HOST_BINDING, "0.0.0.0"),
        ];
        let options = options.iter().filter(|_| name == BRIDGE).map(|(key, value)| ((*key).into(), (*value).into()));
        Self { id, name: name.to_owned(), created, options: options.collect(), ..Self::default() }
    }

    /// The result has no IPv4 pool unless the request has a subnet.
    pub(super) fn from_request(request: CreateRequest, id: String, created: Timestamp) -> Result<Self> {
        check_name(&request.name)?;
        check_features(&request)?;
        request.options.iter().try_for_each(|(key, value)| check_option(key, value))?;
        let CreateRequest { name, internal, attachable, ipam, options, labels, enable_ipv6, .. } = request;
        let configs = ipam.config.into_iter().filter(|config| *config != PoolConfig::default());
        let (ipv6, ipv4): (Vec<_>, Vec<_>) = configs.partition(PoolConfig::is_ipv6);
        let (pool, mut ipv6_pool) = (single_pool(ipv4)?, single_pool(ipv6)?);
        if enable_ipv6.or_else(|| flag(options.get(IPV6)?)) == Some(true) {
            ipv6_pool.get_or_insert_with(|| unique_local_pool(&id));
            if let Some(mtu) = mtu(&options).filter(|mtu| *mtu < MIN_IPV6_MTU) {
                return Err(Error::bad_request(format!("invalid MTU {mtu}: IPv6 needs at least {MIN_IPV6_MTU}")));
            }
        } else if let Some(Pool { subnet, .. }) = ipv6_pool {
            return Err(Error::bad_request(format!("the subnet {subnet} needs IPv6: create the network with --ipv6")));
        }
        Ok(Self {
            id,
            name,
            created,
            internal,
            attachable,
            pool,
            ipv6_pool,
            ipam_options: ipam.options,
            options,
            labels,
        })
    }

    pub(super) fn subnets(&self) -> impl Iterator<Item = IpNet> {
        self.pool.iter().map(|pool| pool.subnet).chain(self.ipv6_pool.iter().map(|pool| pool.subnet))
    }

    pub(super) fn is_predefined(&self) -> bool {
        PREDEFINED.contains(&self.name.as_str())
    }

    pub(super) fn driver(&self) -> &'static str {
        match self.name.as_str() {
            HOST => "host",
            NONE => "null",
            _ => "bridge",
        }
    }

    /// The name of its bridge, unless that derives from its ID.
    pub(super) fn bridge_name(&self) -> Option<&str> {
        self.options.get(BRIDGE_NAME).map(String::as_str).filter(|name| !name.is_empty())
    }

    /// `None` for a network without addresses.
    pub(super) fn bridge(&self) -> Option<Bridge> {
        let (pool, is_on) = (self.pool.as_ref()?, |key| self.options.get(key).is_none_or(|it| flag(it) == Some(true)));
        Some(Bridge {
            name: self.bridge_name().map_or_else(|| bridge_name(&self.id), str::to_owned),
            subnet: pool.as_range(),
            gateway: pool.gateway,
            ipv6_gateway: self.ipv6_pool.as_ref().map(|pool| (pool.gateway, pool.subnet.prefix_len())),
            internal: self.internal,
            masquerade: is_on(MASQUERADE),
            isolated: !is_on(ICC),
            mtu: mtu(&self.options),
        })
    }

    /// The host address of the published ports that name none.
    pub(super) fn host_binding(&self) -> Option<Ipv4Addr> {
        self.options.get(HOST_BINDING)?.parse().ok().filter(|address: &Ipv4Addr| !address.is_unspecified())
    }

    pub(super) fn to_json(&self, containers: Value) -> Value {
        let configs = self.pool.iter().map(|pool| &pool.config).chain(self.ipv6_pool.iter().map(|pool| &pool.config));
        let config = Some(Vec::from_iter(configs)).filter(|configs| !configs.is_empty());
        json!({
            "Name": self.name,
            "Id": self.id,
            "Created": self.created.to_string(),
            "Scope": "local",
            "Driver": self.driver(),
            "EnableIPv4": true,
            "EnableIPv6": self.ipv6_pool.is_some(),
            "IPAM": {"Driver": "default", "Options": self.ipam_options, "Config": config},
            "Internal": self.internal,
            "Attachable": self.attachable,
            "Ingress": false,
            "ConfigFrom": {"Network": ""},
            "ConfigOnly": false,
            "Containers": containers,
            "Options": self.options,
            "Labels": self.labels,
        })
    }
}

fn single_pool<A: Address>(configs: Vec<PoolConfig>) -> Result<Option<Pool<A>>> {
    let mut pools = configs.into_iter().map(Pool::parse).collect::<Result<Vec<_>>>()?;
    if pools.len() > 1 {
        return Err(Error::forbidden("bridge driver doesn't support multiple subnets"));
    }
    Ok(pools.pop())
}

/// Returns a /64 of `fd00::/8` whose other 56 bits are those of the network's random ID.
fn unique_local_pool(id: &str) -> Pool<Ipv6Addr> {
    let random = id.get(..14).and_then(|digits| u128::from_str_radix(digits, 16).ok()).unwrap_or_default();
    Pool::automatic((Ipv6Addr::from_bits((0xfd << 120) | (random << 64)), 64))
}

fn mtu(options: &Labels) -> Option<u32> {
    options.get(MTU)?.parse().ok().filter(|mtu| *mtu > 0)
}

fn check_name(name: &str) -> Result<()> {
    if PREDEFINED.contains(&name) || name == "default" || name.starts_with("container:") {
        return Err(Error::forbidden(format!("operation is not permitted on predefined {name} network ")));
    }
    match name.len() {
        _ if name.trim().is_empty() => Err(Error::bad_request("invalid name: name is empty")),
        0..=MAX_NAME_BYTES => Ok(()),
        length => Err(Error::bad_request(format!("invalid name: it has {length} bytes, over {MAX_NAME_BYTES}"))),
    }
}

fn check_features(request: &CreateRequest) -> Result<()> {
    match request.driver.as_str() {
        "" | "bridge" => {}
        driver @ ("host" | "null") => {
            return Err(Error::forbidden(format!("only one instance of {driver:?} network is allowed")));
        }
        driver @ ("overlay" | "macvlan" | "ipvlan") => {
            return Err(Error::unsupported(format_args!("the network driver {driver}")));
        }
        driver => return Err(Error::not_found(format!("plugin {driver:?} not found"))),
    }
    if !["", "default"].contains(&request.ipam.driver.as_str()) {
        return Err(Error::not_found(format!("plugin {:?} not found", request.ipam.driver)));
    }
    let unsupported = [
        (request.enable_ipv4 == Some(false), "a network without IPv4"),
        (request.ingress, "an ingress network"),
        (request.config_only || !request.config_from.network.is_empty(), "a configuration-only network"),
        (!["", "local"].contains(&request.scope.as_str()), "a network scope other than local"),
    ];
    unsupported.iter().find(|(is_used, _)| *is_used).map_or(Ok(()), |(_, what)| Err(Error::unsupported(what)))
}

/// Keys outside Docker's namespace mean nothing to Docker either, and are only stored.
fn check_option(key: &str, value: &str) -> Result<()> {
    let is_valid = match key {
        ICC | MASQUERADE | IPV6 => flag(value).is_some(),
        // It is checked against the host's interfaces.
        BRIDGE_NAME => true,
        HOST_BINDING => value.parse::<Ipv4Addr>().is_ok(),
        MTU => value.parse::<u16>().is_ok_and(|mtu| mtu == 0 || mtu >= 68),
        "com.docker.network.enable_ipv4" if flag(value) == Some(true) => true,
        "com.docker.network.bridge.default_bridge" if flag(value) == Some(false) => true,
        "com.docker.network.bridge.gateway_mode_ipv4" | "com.docker.network.bridge.gateway_mode_ipv6"
            if value == "nat" =>
        {
            true
        }
        _ if key.starts_with("com.docker.network.") => {
            return Err(Error::unsupported(format_args!("the network option {key}={value}")));
        }
        _ => true,
    };
    if is_valid { Ok(()) } else { Err(Error::bad_request(format!("failed to parse {key} value: {value}"))) }
}

/// Parses a boolean as Go does.
fn flag(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}
