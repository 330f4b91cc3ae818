//! Turns a query into a response.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use corten_api::dns_rule::DnsRule;
use hickory_proto::op::{Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::BinDecodable;
use parking_lot::Mutex;

use super::clients::{Client, Clients};
use super::encode::fit;
use super::forward::{Forwarder, Upstreams};
use super::members::{self, Meaning};
use super::records::{Answer, Data, Type, Zone};
use super::rules::{self, Source};
use super::server::Respond;
use super::{EMBEDDED_DNS, PORT};
use crate::service_cache::{Entry, ServiceCache};

/// TTL of all records, in seconds.
const TTL: u32 = 5;
/// The largest response over UDP.
const MAX_PAYLOAD: u16 = 1232;
/// The longest chain of aliases that is followed.
const MAX_ALIASES: usize = 8;

pub(super) struct Handler {
    zone: Zone,
    cache: Mutex<ServiceCache>,
    rules: Mutex<Vec<DnsRule>>,
    clients: Clients,
    forwarder: Forwarder,
}

impl Handler {
    pub(super) fn new(zone: Zone, resolv_conf: PathBuf, clients: Clients) -> Self {
        let forwarder = Forwarder::new(resolv_conf, zone.dns_address);
        Self { forwarder, zone, cache: Mutex::default(), rules: Mutex::default(), clients }
    }

    pub(super) fn update(&self, entry: Entry) {
        self.cache.lock().set_entry(entry);
    }

    pub(super) fn set_rules(&self, rules: Vec<DnsRule>) {
        *self.rules.lock() = rules;
    }
}

impl Respond for Handler {
    /// More than the forwarder admits, so that dead upstream servers do not hold up cluster names.
    const MAX_UDP_TASKS: usize = 1024;
    const MAX_CONNECTIONS: usize = 512;

    async fn respond(&self, address: IpAddr, bytes: &[u8], over_tcp: bool) -> Option<Vec<u8>> {
        let request = match parse(bytes) {
            Ok(request) => request,
            Err(response) => return response,
        };
        let (header, limit) = (request.metadata, size_limit(&request, over_tcp));
        let (question, mut reply) = (&request.queries[0], empty_response(&request));
        let name = normalize(question.name());
        let kind = type_of(question.query_type());
        let client = self.clients.get(address);
        let meaning = client.as_ref().and_then(|it| members::resolve(&self.zone, &self.cache.lock(), it, &name, kind));
        let source = match meaning {
            Some(Meaning::Records(answer)) => Source::Local(answer),
            Some(Meaning::Alias(name)) => Source::Local(self.zone.answer(&self.cache.lock(), &name, kind)),
            None => self.source(&name, kind),
        };
        let route = Route { client: client.as_ref(), over_tcp };
        reply.metadata.response_code = match source {
            _ if header.op_code != OpCode::Query => ResponseCode::NotImp,
            _ if request.version() > 0 => ResponseCode::BADVERS,
            Source::Local(answer) if question.query_class() == DNSClass::IN => {
                self.answer(&mut reply, question, answer, route).await
            }
            Source::Local(_) => ResponseCode::Refused,
            Source::Servers(servers) => {
                match self.forward(route, servers, bytes).await.and_then(|it| fit_forwarded(it, limit)) {
                    Some(response) => return Some(response),
                    None => ResponseCode::ServFail,
                }
            }
        };
        shuffle(&mut reply.answers, header.id);
        fit(reply, limit)
    }
}

/// The properties of a query that decide how it is forwarded.
#[derive(Clone, Copy)]
struct Route<'a> {
    client: Option<&'a Client>,
    over_tcp: bool,
}

impl Handler {
    fn source(&self, name: &str, kind: Type) -> Source {
        rules::source(&self.rules.lock(), &self.zone, &self.cache.lock(), name, kind)
    }

    /// Fills in the records of a local answer, and those of its aliases, which stub resolvers do not follow themselves.
    async fn answer(
        &self,
        reply: &mut Message,
        question: &Query,
        mut answer: Answer,
        route: Route<'_>,
    ) -> ResponseCode {
        reply.metadata.authoritative = true;
        let (mut owner, kind) = (question.name().clone(), question.query_type());
        for _ in 0..=MAX_ALIASES {
            reply.answers.extend(answer.records.iter().filter_map(|data| self.record(owner.clone(), data)));
            let additional = |(name, data): &(String, Data)| self.record(absolute(name)?, data);
            reply.additionals.extend(answer.additional.iter().filter_map(additional));
            let alias = match &answer.records[..] {
                [Data::Cname(alias)] if kind != RecordType::CNAME => alias.clone(),
                records => {
                    let zone = self.zone.containing(&normalize(&owner)).filter(|_| records.is_empty());
                    reply.authorities.extend(zone.and_then(absolute).and_then(|zone| self.record(zone, &Data::Soa)));
                    return if answer.exists { ResponseCode::NoError } else { ResponseCode::NXDomain };
                }
            };
            let Some(target) = absolute(&alias) else { break };
            match self.source(&normalize(&target), type_of(kind)) {
                Source::Local(next) => (owner, answer) = (target, next),
                Source::Servers(servers) => {
                    // Without a response, the alias alone is still a valid answer.
                    self.add_forwarded(reply, Query::query(target, kind), servers, route).await;
                    return ResponseCode::NoError;
                }
            }
        }
        reply.answers.clear();
        ResponseCode::ServFail
    }

    async fn add_forwarded(
        &self,
        reply: &mut Message,
        question: Query,
        servers: Vec<SocketAddr>,
        route: Route<'_>,
    ) -> Option<()> {
        let mut query = Message::query();
        query.metadata.recursion_desired = true;
        query.add_query(question);
        let response = Message::from_vec(&self.forward(route, servers, &query.to_vec().ok()?).await?).ok()?;
        reply.metadata.truncation = response.metadata.truncation;
        reply.answers.extend(response.answers);
        Some(())
    }

    /// Asks the client's own servers, or else those of a rule, or else the node's.
    async fn forward(&self, route: Route<'_>, servers: Vec<SocketAddr>, query: &[u8]) -> Option<Vec<u8>> {
        let is_other = |server: &&IpAddr| ![EMBEDDED_DNS, self.zone.dns_address].map(IpAddr::V4).contains(server);
        let own = route.client.iter().flat_map(|client| &client.servers).filter(is_other);
        let own: Vec<SocketAddr> = own.map(|server| (*server, PORT).into()).collect();
        let upstreams = match route.client {
            // From the pod, so that its policies and the addresses of its networks apply.
            Some(client) if !own.is_empty() => {
                let netns = Some(Arc::new(client.open_netns()?));
                Upstreams { servers: own, tcp_only: false, netns, all_in_netns: true }
            }
            Some(client) if client.is_internal => return None,
            _ if servers.is_empty() => return self.forwarder.forward(query, route.over_tcp).await,
            _ => Upstreams { servers, ..Upstreams::default() },
        };
        self.forwarder.forward_to(upstreams, query, route.over_tcp).await
    }

    fn record(&self, name: Name, data: &Data) -> Option<Record> {
        let data = match data {
            Data::A(address) => RData::A(A(*address)),
            Data::Aaaa(address) => RData::AAAA(AAAA(*address)),
            Data::Srv { weight, port, target } => RData::SRV(SRV::new(0, *weight, *port, absolute(target)?)),
            Data::Ptr(to) => RData::PTR(PTR(absolute(to)?)),
            Data::Cname(to) => RData::CNAME(CNAME(absolute(to)?)),
            Data::Txt(text) => RData::TXT(TXT::try_new([text.as_bytes()].into_iter()).ok()?),
            Data::Ns(server) => RData::NS(NS(absolute(server)?)),
            Data::Soa => {
                let (server, mailbox) = (self.zone.server_name(), format!("hostmaster.{}", self.zone.domain));
                RData::SOA(SOA::new(absolute(&server)?, absolute(&mailbox)?, 1, 7200, 1800, 86_400, TTL))
            }
        };
        Some(Record::from_rdata(name, TTL, data))
    }
}

/// Decodes a query with one question. The error is the response, if the bytes deserve one.
pub(super) fn parse(bytes: &[u8]) -> Result<Message, Option<Vec<u8>>> {
    let header = Header::from_bytes(bytes).ok().filter(|header| header.metadata.message_type == MessageType::Query);
    let header = header.ok_or(None)?.metadata;
    let request = Message::from_vec(bytes).ok().filter(|request| request.queries.len() == 1);
    request.ok_or_else(|| Message::error_msg(header.id, header.op_code, ResponseCode::FormErr).to_vec().ok())
}

pub(super) fn size_limit(request: &Message, over_tcp: bool) -> usize {
    usize::from(if over_tcp { u16::MAX } else { request.max_payload().min(MAX_PAYLOAD) })
}

/// Truncates another server's response if necessary; `None` if it is then found to be malformed.
pub(super) fn fit_forwarded(response: Vec<u8>, limit: usize) -> Option<Vec<u8>> {
    if response.len() <= limit { Some(response) } else { fit(Message::from_vec(&response).ok()?, limit) }
}

pub(super) fn empty_response(request: &Message) -> Message {
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    response.metadata = Metadata::response_from_request(&request.metadata);
    response.metadata.recursion_available = true;
    response.queries.clone_from(&request.queries);
    response.edns = request.edns.as_ref().map(|requested| {
        let mut edns = Edns::new();
        edns.set_max_payload(MAX_PAYLOAD).set_dnssec_ok(requested.flags().dnssec_ok);
        edns
    });
    response
}

/// Rotates address records to spread the load, since clients use the first address. The query ID is random enough.
pub(super) fn shuffle(answers: &mut [Record], random: u16) {
    if !answers.is_empty() && answers.iter().all(|record| record.record_type().is_ip_addr()) {
        answers.rotate_left(usize::from(random) % answers.len());
    }
}

fn type_of(kind: RecordType) -> Type {
    match kind {
        RecordType::A | RecordType::ANY => Type::A,
        RecordType::AAAA => Type::Aaaa,
        RecordType::SRV => Type::Srv,
        RecordType::PTR => Type::Ptr,
        RecordType::CNAME => Type::Cname,
        RecordType::TXT => Type::Txt,
        RecordType::SOA => Type::Soa,
        RecordType::NS => Type::Ns,
        _ => Type::Other,
    }
}

/// Returns the name in lower case, without the trailing dot.
pub(super) fn normalize(name: &Name) -> String {
    let mut text = name.to_ascii().to_ascii_lowercase();
    if text.ends_with('.') {
        text.pop();
    }
    text
}

pub(super) fn absolute(name: &str) -> Option<Name> {
    Name::from_ascii(format!("{name}.")).ok()
}
