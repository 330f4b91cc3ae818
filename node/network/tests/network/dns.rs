//! Tests of the cluster DNS over the network.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use corten_api::dns_rule::DnsRule;
use corten_client::Informers;
use corten_network::{Config, Network, stop_processes};
use hickory_proto::op::{Edns, Message, Query, ResponseCode};
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::common::api::{FakeApi, service, slice};
use crate::common::cluster::Cluster;
use crate::common::shell::sh;
use crate::common::{DNS, Machine, OUTSIDE, POD_RANGE, Pod, config, until};

pub(crate) fn question(name: &str, kind: RecordType) -> Vec<u8> {
    let mut message = Message::query();
    message.add_query(Query::query(Name::from_ascii(name).expect("a name"), kind));
    message.to_vec().expect("a message")
}

fn lookup(name: &str, kind: RecordType) -> Message {
    Message::from_vec(&exchange(&question(name, kind))).expect("a message")
}

fn exchange(query: &[u8]) -> Vec<u8> {
    let socket = UdpSocket::bind("0.0.0.0:0").expect("bind");
    socket.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
    socket.connect((DNS, 53)).expect("connect");
    socket.send(query).expect("send");
    let mut buffer = [0; 4096];
    let len = socket.recv(&mut buffer).expect("a response");
    buffer[..len].to_vec()
}

fn lookup_tcp(name: &str, kind: RecordType) -> Message {
    let mut stream = TcpStream::connect((DNS, 53)).expect("connect");
    let question = question(name, kind);
    stream.write_all(&(question.len() as u16).to_be_bytes()).expect("send");
    stream.write_all(&question).expect("send");
    let mut len = [0; 2];
    stream.read_exact(&mut len).expect("a response");
    let mut response = vec![0; usize::from(u16::from_be_bytes(len))];
    stream.read_exact(&mut response).expect("a response");
    Message::from_vec(&response).expect("a message")
}

/// Returns the addresses in a response, sorted.
pub(crate) fn addresses(message: &Message) -> Vec<Ipv4Addr> {
    let mut all: Vec<_> = message
        .answers
        .iter()
        .filter_map(|record| match record.data {
            RData::A(A(address)) => Some(address),
            _ => None,
        })
        .collect();
    all.sort();
    all
}

/// An upstream response: the addresses 192.0.2.x for every name, or REFUSED without any.
pub(crate) fn upstream_response(query: &[u8], hosts: &[u8]) -> Vec<u8> {
    let mut response = Message::from_vec(query).expect("a query").into_response();
    let name = response.queries[0].name().clone();
    response
        .add_answers(hosts.iter().map(|host| Record::from_rdata(name.clone(), 60, RData::A(A::new(192, 0, 2, *host)))));
    if hosts.is_empty() {
        response.metadata.response_code = ResponseCode::Refused;
    }
    response.to_vec().expect("a message")
}

fn serve_upstream(address: &str, hosts: &'static [u8]) {
    let socket = UdpSocket::bind((address, 53)).expect("bind");
    std::thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((len, from)) = socket.recv_from(&mut buffer) {
            let _ = socket.send_to(&upstream_response(&buffer[..len], hosts), from);
        }
    });
}

fn serve_upstream_tcp(address: &str, hosts: &'static [u8]) {
    let listener = TcpListener::bind((address, 53)).expect("bind");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut buffer = [0; 512];
            let len = stream.read(&mut buffer).expect("a query");
            let response = upstream_response(&buffer[2..len], hosts);
            let _ = stream.write_all(&[&(response.len() as u16).to_be_bytes(), &response[..]].concat());
        }
    });
}

const WEB: &str = "web.demo.svc.cluster.local.";

async fn start(config: Config) -> Cluster {
    let api = FakeApi::new();
    api.apply(service("web", "10.43.0.20", 80, json!({})));
    Cluster::start_with(config, api).await
}

/// Serves on the host's wildcard address, which a missing resolv.conf implies as the upstream.
fn serve_on_host() {
    serve_upstream("0.0.0.0", &[7]);
    serve_upstream_tcp("0.0.0.0", &[7]);
}

/// Looks up a cluster name and an external one over UDP and TCP, without retries.
fn check_lookups() {
    for lookup in [lookup, lookup_tcp] {
        assert_eq!(addresses(&lookup(WEB, RecordType::A)), [Ipv4Addr::new(10, 43, 0, 20)]);
        assert_eq!(addresses(&lookup("example.com.", RecordType::A)), [Ipv4Addr::new(192, 0, 2, 7)]);
    }
}

fn server_pid() -> Pid {
    let control = std::os::unix::net::UnixStream::connect(config().processes.dns_socket()).expect("a server");
    rustix::net::sockopt::socket_peercred(&control).expect("its credentials").pid
}

async fn exit_of(pid: Pid) {
    until("the server exits", || std::fs::read_link(format!("/proc/{}/exe", pid.as_raw_nonzero())).is_err()).await;
}

#[test]
fn port_53_of_the_host_is_shared_in_either_order() {
    for host_first in [true, false] {
        let Some(machine) = Machine::new() else { return };
        machine.run(move || async move {
            host_first.then(serve_on_host);
            let cluster = start(config()).await;
            (!host_first).then(serve_on_host);
            cluster.pods[0].namespace.run(check_lookups);
            check_lookups();
        });
    }
}

#[test]
fn no_lookup_is_lost_across_restarts() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        serve_on_host();
        let mut cluster = start(config()).await;
        let done = CancellationToken::new();
        let guard = done.clone().drop_guard();
        let load = move || (0..5000).take_while(|_| !done.is_cancelled()).for_each(|_| check_lookups());
        let load = cluster.pods[0].namespace.run(|| std::thread::spawn(load));
        for round in 0..5 {
            let old = server_pid();
            cluster.stop().await;
            check_lookups();
            cluster.api.apply(service("moved", &format!("10.43.1.{round}"), 80, json!({})));
            cluster.network = Network::open(config()).await.expect("open");
            cluster.run();
            cluster.network.reconciled().await;
            assert_eq!(
                addresses(&lookup("moved.demo.svc.cluster.local.", RecordType::A)),
                [Ipv4Addr::new(10, 43, 1, round)]
            );
            exit_of(old).await;
        }
        drop(guard);
        load.join().expect("every lookup succeeded");
        cluster.api.delete(&service("web", "10.43.0.20", 80, json!({})));
        until("the name is gone", || lookup(WEB, RecordType::A).metadata.response_code == ResponseCode::NXDomain).await;
    });
}

#[test]
fn a_dead_or_hung_server_is_replaced() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        serve_on_host();
        let mut cluster = start(config()).await;
        let first = server_pid();
        kill_process(first, Signal::KILL).expect("kill");
        exit_of(first).await;
        check_lookups();

        let second = server_pid();
        cluster.stop().await;
        kill_process(second, Signal::STOP).expect("stop");
        cluster.network = Network::open(config()).await.expect("open");
        cluster.run();
        cluster.network.reconciled().await;
        check_lookups();
        exit_of(second).await;

        let third = server_pid();
        cluster.stop().await;
        stop_processes(&config().processes.run_dir).await.expect("stop");
        exit_of(third).await;
    });
}

#[test]
fn dns_that_cannot_be_served_is_reported() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let mut taken: Vec<_> = (1001..=1009).map(|port| UdpSocket::bind(("0.0.0.0", port)).expect("bind")).collect();
        let cluster = start(config()).await;
        let problems = cluster.network.problems();
        assert_eq!(problems.borrow()[0].remedy, "free one of the ports 1001 to 1009 for UDP and TCP");
        taken.pop();
        until("DNS is served", || problems.borrow().is_empty() && TcpStream::connect((DNS, 53)).is_ok()).await;
        serve_on_host();
        check_lookups();
    });
}

#[test]
fn every_working_resolv_conf_of_the_host_works_for_pods() {
    let Some(machine) = Machine::new() else { return };
    machine.outside.run(|| {
        sh("ip address add fe80::53/64 dev far nodad");
        serve_upstream("fe80::53%far", &[6]);
    });
    machine.run(|| async {
        sh("ip address add fe80::1/64 dev uplink nodad");
        serve_upstream("127.0.0.1", &[1]);
        serve_upstream("127.0.0.53", &[53]);
        serve_upstream("::1", &[61]);
        serve_upstream("127.0.0.2", &[]);
        serve_upstream_tcp("127.0.0.3", &[3]);
        let _silent = UdpSocket::bind("127.0.0.4:53").expect("bind");
        let file = tempfile::NamedTempFile::new().expect("a file");
        let cluster = start(Config { resolv_conf: file.path().to_owned(), ..config() }).await;
        for (text, host) in [
            (&b""[..], 1),
            (b"# caf\xe9\ndomain lan\nsearch .\nnameserver 127.0.0.53 ; stub\noptions trust-ad odd:x\n", 53),
            (b"nameserver ::1", 61),
            (b"nameserver 0.0.0.0", 1),
            (b"nameserver fe80::53%uplink", 6),
            (b"nameserver 127.0.0.3\noptions use-vc", 3),
            (b"nameserver 127.0.0.4\nnameserver 127.0.0.2\nnameserver 127.0.0.53", 53),
            (b"nameserver 127.0.0.5\nnameserver 127.0.0.53", 53),
        ] {
            std::fs::write(file.path(), text).expect("write");
            let response = cluster.pods[0].namespace.run(|| lookup("example.com.", RecordType::A));
            assert_eq!(addresses(&response), [Ipv4Addr::new(192, 0, 2, host)], "{}", text.escape_ascii());
        }
    });
}

#[test]
fn large_responses_are_truncated_cleanly_and_bad_queries_refused() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        serve_upstream("127.0.0.1", &[7; 100]);
        let many: Vec<String> = (2..102).map(|n| format!("10.42.0.{n}")).collect();
        let api = FakeApi::new();
        api.apply(service("web", "None", 80, json!({})));
        api.apply(slice("web", "TCP", 80, &many.iter().map(|address| (&**address, true)).collect::<Vec<_>>()));
        let _cluster = Cluster::start_with(config(), api).await;
        for name in [WEB, "example.com."] {
            for (payload, limit) in [(None, 512), (Some(700), 700), (Some(4096), 1232)] {
                let mut query = Message::from_vec(&question(name, RecordType::A)).expect("a query");
                query.edns = payload.map(|payload| Edns::new().set_max_payload(payload).clone());
                let query = query.to_vec().expect("a query");
                let bytes = exchange(&query);
                let response = Message::from_vec(&bytes).expect("a response");
                let records = (limit - query.len()) / 16;
                assert_eq!((response.answers.len(), bytes.len()), (records, query.len() + records * 16));
                assert_eq!((response.metadata.truncation, response.edns.is_some()), (true, payload.is_some()));
            }
        }
        let response = Message::from_vec(&exchange(&question(WEB, RecordType::A)[..20])).expect("a response");
        assert_eq!(response.metadata.response_code, ResponseCode::FormErr);
    });
}

#[test]
fn pods_and_the_node_resolve_names() {
    let Some(machine) = Machine::new() else { return };
    machine.outside.run(|| serve_upstream("0.0.0.0", &[7]));
    machine.run(|| async {
        let resolv_conf = tempfile::NamedTempFile::new().expect("a file");
        let mut config = config();
        config.resolv_conf = resolv_conf.path().to_owned();
        let network = Network::open(config).await.expect("open");
        network.set_pod_ranges(vec![POD_RANGE]).await.expect("range");
        let pod = Pod::attach(&network, "a").await;
        let api = FakeApi::new();
        api.apply(service("web", "10.43.0.20", 80, json!({})));
        api.apply(service("db", "None", 80, json!({})));
        api.apply(slice("db", "TCP", 80, &[("10.42.0.5", true), ("10.42.0.6", true), ("10.42.0.7", false)]));
        api.apply(service("away", "", 80, json!({ "type": "ExternalName", "externalName": "example.com" })));
        let running = Arc::clone(&network);
        let cancel = CancellationToken::new();
        let informers = Informers::new(api.client(), cancel.child_token());
        tokio::spawn(async move { running.run(&informers, cancel).await.expect("run") });
        network.reconciled().await;

        let from_pod = |name: &'static str, kind| pod.namespace.run(move || lookup(name, kind));
        let response = from_pod("WEB.demo.svc.cluster.local.", RecordType::A);
        assert_eq!(addresses(&response), [Ipv4Addr::new(10, 43, 0, 20)]);
        assert!(response.metadata.authoritative && response.metadata.recursion_available);
        assert_eq!(response.answers[0].ttl, 5);
        let db = [Ipv4Addr::new(10, 42, 0, 5), Ipv4Addr::new(10, 42, 0, 6)];
        assert_eq!(addresses(&from_pod("db.demo.svc.cluster.local.", RecordType::A)), db);
        assert_eq!(addresses(&pod.namespace.run(|| lookup_tcp("db.demo.svc.cluster.local.", RecordType::A))), db);

        let nothing = from_pod("web.demo.svc.cluster.local.", RecordType::AAAA);
        assert_eq!((nothing.metadata.response_code, nothing.answers.len()), (ResponseCode::NoError, 0));
        assert_eq!(nothing.authorities[0].record_type(), RecordType::SOA);
        let missing = from_pod("nope.demo.svc.cluster.local.", RecordType::A);
        assert_eq!(missing.metadata.response_code, ResponseCode::NXDomain);
        assert_eq!(missing.authorities[0].record_type(), RecordType::SOA);

        assert_eq!(
            from_pod("example.com.", RecordType::A).metadata.response_code,
            ResponseCode::ServFail,
            "no upstream"
        );
        // Forwarding to the cluster DNS address would loop, and the other server has no route.
        std::fs::write(resolv_conf.path(), "nameserver 10.43.0.10\nnameserver 203.0.113.1\n").expect("write");
        assert_eq!(from_pod("example.com.", RecordType::A).metadata.response_code, ResponseCode::ServFail, "no route");
        std::fs::write(resolv_conf.path(), format!("nameserver 203.0.113.1\nnameserver {OUTSIDE}\n")).expect("write");
        let far = [Ipv4Addr::new(192, 0, 2, 7)];
        assert_eq!(addresses(&from_pod("example.com.", RecordType::A)), far);
        let alias = from_pod("away.demo.svc.cluster.local.", RecordType::A);
        assert_eq!(alias.answers[0].record_type(), RecordType::CNAME);
        assert_eq!(addresses(&alias), far, "an alias is followed");

        api.apply(slice("db", "TCP", 80, &[("10.42.0.5", false), ("10.42.0.6", true)]));
        until("names follow endpoints", || addresses(&lookup("db.demo.svc.cluster.local.", RecordType::A)) == db[1..])
            .await;
        // A large response is truncated over UDP and complete over TCP.
        let many: Vec<String> = (2..62).map(|n| format!("10.42.0.{n}")).collect();
        let many: Vec<_> = many.iter().map(|address| (address.as_str(), true)).collect();
        api.apply(slice("db", "TCP", 80, &many));
        let db = "db.demo.svc.cluster.local.";
        until("names follow endpoints", || addresses(&lookup_tcp(db, RecordType::A)).len() == 60).await;
        assert!(lookup(db, RecordType::A).metadata.truncation);
        let start = Instant::now();
        (0..500).for_each(|_| drop(lookup(WEB, RecordType::A)));
        println!("500 sequential queries: {:?}", start.elapsed());
    });
}

#[test]
fn rules_apply_at_once_and_outlive_the_server() {
    let Some(machine) = Machine::new() else { return };
    machine.run(move || async move {
        serve_upstream("127.0.0.1", &[7]);
        serve_upstream("127.0.0.2", &[8]);
        let cluster = start(config()).await;
        let hosts =
            |name: &str| Vec::from_iter(addresses(&lookup(name, RecordType::A)).iter().map(|it| it.octets()[3]));
        assert_eq!(hosts("db.corp.test."), [7]);
        let rules = [
            DnsRule::forward("corp.test=127.0.0.2"),
            DnsRule::host("nas.corp.test=192.0.2.9"),
            DnsRule::rewrite("*.svc.old.test=*.svc.cluster.local"),
            DnsRule::rewrite("a.test=b.test"),
            DnsRule::rewrite("b.test=db.corp.test"),
            DnsRule::rewrite("ping.test=pong.test"),
            DnsRule::rewrite("pong.test=ping.test"),
        ];
        cluster.network.set_dns_rules(rules.map(Result::unwrap).into());
        until("the rules apply", || hosts("db.corp.test.") == [8]).await;
        let pid = server_pid();
        kill_process(pid, Signal::KILL).expect("kill");
        exit_of(pid).await;
        cluster.pods[0].namespace.run(move || {
            for (name, host) in
                [("example.com.", 7), ("NAS.corp.test.", 9), ("web.demo.svc.old.test.", 20), ("a.test.", 8)]
            {
                assert_eq!(hosts(name), [host], "{name}");
            }
            let code = |name| lookup(name, RecordType::A).metadata.response_code;
            assert_eq!(code("missing.demo.svc.old.test."), ResponseCode::NXDomain);
            assert_eq!(code("ping.test."), ResponseCode::ServFail);
        });
        cluster.network.set_dns_rules(Vec::new());
        until("the rules are gone", || hosts("nas.corp.test.") == [7]).await;
    });
}
