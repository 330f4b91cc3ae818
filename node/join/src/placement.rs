//! Finds out whether there is NAT between a joining machine and the servers.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// Both ends of a request, as the server knows them.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Addresses {
    /// The source address of the connection.
    pub client: Option<IpAddr>,
    /// The server's node IP and API port.
    pub server: SocketAddr,
    /// The server's external address.
    pub external: Option<IpAddr>,
    /// The server's address of the other family, if the API is served there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub second: Option<IpAddr>,
}

impl Addresses {
    /// Puts the second address in the place of the server's node IP, if it is of the family of `node_ip`.
    pub(crate) fn for_family_of(mut self, node_ip: IpAddr) -> Self {
        if let Some(second) = self.second.filter(|second| second.is_ipv4() == node_ip.is_ipv4()) {
            self.server.set_ip(second);
        }
        self
    }
}

/// Where a machine is, relative to the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// It reaches the server's node IP with an address of its own.
    Inside,
    /// It reaches the server's node IP through NAT, or only the server's external address.
    Outside,
    /// It does not reach the server's node IP, and the server has no external address.
    Unreachable(SocketAddr),
}

impl Placement {
    /// `direct` is the response at the server's node IP. That at the URL may have come through a load balancer.
    pub(crate) fn of(at_url: Addresses, direct: Option<Addresses>, is_local: impl Fn(IpAddr) -> bool) -> Self {
        match direct {
            Some(direct) if direct.client.is_none_or(is_local) => Self::Inside,
            None if at_url.external.is_none() => Self::Unreachable(at_url.server),
            _ => Self::Outside,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_balancer_is_not_mistaken_for_nat() {
        let [own, other] = [2, 9].map(|last| IpAddr::from([10, 0, 0, last]));
        let server = SocketAddr::from(([10, 0, 0, 1], 6443));
        let seen = |client| Addresses { client: Some(client), server, external: None, second: None };
        let place = |at_url, direct| Placement::of(at_url, direct, |address| address == own);
        assert_eq!(place(seen(other), Some(seen(own))), Placement::Inside);
        assert_eq!(place(seen(other), Some(seen(other))), Placement::Outside);
        assert_eq!(place(Addresses { external: Some(other), ..seen(own) }, None), Placement::Outside);
        assert_eq!(place(seen(own), None), Placement::Unreachable(server));
    }

    #[test]
    fn the_server_is_tested_in_the_family_of_the_node() {
        let [second, node] = ["2001:db8::1", "2001:db8::2"].map(|address| address.parse().unwrap());
        let server = SocketAddr::from(([10, 0, 0, 1], 6443));
        let addresses = Addresses { client: None, server, external: None, second: Some(second) };
        assert_eq!(addresses.for_family_of(node).server, SocketAddr::new(second, 6443));
        assert_eq!(addresses.for_family_of([10, 0, 0, 2].into()).server, server);
    }
}
