//! The DNS server of a Docker container, at 127.0.0.11 in its network namespace.
//!
//! It listens on ephemeral ports, so that the container can bind port 53. Rules in the namespace rewrite the port. They
//! are stateless, because NAT would make the kernel track all of the container's connections.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::sync::Arc;

use hickory_proto::op::{Message, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, PTR};
use hickory_proto::rr::{DNSClass, RData, Record, RecordType};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::PORT;
use super::encode::fit;
use super::forward::{Forwarder, Upstreams};
use super::handler::{absolute, empty_response, fit_forwarded, normalize, parse, shuffle, size_limit};
use super::server::{self, Respond};
use crate::IpFamily;
use crate::family::single;
use crate::links::in_namespace;
use crate::netlink::Socket;
use crate::nftables::Transaction;
use crate::nftables::expressions::{REGISTER, Rule};

/// The address of the server in a container.
pub const EMBEDDED_DNS: Ipv4Addr = corten_api::networks::RESOLVER_ADDRESS;
/// As with Docker.
const TTL: u32 = 600;

/// The names that one container can resolve. Names are in lower case, without a trailing dot.
pub trait Names: Send + Sync + 'static {
    /// The addresses of a name; none if it is not a container's.
    fn addresses(&self, name: &str) -> Vec<IpAddr>;
    /// The name of an address.
    fn name(&self, address: IpAddr) -> Option<String>;
    /// Whether the container may resolve other names.
    fn may_forward(&self) -> bool;
}

/// A running server. It stops when this is dropped.
pub struct EmbeddedDns {
    _task: AbortOnDropHandle<()>,
}

impl EmbeddedDns {
    pub(crate) fn start(
        netns: &Path,
        names: Box<dyn Names>,
        forwarder: Arc<Forwarder>,
        servers: &[IpAddr],
    ) -> io::Result<Self> {
        let netns = File::open(netns)?;
        let (udp, tcp, netfilter) = in_namespace(&netns, || {
            let bind = |port| {
                io::Result::Ok((UdpSocket::bind((EMBEDDED_DNS, port))?, TcpListener::bind((EMBEDDED_DNS, port))?))
            };
            let (netfilter, (udp, tcp)) = (Socket::netfilter()?, bind(0)?);
            // The kernel refuses the rules in a user namespace.
            let redirected = redirect(&netfilter, udp.local_addr()?.port(), tcp.local_addr()?.port());
            let (udp, tcp) = if redirected.is_ok() { (udp, tcp) } else { bind(PORT)? };
            Ok((udp, tcp, netfilter))
        })?;
        tokio::task::spawn_blocking(move || drop(netfilter)); // waits for a grace period
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        let (udp, tcp) = (tokio::net::UdpSocket::from_std(udp)?, tokio::net::TcpListener::from_std(tcp)?);
        let upstreams = (!servers.is_empty()).then(|| Upstreams {
            servers: servers.iter().filter(|it| **it != EMBEDDED_DNS).map(|it| SocketAddr::new(*it, PORT)).collect(),
            tcp_only: false,
            netns: servers.iter().any(IpAddr::is_loopback).then(|| Arc::new(netns)),
            all_in_netns: false,
        });
        let handler = Arc::new(Handler { names, forwarder, upstreams });
        let task = tokio::spawn(async move {
            let never = CancellationToken::new();
            tokio::join!(server::udp(udp, &handler, &never), server::tcp(tcp, &handler, &never));
        });
        Ok(Self { _task: AbortOnDropHandle::new(task) })
    }
}

/// Rewrites queries last and responses first, so that a firewall in the container sees only port 53.
fn redirect(socket: &Socket, udp_port: u16, tcp_port: u16) -> io::Result<()> {
    const SOURCE_PORT: u32 = 0;
    const DESTINATION_PORT: u32 = 2;
    let mut table = Transaction::deleting(IpFamily::V4, "corten-dns");
    table.create();
    table.chain("queries", "filter", libc::NF_INET_LOCAL_IN, 400);
    table.chain("responses", "filter", libc::NF_INET_LOCAL_OUT, -390);
    for (protocol, port, checksum) in [(crate::Protocol::Udp, udp_port, 6), (crate::Protocol::Tcp, tcp_port, 16)] {
        let rewrite = |rule: &mut Rule<'_, '_>, offset, from: u16, to: u16| {
            let header = libc::NFT_PAYLOAD_TRANSPORT_HEADER as u32;
            rule.protocol_is(protocol);
            rule.payload(header, offset, 2, REGISTER);
            rule.compare(REGISTER, true, &from.to_be_bytes());
            rule.expression("immediate", |a| {
                a.number_be(1, REGISTER);
                a.nest(2, |a| a.put(1, &to.to_be_bytes()));
            });
            rule.expression("payload", |a| {
                // Base, offset, length, source register, checksum type and checksum offset.
                for (kind, value) in [(2, header), (3, offset), (4, 2), (5, REGISTER), (6, 1), (7, checksum)] {
                    a.number_be(kind, value);
                }
            });
        };
        table.rule("queries", |rule| {
            rule.destination_in(single(EMBEDDED_DNS), true);
            rewrite(rule, DESTINATION_PORT, PORT, port);
        });
        table.rule("responses", |rule| {
            rule.source_in(single(EMBEDDED_DNS), true);
            rewrite(rule, SOURCE_PORT, port, PORT);
        });
    }
    table.commit(socket)
}

struct Handler {
    names: Box<dyn Names>,
    forwarder: Arc<Forwarder>,
    /// `None` for the host's.
    upstreams: Option<Upstreams>,
}

impl Respond for Handler {
    const MAX_UDP_TASKS: usize = 128;
    const MAX_CONNECTIONS: usize = 32;

    async fn respond(&self, _client: IpAddr, bytes: &[u8], over_tcp: bool) -> Option<Vec<u8>> {
        let request = match parse(bytes) {
            Ok(request) => request,
            Err(response) => return response,
        };
        let (limit, mut reply): (_, Message) = (size_limit(&request, over_tcp), empty_response(&request));
        if request.metadata.op_code != OpCode::Query {
            reply.metadata.response_code = ResponseCode::NotImp;
        } else if let Some(answers) = self.answer(&request.queries[0]) {
            reply.answers = answers;
            shuffle(&mut reply.answers, request.metadata.id);
        } else {
            let response = match &self.upstreams {
                _ if !self.names.may_forward() => None,
                Some(upstreams) => self.forwarder.forward_to(upstreams.clone(), bytes, over_tcp).await,
                None => self.forwarder.forward(bytes, over_tcp).await,
            };
            if let Some(response) = response.and_then(|response| fit_forwarded(response, limit)) {
                return Some(response);
            }
            reply.metadata.response_code = ResponseCode::ServFail;
        }
        fit(reply, limit)
    }
}

impl Handler {
    /// `None` if the name is not a container's. Such a name has no records of other types.
    fn answer(&self, question: &Query) -> Option<Vec<Record>> {
        if question.query_class() != DNSClass::IN {
            return None;
        }
        let (name, record) =
            (normalize(question.name()), |data| Record::from_rdata(question.name().clone(), TTL, data));
        let kind = question.query_type();
        if kind == RecordType::PTR
            && let Ok(block) = question.name().parse_arpa_name()
        {
            let name = self.names.name(block.addr()).filter(|_| block.prefix_len() == block.max_prefix_len())?;
            return Some(vec![record(RData::PTR(PTR(absolute(&name)?)))]);
        }
        let addresses = Some(self.names.addresses(&name)).filter(|addresses| !addresses.is_empty())?;
        let all = addresses.into_iter().map(|address| match address {
            IpAddr::V4(address) => record(RData::A(A(address))),
            IpAddr::V6(address) => record(RData::AAAA(AAAA(address))),
        });
        Some(all.filter(|answer| kind == RecordType::ANY || answer.record_type() == kind).collect())
    }
}
