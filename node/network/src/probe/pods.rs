//! Two temporary network namespaces that are connected like pods, and the test connections between them. Blocks.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};

use crate::family::{first_address, ipv4, last_address};
use crate::ipam::PodAddresses;
use crate::links::{self, in_namespace};
use crate::netlink::Socket;
use crate::uplink::Uplink;
use crate::{Config, IpFamily, dns, routing, sys};

/// These names match the firewall rules for pod links, but are not mistaken for the links of real pods.
const LINKS: [&str; 2] = ["corten-probe0", "corten-probe1"];
/// Timeout of each attempt of one connection.
const ATTEMPT_TIMEOUTS: [Duration; 3] =
    [Duration::from_millis(200), Duration::from_millis(400), Duration::from_millis(900)];
/// Any port works; a fixed one keeps the reports stable.
const PORT: u16 = 8080;

pub(super) enum Failure {
    Setup(io::Error),
    Unreachable {
        /// Such as "from the node to a pod".
        path: String,
        /// Whether the destination is a Service whose endpoint is the node itself.
        is_service: bool,
        error: io::Error,
    },
}

/// Tries each kind of connection, up to the first failure. `api` is the `kubernetes` Service.
pub(super) fn probe(config: &Config, api: Option<SocketAddr>) -> Result<(), Failure> {
    remove_links().map_err(Failure::Setup)?;
    let pods = TestPod::new(config, 0).and_then(|client| Ok((client, TestPod::new(config, 1)?)));
    let result = match &pods {
        Ok((client, server)) => try_connections(config, api, client, server),
        Err(_) => Ok(()),
    };
    // The kernel would remove them with their namespaces, but only later.
    remove_links().and(pods).map_err(Failure::Setup)?;
    result
}

/// Removes the links of a probe, including one that was interrupted.
pub(crate) fn remove_links() -> io::Result<()> {
    let socket = Socket::route()?;
    let found: io::Result<Vec<_>> =
        LINKS.iter().filter_map(|name| routing::find_link(&socket, name).transpose()).collect();
    links::remove(&socket, &found?)
}

struct TestPod {
    namespace: File,
    addresses: PodAddresses,
    uplink: Uplink,
}

impl TestPod {
    /// Uses the first or the last address of each cluster CIDR. No node assigns these, to a pod or to itself.
    fn new(config: &Config, index: u8) -> io::Result<Self> {
        let mut all = config.cluster_ranges.iter().copied().map([first_address, last_address][usize::from(index)]);
        let first = all.next().and_then(ipv4).ok_or(io::ErrorKind::InvalidInput)?;
        let addresses = PodAddresses { ipv4: first, ipv6: all.next() };
        let current = || File::open("/proc/thread-self/ns/net");
        let namespace = in_namespace(&current()?, || sys::unshare_network().and_then(|()| current()))?;
        let socket = Socket::route()?;
        let uplink = Uplink::find(&socket, config)?;
        links::create(&socket, LINKS[usize::from(index)], "connectivity probe", addresses, &namespace, uplink)?;
        Ok(Self { namespace, addresses, uplink })
    }
}

fn try_connections(
    config: &Config,
    api: Option<SocketAddr>,
    client: &TestPod,
    server: &TestPod,
) -> Result<(), Failure> {
    let dns = SocketAddr::from((config.dns_address, dns::PORT));
    let connect = |to: SocketAddr| retry(|timeout| TcpStream::connect_timeout(&to, timeout).map(drop));
    let failed = |path: &str, is_service| {
        let path = path.to_owned();
        move |error| Failure::Unreachable { path, is_service, error }
    };
    in_namespace(&client.namespace, || retry(|timeout| query(dns, &config.cluster_domain, timeout)))
        .map_err(failed(&format!("from a pod to the cluster's DNS ({dns})"), true))?;
    if let Some(api) = api {
        in_namespace(&client.namespace, || connect(api))
            .map_err(failed(&format!("from a pod to the kubernetes Service ({api})"), true))?;
    }
    for address in server.addresses.all() {
        let (pod, family) = (SocketAddr::from((address, PORT)), IpFamily::of(address));
        let over = family.select("", " over IPv6");
        // The kernel completes the handshakes; nothing needs to accept them.
        let _listener = in_namespace(&server.namespace, || TcpListener::bind(pod)).map_err(Failure::Setup)?;
        in_namespace(&client.namespace, || connect(pod))
            .map_err(failed(&format!("from one pod to another{over}"), false))?;
        // A node has no address of its missing family until it has its pod CIDRs.
        if config.address(family).or(server.uplink.source(family)).is_some() {
            connect(pod).map_err(failed(&format!("from the node to a pod{over}"), false))?;
        }
    }
    Ok(())
}

/// A refused attempt takes its full time too, so that a repair in progress can finish.
fn retry(attempt: impl Fn(Duration) -> io::Result<()>) -> io::Result<()> {
    let mut result = Ok(());
    for timeout in ATTEMPT_TIMEOUTS {
        let start = Instant::now();
        result = attempt(timeout);
        if result.is_ok() {
            break;
        }
        std::thread::sleep(timeout.saturating_sub(start.elapsed()));
    }
    result
}

/// Sends a query that the server answers without forwarding it.
fn query(server: SocketAddr, domain: &str, timeout: Duration) -> io::Result<()> {
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii(domain).map_err(io::Error::other)?, RecordType::SOA));
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_read_timeout(Some(timeout))?;
    socket.connect(server)?;
    socket.send(&query.to_vec().map_err(io::Error::other)?)?;
    match socket.recv(&mut [0; 512]) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(io::ErrorKind::TimedOut.into()),
        received => received.map(drop),
    }
}
