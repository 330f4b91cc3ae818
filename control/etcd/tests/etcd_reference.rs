//! Sends the same requests to the API and to a real etcd, and compares the responses. This covers what etcdctl cannot
//! send, such as nested transactions, revision filters and fragments.

use std::fmt::Debug;
use std::ops::Range;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bytes::Bytes;
use corten_base::Clock;
use corten_etcd::LocalMember;
use corten_grpc::etcd::compare::TargetUnion;
use corten_grpc::etcd::kv_client::KvClient;
use corten_grpc::etcd::lease_client::LeaseClient;
use corten_grpc::etcd::request_op::Request;
use corten_grpc::etcd::watch_client::WatchClient;
use corten_grpc::etcd::watch_request::RequestUnion;
use corten_grpc::etcd::*;
use corten_grpc::tonic::transport::{Channel, Endpoint};
use corten_grpc::tonic::{Response, Status, Streaming};
use corten_pki::{Pki, PkiOptions};
use corten_store::{Location, Options, Store};
use futures::channel::mpsc;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

/// Channels to etcd and to Corten, which both start empty.
struct Servers {
    channels: [Channel; 2],
    etcd: Child,
    _dir: tempfile::TempDir,
}

impl Drop for Servers {
    fn drop(&mut self) {
        let _ = self.etcd.kill();
        let _ = self.etcd.wait();
    }
}

impl Servers {
    async fn start() -> Self {
        let free = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").expect("a port"));
        let [client, peer] = free.map(|listener| format!("http://{}", listener.local_addr().expect("an address")));
        let dir = tempfile::tempdir().expect("a directory");
        let etcd = Command::new(Path::new(&std::env::var_os("CORTEN_ETCD").expect("$CORTEN_ETCD")).join("etcd"))
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client, "--listen-peer-urls", &peer])
            .args(["--unsafe-no-fsync", "--data-dir"])
            .arg(dir.path())
            .stderr(Stdio::null())
            .spawn()
            .expect("etcd starts");
        let reference = Endpoint::from_shared(client).expect("a URL").connect_lazy();
        let servers = Self { channels: [reference.clone(), corten().await], etcd, _dir: dir };
        let ready = async {
            while KvClient::new(reference.clone()).range(range("a", "")).await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), ready).await.expect("etcd serves");
        servers
    }

    /// Returns the response, or the error, that both servers agree on.
    async fn check<T: Debug>(
        &self,
        what: &impl Debug,
        call: impl AsyncFn(Channel) -> Result<Response<T>, Status>,
    ) -> Result<T, String> {
        let mut results = Vec::new();
        for channel in &self.channels {
            let result = call(channel.clone()).await;
            results.push(result.map(Response::into_inner).map_err(|e| format!("{:?}: {}", e.code(), e.message())));
        }
        assert_eq!(normalized(&results[0]), normalized(&results[1]), "etcd and Corten differ for {what:?}");
        results.remove(0)
    }

    async fn send(&self, request: Request) -> Result<(), String> {
        match &request {
            Request::RequestRange(range) => {
                self.check(range, async |channel| KvClient::new(channel).range(range.clone()).await).await.map(drop)
            }
            Request::RequestPut(put) => {
                self.check(&put.key, async |channel| KvClient::new(channel).put(put.clone()).await).await.map(drop)
            }
            Request::RequestDeleteRange(delete) => {
                let call = async |channel| KvClient::new(channel).delete_range(delete.clone()).await;
                self.check(delete, call).await.map(drop)
            }
            Request::RequestTxn(txn) => {
                self.check(txn, async |channel| KvClient::new(channel).txn(txn.clone()).await).await.map(drop)
            }
        }
    }

    async fn grant(&self, id: i64) -> Result<LeaseGrantResponse, String> {
        self.check(&id, async |channel| LeaseClient::new(channel).lease_grant(LeaseGrantRequest { id, ttl: 600 }).await)
            .await
    }

    async fn watch(&self) -> Watches {
        let mut streams = Vec::new();
        for channel in &self.channels {
            // etcd sends its response headers only with the first message.
            let (sender, requests) = mpsc::unbounded();
            let first = create(WatchCreateRequest { key: "unused".into(), ..Default::default() });
            sender.unbounded_send(WatchRequest { request_union: Some(first) }).expect("open");
            let mut client = WatchClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
            streams.push((sender, client.watch(requests).await.expect("a stream").into_inner()));
        }
        let mut watches = Watches(streams);
        assert!(watches.next().await.created);
        watches
    }
}

async fn corten() -> Channel {
    let (clock, loopback) = (Clock::system(), [127, 0, 0, 1].into());
    let options = PkiOptions { node_name: "a".into(), addresses: vec![], service_address: loopback, names: vec![] };
    let pki = Pki::ephemeral(&options, clock.now()).expect("a PKI");
    let options =
        Options { location: Location::Memory, history: Duration::from_secs(600), history_bytes: 1 << 30, clock };
    let (store, listener) = (Store::open(options).await.expect("a store"), TcpListener::bind("127.0.0.1:0").await);
    let listener = listener.expect("a port");
    let address = listener.local_addr().expect("an address");
    let member = LocalMember { name: "a".into(), client_url: format!("https://{address}") };
    tokio::spawn(corten_etcd::serve(
        store,
        listener,
        pki.apiserver_tls().expect("TLS"),
        std::sync::Arc::default(),
        member,
        CancellationToken::new(),
    ));
    let tls = TlsConnector::from(pki.node().api_tls().expect("TLS"));
    let connect = move |_| {
        let tls = tls.clone();
        async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            tls.connect("localhost".try_into().expect("a name"), stream).await.map(TokioIo::new)
        }
    };
    Endpoint::from_static("http://localhost").connect_with_connector_lazy(tower::service_fn(connect))
}

/// One watch stream on each server.
struct Watches(Vec<(mpsc::UnboundedSender<WatchRequest>, Streaming<WatchResponse>)>);

impl Watches {
    async fn send(&mut self, request: RequestUnion) -> WatchResponse {
        for (sender, _) in &self.0 {
            sender.unbounded_send(WatchRequest { request_union: Some(request.clone()) }).expect("open");
        }
        self.next().await
    }

    async fn next(&mut self) -> WatchResponse {
        let [expected, found] = [self.receive(0).await, self.receive(1).await];
        assert_eq!(normalized(&expected), normalized(&found));
        found
    }

    /// Compares events up to the deletion or write of `last`, however they are batched. Returns Corten's responses.
    async fn until(&mut self, last: &str) -> Vec<WatchResponse> {
        let mut all = [Vec::new(), Vec::new()];
        for (server, responses) in all.iter_mut().enumerate() {
            let is_last =
                |response: &WatchResponse| response.events.iter().flat_map(|e| &e.kv).any(|kv| kv.key == last);
            while !responses.last().is_some_and(is_last) {
                responses.push(self.receive(server).await);
            }
        }
        let events = all.each_ref().map(|all| all.iter().flat_map(|response| &response.events).collect::<Vec<_>>());
        let difference = events[0].iter().zip(&events[1]).find(|(expected, found)| expected != found);
        assert!(difference.is_none() && events[0].len() == events[1].len(), "{difference:?}");
        all[1].clone()
    }

    async fn receive(&mut self, server: usize) -> WatchResponse {
        let response = tokio::time::timeout(Duration::from_secs(30), self.0[server].1.message()).await;
        response.unwrap_or_else(|_| panic!("server {server} is silent")).expect("a response").expect("an open stream")
    }
}

/// Reduces the outermost header to its revision, and drops the others.
fn normalized(response: &impl Debug) -> String {
    let text = format!("{response:?}");
    let mut parts = text.split("ResponseHeader {");
    let mut normalized = parts.next().unwrap_or_default().to_owned();
    for (index, (header, rest)) in parts.filter_map(|part| part.split_once('}')).enumerate() {
        normalized.extend(header.split(',').filter(|field| index == 0 && field.contains("revision")).chain([rest]));
    }
    normalized
}

fn range(key: &'static str, end: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() }
}

fn put(key: &str, value: impl Into<Bytes>) -> Request {
    Request::RequestPut(PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() })
}

fn txn(success: impl IntoIterator<Item = Request>) -> Request {
    let success = success.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
    Request::RequestTxn(TxnRequest { success, ..Default::default() })
}

fn create(request: WatchCreateRequest) -> RequestUnion {
    RequestUnion::CreateRequest(request)
}

/// Generates valid and invalid requests on a few keys.
struct Generator {
    seed: u64,
    revision: i64,
    /// The revisions that the next request reads. If they are not available, its puts are valid, because the servers
    /// check in different orders.
    reads: Range<i64>,
    has_valid_reads: bool,
}

impl Generator {
    fn below(&mut self, limit: i64) -> i64 {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.seed >> 33).cast_signed() % limit
    }

    fn one_in(&mut self, count: i64) -> bool {
        self.below(count) == 0
    }

    fn pick(&mut self, choices: &[&'static str]) -> Bytes {
        choices[self.below(choices.len() as i64) as usize].into()
    }

    fn key(&mut self) -> Bytes {
        if self.one_in(200) { Bytes::new() } else { self.pick(&["a", "a/1", "a/2", "b", "b/1", "c", "d", "e"]) }
    }

    fn end(&mut self) -> Bytes {
        self.pick(&["", "", "", "a0", "b", "c", "z"])
    }

    fn revision(&mut self, one_in: i64) -> i64 {
        if self.one_in(one_in) { (self.revision + 2 - self.below(20)).max(1) } else { 0 }
    }

    fn next(&mut self, compacted: i64) -> Request {
        (self.reads, self.has_valid_reads) = match self.below(6) {
            0 => (self.revision..self.revision + 3, false),
            1 => (compacted - 2..compacted + 1, false),
            _ => (compacted..self.revision + 1, true),
        };
        self.request(0)
    }

    fn request(&mut self, depth: u32) -> Request {
        match self.below(if depth < 2 { 10 } else { 7 }) {
            0..3 => {
                let (ignore_value, ignore_lease) =
                    (self.has_valid_reads && self.one_in(12), self.has_valid_reads && self.one_in(12));
                let value = self.pick(if ignore_value { &["", "", "1"] } else { &["", "1", "2", "3"] });
                let lease = if self.has_valid_reads && self.one_in(6) { 1 + self.below(3) } else { 0 };
                let (key, prev_kv) = (self.key(), self.one_in(2));
                Request::RequestPut(PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease })
            }
            3..6 => {
                // With a target but no order, etcd applies the limit before it sorts.
                let sort_order = self.below(3) as i32;
                Request::RequestRange(RangeRequest {
                    key: self.key(),
                    range_end: if self.one_in(3) { "\0".into() } else { self.end() },
                    limit: self.below(5) - 1,
                    revision: if self.one_in(4) {
                        self.reads.start + self.below(self.reads.end - self.reads.start)
                    } else {
                        0
                    },
                    sort_order,
                    sort_target: if sort_order == 0 { 0 } else { self.below(5) as i32 },
                    serializable: self.one_in(2),
                    keys_only: self.one_in(5),
                    count_only: self.one_in(8),
                    min_mod_revision: self.revision(8),
                    max_mod_revision: self.revision(8),
                    min_create_revision: self.revision(8),
                    max_create_revision: self.revision(8),
                })
            }
            // etcd misses a conflict between a put and a deletion in a later nested transaction.
            6 if depth < 2 => {
                let (key, range_end, prev_kv) = (self.key(), self.end(), self.one_in(2));
                Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv })
            }
            6 => self.request(depth),
            _ => {
                let compare = (0..self.below(3)).map(|_| self.compare()).collect();
                let mut branch =
                    || (0..self.below(4)).map(|_| RequestOp { request: Some(self.request(depth + 1)) }).collect();
                Request::RequestTxn(TxnRequest { compare, success: branch(), failure: branch() })
            }
        }
    }

    fn compare(&mut self) -> Compare {
        let target = self.below(5) as i32;
        let operand = match target {
            0 => TargetUnion::Version(self.below(3)),
            1 => TargetUnion::CreateRevision(self.revision(2)),
            2 => TargetUnion::ModRevision(self.revision(2)),
            3 => TargetUnion::Value(self.pick(&["", "1", "2"])),
            _ => TargetUnion::Lease(self.below(3)),
        };
        let (result, key, range_end) = (self.below(4) as i32, self.key(), self.end());
        Compare { result, target, key, range_end, target_union: Some(operand) }
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn random_requests_have_the_same_responses_and_events() {
    let servers = Servers::start().await;
    assert_eq!(
        [servers.grant(1).await.is_ok(), servers.grant(2).await.is_ok(), servers.grant(2).await.is_ok()],
        [true, true, false]
    );
    let (mut generator, mut errors) =
        (Generator { seed: 1, revision: 1, reads: 0..0, has_valid_reads: true }, std::collections::BTreeSet::new());
    let mut watches = servers.watch().await;
    let all = WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: true, ..Default::default() };
    watches.send(create(all)).await;
    let mut compacted = 1;
    for round in 0..40 {
        for _ in 0..100 {
            errors.extend(servers.send(generator.next(compacted)).await.err());
            let state = servers.check(&"all keys", async |channel| KvClient::new(channel).range(range("a", "z")).await);
            generator.revision = state.await.unwrap().header.unwrap().revision;
        }
        let revoke = async |channel| LeaseClient::new(channel).lease_revoke(LeaseRevokeRequest { id: 2 }).await;
        servers.check(&"revoke", revoke).await.unwrap();
        servers.grant(2).await.unwrap();
        servers.send(put("zz", "")).await.unwrap();
        let header = watches.until("zz").await.pop().unwrap().header.unwrap();
        generator.revision = header.revision;
        compacted = generator.revision - round % 5;
        let compaction = CompactionRequest { revision: compacted, physical: true };
        servers.check(&compaction, async |channel| KvClient::new(channel).compact(compaction).await).await.unwrap();
    }
    assert!(generator.revision > 1000 && errors.len() == 8, "{} revisions, {errors:#?}", generator.revision);
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn limits_are_the_same() {
    let servers = Servers::start().await;
    let puts = |prefix: &'static str, count: usize| (0..count).map(move |index| put(&format!("{prefix}{index}"), "x"));
    let cases = [
        (txn(puts("a", 128)), ""),
        (txn(puts("a", 129)), "too many operations"),
        (txn(puts("a", 63).chain([txn(puts("b", 64))])), ""),
        (txn(puts("a", 63).chain([txn(puts("b", 65))])), "too many operations"),
        (put("large", vec![0; 1_500_000]), ""),
        (put("large", vec![0; 1_600_000]), "request is too large"),
        (
            Request::RequestTxn(TxnRequest { success: vec![RequestOp::default()], ..Default::default() }),
            "key not found",
        ),
    ];
    for (request, expected) in cases {
        let error = servers.send(request).await.err().unwrap_or_default();
        assert!(error.contains(expected) && error.is_empty() == expected.is_empty(), "{error:?} for {expected:?}");
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn watch_requests_have_the_same_responses() {
    let servers = Servers::start().await;
    let mut watches = servers.watch().await;
    let prefix = WatchCreateRequest { key: "/a/b/".into(), range_end: "/a/b0".into(), ..Default::default() };
    let cancel = |watch_id| RequestUnion::CancelRequest(WatchCancelRequest { watch_id });

    assert_eq!(
        watches.send(create(WatchCreateRequest { watch_id: 1, filters: vec![0], ..prefix.clone() })).await.watch_id,
        1
    );
    assert!(watches.send(create(WatchCreateRequest { watch_id: 1, ..prefix.clone() })).await.canceled);
    assert!(watches.send(create(WatchCreateRequest { range_end: "/a".into(), ..prefix.clone() })).await.canceled);
    assert!(watches.send(create(WatchCreateRequest { start_revision: -1, ..prefix.clone() })).await.canceled);
    for key in ["/a/b/1", "/a/b0", "/a/b"] {
        servers.send(put(key, "x")).await.unwrap();
    }
    let delete = DeleteRangeRequest { key: "/".into(), range_end: "\0".into(), prev_kv: false };
    servers.send(Request::RequestDeleteRange(delete)).await.unwrap();
    assert_eq!(watches.next().await.events.len(), 1, "only the deletion within the prefix");
    let progress = watches.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, 5));
    assert!(watches.send(cancel(1)).await.canceled);

    let future = watches.send(create(WatchCreateRequest { start_revision: 7, ..prefix.clone() })).await;
    servers.send(put("/a/b/6", "x")).await.unwrap();
    servers.send(put("/a/b/7", "x")).await.unwrap();
    assert_eq!(watches.until("/a/b/7").await[0].events.len(), 1);
    watches.send(cancel(future.watch_id)).await;

    let compaction = CompactionRequest { revision: 6, physical: true };
    servers.check(&compaction, async |channel| KvClient::new(channel).compact(compaction).await).await.unwrap();
    assert!(watches.send(create(WatchCreateRequest { start_revision: 5, ..prefix.clone() })).await.created);
    assert_eq!(watches.next().await.compact_revision, 6);

    let large = WatchCreateRequest { start_revision: 6, prev_kv: true, fragment: true, filters: vec![0], ..prefix };
    watches.send(create(large)).await;
    for key in ["/a/b/x", "/a/b/y", "/a/b/z"] {
        servers.send(put(key, vec![b'x'; 1_000_000])).await.unwrap();
    }
    let delete = DeleteRangeRequest { key: "/a/b/x".into(), range_end: "/a/b0".into(), prev_kv: false };
    servers.send(Request::RequestDeleteRange(delete)).await.unwrap();
    let fragments: Vec<bool> = watches.until("/a/b/z").await.iter().map(|response| response.fragment).collect();
    assert_eq!(fragments, [true, true, false]);
}
