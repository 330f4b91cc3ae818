//! The URL of an etcd member.

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

use rustls::pki_types::ServerName;

const DEFAULT_PORT: u16 = 2379;

/// The client URL of an etcd member: `http(s)://HOST[:PORT]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    is_tls: bool,
    pub(crate) host: ServerName<'static>,
    pub(crate) port: u16,
}

impl Endpoint {
    /// Whether the scheme is `https`.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// Returns the port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns `HOST:PORT`.
    pub(crate) fn authority(&self) -> String {
        match (self.host.to_str(), self.port) {
            (host, port) if host.contains(':') => format!("[{host}]:{port}"),
            (host, port) => format!("{host}:{port}"),
        }
    }
}

impl FromStr for Endpoint {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const BAD_HOST: &str = "the host must be a DNS name, an IPv4 address, or an IPv6 address in brackets";
        let (is_tls, rest) = match text.split_once("://") {
            Some(("https", rest)) => (true, rest),
            Some(("http", rest)) => (false, rest),
            _ => return Err("expected the URL of an etcd member, such as https://10.0.0.5:2379"),
        };
        let authority = rest.strip_suffix('/').unwrap_or(rest);
        if authority.contains(['/', '?', '#', '@']) {
            return Err("the URL must have only a host and a port, such as https://10.0.0.5:2379");
        }
        let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
            Some((host, port)) => (host, port.parse().ok().filter(|port| *port != 0)),
            None => (authority, Some(DEFAULT_PORT)),
        };
        let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(address) => address.parse::<Ipv6Addr>().map_err(|_| BAD_HOST)?.into(),
            None if host.contains(':') => return Err(BAD_HOST),
            None => ServerName::try_from(host.to_owned()).map_err(|_| BAD_HOST)?,
        };
        Ok(Self { is_tls, host, port: port.ok_or("the port must be a number from 1 to 65535")? })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}://{}", if self.is_tls { "https" } else { "http" }, self.authority())
    }
}
