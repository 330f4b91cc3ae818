//! Topologies beyond one bridge: routed sites, NAT and further interfaces. [`Lan::outside`] is the router of all of them.

use std::net::Ipv4Addr;

use anyhow::Result;

use super::Lan;
use super::lan::{ip, nft};

/// As on the internet, no packet for a private address crosses the router.
const ROUTER: &str = "table ip router {
    set private { type ipv4_addr; flags interval; elements = { 10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16 }; }
    map inbound { type ipv4_addr : ipv4_addr; }
    map outbound { type ipv4_addr : ipv4_addr; }
    map shared { type ipv4_addr : ipv4_addr; }
    chain guard { type filter hook prerouting priority raw; iifname { lan, second } accept; ip daddr @private drop; }
    chain routed { type filter hook forward priority 0; iifname lan oifname != lan ct original ip daddr @private drop; }
    chain arriving { type nat hook prerouting priority -100; dnat to ip daddr map @inbound; }
    chain own { type nat hook output priority -100; dnat to ip daddr map @inbound; }
    chain leaving {
        type nat hook postrouting priority 100; ct original ip daddr @private accept
        snat to ip saddr map @outbound; snat to ip saddr map @shared fully-random
    }
}";

/// The IPv6 addresses of the machines.
const IPV6_ADDRESSES: [&str; 6] = ["fd30::1", "fd30::2", "fd30::3", "fd30::4", "fd30::5", "fd30::6"];

impl Lan {
    /// Gives each machine the address `fd30::N` too, and [`Lan::outside`] `fd30::fe`.
    pub fn add_ipv6(&self) -> Result<()> {
        ip(&self.outside, "addr add fd30::fe/64 dev lan nodad")?;
        let add = |(host, address)| ip(host, &format!("addr add {address}/64 dev eth0 nodad"));
        self.hosts.iter().zip(IPV6_ADDRESSES).try_for_each(add)
    }

    /// Leaves a machine only the address from [`Lan::add_ipv6`].
    pub fn remove_ipv4(&mut self, host: usize) -> Result<()> {
        let old = std::mem::replace(&mut self.hosts[host].address, IPV6_ADDRESSES[host]);
        ip(&self.hosts[host], &format!("addr del {old}/24 dev eth0"))
    }

    /// Makes [`Lan::outside`] a router with the public address 203.0.113.254, and the default gateway of all machines.
    pub fn add_router(&self) -> Result<()> {
        self.outside.inside(["sysctl", "-w", "net.ipv4.ip_forward=1"]).run()?;
        ip(&self.outside, "link add public up type bridge\naddr add 203.0.113.254/24 dev public")?;
        ip(&self.outside, "link add second up type bridge")?;
        nft(&self.outside, ROUTER)?;
        self.hosts.iter().try_for_each(|host| ip(host, &format!("route add default via {}", self.outside.address)))
    }

    /// Moves a machine to a network of its own at the router. With a private address, it needs NAT to reach any other.
    pub fn relocate(&mut self, host: usize, address: &'static str) -> Result<()> {
        // A single address, with a gateway outside of its prefix, as many providers configure it.
        let prefix = if address.parse::<Ipv4Addr>()?.is_private() { 24 } else { 32 };
        ip(&self.outside, &format!("link set port{host} nomaster\naddr add 203.0.113.254/32 dev port{host}"))?;
        ip(&self.outside, &format!("route add {address} dev port{host}"))?;
        let old = std::mem::replace(&mut self.hosts[host].address, address);
        ip(&self.hosts[host], &format!("addr del {old}/24 dev eth0\naddr add {address}/{prefix} dev eth0"))?;
        ip(&self.hosts[host], "route replace default via 203.0.113.254 dev eth0 onlink")
    }

    /// Translates a machine's address one to one, as a cloud does. `public` is in 203.0.113.0/24.
    pub fn add_public_address(&self, host: usize, public: &str) -> Result<()> {
        let private = self.hosts[host].address;
        nft(&self.outside, &format!("add element ip router inbound {{ {public} : {private} }}"))?;
        nft(&self.outside, &format!("add element ip router outbound {{ {private} : {public} }}"))
    }

    /// Gives a machine only outbound connections, from `public` and with random ports.
    pub fn add_nat(&self, host: usize, public: &str) -> Result<()> {
        nft(&self.outside, &format!("add element ip router shared {{ {} : {public} }}", self.hosts[host].address))
    }

    /// Gives a machine the link `vpn0` on a second network, 100.64.0.0/24. As that of a VPN, it has a small MTU and a
    /// single address, and its route is separate.
    pub fn connect_vpn(&self, host: usize) -> Result<()> {
        let peer = format!("peer name vpn{host} netns {}", self.outside.name);
        ip(&self.hosts[host], &format!("link add vpn0 up mtu 1280 type veth {peer}"))?;
        ip(&self.outside, &format!("link set vpn{host} master second up"))?;
        ip(&self.hosts[host], &format!("addr add 100.64.0.{}/32 dev vpn0\nroute add 100.64.0.0/24 dev vpn0", host + 1))
    }

    /// Deletes that link, as a VPN client does when it stops.
    pub fn disconnect_vpn(&self, host: usize) -> Result<()> {
        ip(&self.hosts[host], "link del vpn0")
    }
}
