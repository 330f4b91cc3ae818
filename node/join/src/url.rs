//! The address of an API server.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

const DEFAULT_PORT: u16 = 6443;

/// `https://HOST:PORT`. The scheme and the port may be omitted when it is parsed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ServerUrl {
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl ServerUrl {
    /// Returns the host if it is an address.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// Returns the host's name or address, without brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }
}

impl From<SocketAddr> for ServerUrl {
    fn from(address: SocketAddr) -> Self {
        Self { host: address.ip().to_string(), port: address.port() }
    }
}

impl FromStr for ServerUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        let authority = text.strip_prefix("https://").unwrap_or(text).trim_end_matches('/');
        let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
            Some((host, port)) => (host, port.parse().ok().filter(|port| *port != 0)),
            None => (authority, Some(DEFAULT_PORT)),
        };
        let is_name =
            !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
        let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(address) => address.parse::<Ipv6Addr>().ok().map(|address| address.to_canonical().to_string()),
            None => is_name.then(|| host.to_ascii_lowercase()),
        };
        let url = host.zip(port).map(|(host, port)| Self { host, port });
        url.ok_or(
            "expected the server's host name or address, such as https://192.0.2.1:6443 or https://[2001:db8::1]:6443",
        )
    }
}

impl fmt::Display for ServerUrl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address() {
            Some(address) => write!(formatter, "https://{}", SocketAddr::new(address, self.port)),
            None => write!(formatter, "https://{}:{}", self.host, self.port),
        }
    }
}

impl TryFrom<String> for ServerUrl {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<ServerUrl> for String {
    fn from(url: ServerUrl) -> Self {
        url.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_completed_and_validated() {
        for (text, url) in [
            ("https://192.0.2.1:7443/", "https://192.0.2.1:7443"),
            ("https://[2001:DB8:0::1]:7443", "https://[2001:db8::1]:7443"),
            ("[2001:db8::1]", "https://[2001:db8::1]:6443"),
            ("K8s.test", "https://k8s.test:6443"),
            ("https://k8s.test", "https://k8s.test:6443"),
        ] {
            assert_eq!(text.parse::<ServerUrl>().unwrap().to_string(), url);
        }
        for wrong in
            ["", "http://a:6443", "a:0", "a:70000", "a:6443/api", "user@a", "fd00::1:6443", "[a]:1", "https://"]
        {
            assert!(wrong.parse::<ServerUrl>().is_err(), "{wrong}");
        }
    }
}
