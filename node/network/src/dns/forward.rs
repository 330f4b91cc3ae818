//! Forwards queries, unchanged, to the name servers of the host's resolv.conf.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV6};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use corten_base::ResolvConf;
use parking_lot::Mutex;
use tokio::net::{TcpSocket, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::PORT;
use super::server::{read_frame, write_frame};

const TIMEOUT: Duration = Duration::from_secs(5);
/// Time before the next server is queried in parallel. Two dead servers fit into a client's five-second timeout.
const HEAD_START: Duration = Duration::from_millis(1500);
/// Head start of a server that exceeded [`HEAD_START`] within the last [`SLOW_PERIOD`].
const SLOW_HEAD_START: Duration = Duration::from_millis(100);
const SLOW_PERIOD: Duration = Duration::from_secs(30);
/// As in the C library.
const MAX_SERVERS: usize = 3;
/// Limit of concurrent forwarded queries. It also breaks forwarding loops.
const MAX_IN_FLIGHT: usize = 512;
const MAX_FILE_BYTES: u64 = 64 << 10;

pub(crate) struct Forwarder {
    resolv_conf: PathBuf,
    cluster_dns: Ipv4Addr,
    in_flight: Semaphore,
    slow_since: Mutex<HashMap<SocketAddr, Instant>>,
}

impl Forwarder {
    pub(crate) fn new(resolv_conf: PathBuf, cluster_dns: Ipv4Addr) -> Self {
        Self { resolv_conf, cluster_dns, in_flight: Semaphore::new(MAX_IN_FLIGHT), slow_since: Mutex::default() }
    }

    /// Returns the first usable response, else the last error response, else `None`.
    pub(super) async fn forward(&self, query: &[u8], over_tcp: bool) -> Option<Vec<u8>> {
        // Read each time: it is small, and changes when the machine moves to another network. A missing file is empty.
        let mut text = Vec::new();
        let _ = File::open(&self.resolv_conf).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut text));
        let upstreams = Upstreams::parse(&String::from_utf8_lossy(&text), self.cluster_dns);
        self.forward_to(upstreams, query, over_tcp).await
    }

    /// Like [`Self::forward`], to other servers than the host's.
    pub(super) async fn forward_to(&self, upstreams: Upstreams, query: &[u8], over_tcp: bool) -> Option<Vec<u8>> {
        let _permit = self.in_flight.try_acquire().ok()?;
        let Upstreams { servers, tcp_only, netns, all_in_netns } = upstreams;
        self.slow_since.lock().retain(|_, since| since.elapsed() < SLOW_PERIOD);
        let (query, mut attempts, mut failure) = (Arc::<[u8]>::from(query), JoinSet::new(), None);
        let mut servers = servers.into_iter();
        loop {
            let finished = if let Some(server) = servers.next() {
                let (query, netns) =
                    (Arc::clone(&query), netns.clone().filter(|_| all_in_netns || server.ip().is_loopback()));
                attempts.spawn(async move {
                    (server, timeout(TIMEOUT, exchange(server, netns.as_deref(), &query, over_tcp || tcp_only)).await)
                });
                let head_start =
                    if self.slow_since.lock().contains_key(&server) { SLOW_HEAD_START } else { HEAD_START };
                let Ok(finished) = timeout(head_start, attempts.join_next()).await else {
                    self.slow_since.lock().entry(server).or_insert_with(Instant::now);
                    continue;
                };
                finished
            } else {
                attempts.join_next().await
            };
            let Some(finished) = finished else { return failure };
            if let Ok((server, Ok(Ok(response)))) = finished {
                self.slow_since.lock().remove(&server);
                if !is_failure(&response) {
                    return Some(response);
                }
                failure = Some(response);
            }
        }
    }
}

/// SERVFAIL, NOTIMP or REFUSED, after which the C library tries the next server.
fn is_failure(response: &[u8]) -> bool {
    matches!(response[3] & 0xf, 2 | 4 | 5)
}

async fn exchange(server: SocketAddr, netns: Option<&File>, query: &[u8], over_tcp: bool) -> io::Result<Vec<u8>> {
    let is_response = |bytes: &Vec<u8>| bytes.len() >= 12 && bytes.get(..2) == query.get(..2) && bytes[2] & 0x80 != 0;
    if over_tcp {
        let open = || if server.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
        let mut stream = open_in(netns, open)?.connect(server).await?;
        write_frame(&mut stream, query).await?;
        return Some(read_frame(&mut stream).await?)
            .filter(is_response)
            .ok_or_else(|| io::ErrorKind::InvalidData.into());
    }
    let local: SocketAddr = if server.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0u16; 8], 0).into() };
    let socket = open_in(netns, || std::net::UdpSocket::bind(local))?;
    socket.set_nonblocking(true)?;
    let socket = UdpSocket::from_std(socket)?;
    socket.connect(server).await?; // the kernel then accepts no other sender
    socket.send(query).await?;
    let mut response = Vec::with_capacity(u16::MAX.into());
    while !is_response(&response) {
        response.clear();
        socket.recv_buf(&mut response).await?;
    }
    Ok(response)
}

fn open_in<T: Send>(netns: Option<&File>, open: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    match netns {
        Some(netns) => crate::links::in_namespace(netns, open),
        None => open(),
    }
}

/// The part of resolv.conf(5) that matters for forwarding.
#[derive(Clone, Debug, Default)]
pub(super) struct Upstreams {
    pub(super) servers: Vec<SocketAddr>,
    pub(super) tcp_only: bool,
    /// The network namespace of the servers with loopback addresses; `None` for the host's.
    pub(super) netns: Option<Arc<File>>,
    /// The other servers are queried from there too.
    pub(super) all_in_netns: bool,
}

impl Upstreams {
    fn parse(text: &str, cluster_dns: Ipv4Addr) -> Self {
        let config = ResolvConf::parse(text);
        let mut upstreams = Self {
            servers: config.nameservers.iter().filter_map(|server| server_address(server)).collect(),
            tcp_only: config.options.iter().any(|option| option == "use-vc"),
            ..Self::default()
        };
        if upstreams.servers.is_empty() {
            // The C library's default, then systemd-resolved, which the host can use through NSS without the file.
            upstreams.servers = vec![([127, 0, 0, 1], PORT).into(), ([127, 0, 0, 53], PORT).into()];
        }
        upstreams.servers.retain(|server| server.ip() != cluster_dns);
        upstreams.servers.truncate(MAX_SERVERS);
        upstreams
    }
}

fn server_address(word: &str) -> Option<SocketAddr> {
    let Some((address, zone)) = word.split_once('%') else { return Some(SocketAddr::new(word.parse().ok()?, PORT)) };
    let by_name =
        || rustix::net::netdevice::name_to_index(std::os::unix::net::UnixDatagram::unbound().ok()?, zone).ok();
    Some(SocketAddrV6::new(address.parse().ok()?, PORT, 0, zone.parse().ok().or_else(by_name)?).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_servers_are_parsed() {
        for (text, expected) in [
            ("search a\nnameserver\nnameserver x\n#nameserver 192.0.2.9", "[127.0.0.1:53, 127.0.0.53:53]"),
            (" nameserver\t192.0.2.1 # office\r\nnameserver 192.0.2.2;x", "[192.0.2.1:53, 192.0.2.2:53]"),
            ("nameserver fe80::1%lo\nnameserver fe80::2%7", "[[fe80::1%1]:53, [fe80::2%7]:53]"),
            ("nameserver 10.43.0.10\nnameserver 10.43.0.11", "[10.43.0.11:53]"),
            ("nameserver ::1\nnameserver ::2\nnameserver ::3\nnameserver ::4", "[[::1]:53, [::2]:53, [::3]:53]"),
        ] {
            assert_eq!(format!("{:?}", Upstreams::parse(text, Ipv4Addr::new(10, 43, 0, 10)).servers), expected);
        }
    }
}
