//! Tests of the service rules against the real kernel.

mod across_nodes;
pub(crate) mod lan;

use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};

use corten_network::{HostPort, Network, Protocol};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::common::api::{service, slice};
use crate::common::cluster::{Cluster, WEB, count_responses, first_word, load_balancer};
use crate::common::echo::{request_http, request_tcp, request_udp, serve_tcp};
use crate::common::{Machine, NODE, OUTSIDE, config, until};

#[test]
fn connections_spread_evenly_over_ready_endpoints() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let cluster = Cluster::start().await;
        cluster.api.apply(service("web", "10.43.0.20", 80, json!({})));
        cluster.set_endpoints("web", "TCP", &[(0, true), (1, true), (2, true)]);
        until("the service responds", || request_tcp(WEB).is_ok()).await;
        let counts = cluster.count_from_pod(0, WEB, 1500);
        println!("{counts:?}");
        // The mean is 500 and the standard deviation 18. Five deviations occur by chance once in a million runs.
        assert!(counts.len() == 3 && counts.values().all(|n| (410..590).contains(n)), "{counts:?}");
        assert_eq!(count_responses(WEB, 100).len(), 3, "from the node itself, too");
        let seen = cluster.pods[0].namespace.run(|| (0..100).filter_map(|_| request_tcp(WEB).ok()).collect::<Vec<_>>());
        let client = cluster.pods[0].address.to_string();
        let b_saw = seen.iter().find(|response| response.starts_with('b')).expect("a response from b");
        assert_eq!(*b_saw, format!("b {client}"), "pods see each other's true address");

        cluster.set_endpoints("web", "TCP", &[(0, false), (1, true), (2, false)]);
        let only_b = |to| (0..30).all(|_| first_word(request_tcp(to)) == "b");
        let took = until("only b responds", || only_b(WEB)).await;
        println!("endpoints changed within {took:?}");
        // A pod that reaches itself through its own service.
        assert_eq!(cluster.count_from_pod(1, WEB, 20)["b"], 20);
    });
}

#[test]
fn the_node_itself_can_be_an_endpoint() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let cluster = Cluster::start().await;
        serve_tcp("node", 6443);
        let kubernetes = (Ipv4Addr::new(10, 43, 0, 1), 443);
        cluster.api.apply(service("kubernetes", "10.43.0.1", 443, json!({})));
        cluster.api.apply(slice("kubernetes", "TCP", 6443, &[(&NODE.to_string(), true)]));
        until("the node reaches itself", || request_tcp(kubernetes).is_ok()).await;
        let response = cluster.pods[0].namespace.run(move || request_tcp(kubernetes)).expect("pod to API server");
        assert_eq!(response, format!("node {}", cluster.pods[0].address));
    });
}

#[test]
fn a_rolling_update_loses_no_connection() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let cluster = Cluster::start().await;
        cluster.api.apply(service("web", "10.43.0.20", 80, json!({})));
        cluster.set_endpoints("web", "TCP", &[(1, true), (2, true)]);
        until("the service responds", || request_tcp(WEB).is_ok()).await;
        let load = std::thread::spawn(|| count_responses(WEB, 3000));
        for round in 0..200_usize {
            let sets: [&[(usize, bool)]; 4] =
                [&[(0, true)], &[(0, true), (1, true), (2, true)], &[(1, true), (2, false)], &[(1, true), (2, true)]];
            cluster.set_endpoints("web", "TCP", sets[round % 4]);
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let counts = load.join().expect("no connection failed");
        assert_eq!(counts.values().sum::<usize>(), 3000);
        println!("{counts:?}");
    });
}

#[test]
fn services_without_endpoints_are_rejected_immediately() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let cluster = Cluster::start().await;
        let ports = json!([{ "port": 80, "protocol": "TCP", "nodePort": 30080 }]);
        cluster.api.apply(service("web", "10.43.0.20", 80, json!({ "type": "NodePort", "ports": ports })));
        cluster.set_endpoints("web", "TCP", &[(0, false)]);
        cluster.api.apply(service("marker", "10.43.0.21", 80, json!({})));
        cluster.set_endpoints("marker", "TCP", &[(1, true)]);
        until("rules are there", || request_tcp((Ipv4Addr::new(10, 43, 0, 21), 80)).is_ok()).await;
        let unknown = (Ipv4Addr::new(10, 43, 9, 9), 80);
        for to in [WEB, unknown, (NODE, 30080)] {
            assert_eq!(request_tcp(to).expect_err("refused").kind(), ErrorKind::ConnectionRefused, "node to {to:?}");
            let response = cluster.pods[2].namespace.run(move || request_tcp(to));
            assert_eq!(response.expect_err("refused").kind(), ErrorKind::ConnectionRefused, "pod to {to:?}");
        }
        let udp = cluster.pods[2].namespace.run(|| request_udp(&UdpSocket::bind("0.0.0.0:0").expect("bind"), WEB));
        assert_eq!(udp.expect_err("refused").kind(), ErrorKind::ConnectionRefused);
        // The DNS address is a service without endpoints, too, and must stay open.
        let dns = json!({ "ports": [{ "port": 53, "protocol": "TCP" }] });
        cluster.api.apply(service("kube-dns", "10.43.0.10", 53, dns));
        tokio::time::sleep(Duration::from_millis(50)).await;
        let connect = || std::net::TcpStream::connect("10.43.0.10:53").map(drop);
        connect().expect("node to DNS");
        cluster.pods[0].namespace.run(connect).expect("pod to DNS");
    });
}

#[test]
fn node_ports_and_external_ips_are_served() {
    let Some(machine) = Machine::new() else { return };
    let request_from_outside = |to| machine.outside.run(move || request_tcp(to));
    let (ready, is_ready) = std::sync::mpsc::channel();
    let (finish, finished) = tokio::sync::oneshot::channel::<()>();
    std::thread::scope(|scope| {
        let node = &machine.node;
        scope.spawn(move || {
            node.run(move || {
                let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
                runtime.block_on(async move {
                    let cluster = Cluster::start().await;
                    let ports = json!([{ "port": 80, "protocol": "TCP", "nodePort": 30080 }]);
                    let spec = json!({ "type": "NodePort", "ports": ports, "externalIPs": ["192.168.77.99"] });
                    cluster.api.apply(service("web", "10.43.0.20", 80, spec));
                    cluster.set_endpoints("web", "TCP", &[(0, true), (1, true)]);
                    let ports = json!([{ "port": 80, "protocol": "TCP", "nodePort": 30081 }]);
                    let spec = json!({ "type": "NodePort", "ports": ports, "externalTrafficPolicy": "Local" });
                    cluster.api.apply(service("local", "10.43.0.21", 80, spec.clone()));
                    cluster.set_endpoints("local", "TCP", &[(2, true)]);
                    let mut spec = spec;
                    spec["ports"][0]["nodePort"] = json!(30082);
                    cluster.api.apply(service("elsewhere", "10.43.0.22", 80, spec));
                    let mut remote = slice("elsewhere", "TCP", 8080, &[("10.42.0.4", true)]);
                    remote["endpoints"][0]["nodeName"] = json!("another");
                    cluster.api.apply(remote);
                    for to in [WEB, (NODE, 30080), (NODE, 30081), (NODE, 30082)] {
                        until("the node reaches a service", || request_tcp(to).is_ok()).await;
                        cluster.pods[0].namespace.run(move || request_tcp(to)).expect("a pod reaches a service");
                    }
                    ready.send(()).expect("the test waits");
                    let _ = finished.await;
                });
            });
        });
        is_ready.recv().expect("the cluster");
        let response = request_from_outside((NODE, 30080)).expect("a node port");
        assert!(response.ends_with(&NODE.to_string()), "masqueraded: {response}");
        assert_eq!(
            request_from_outside((NODE, 30081)).expect("a local node port"),
            format!("c {OUTSIDE}"),
            "preserves the client address"
        );
        assert_eq!(request_from_outside((NODE, 30082)).expect_err("no endpoint here").kind(), ErrorKind::TimedOut);
        finish.send(()).expect("the cluster waits");
    });
}

#[test]
fn load_balancers_enforce_source_ranges_and_spare_host_listeners() {
    let Some(machine) = Machine::new() else { return };
    let request_from_outside = |port| machine.outside.run(move || request_tcp((NODE, port)));
    let (ready, is_ready) = std::sync::mpsc::channel();
    let (finish, finished) = tokio::sync::oneshot::channel::<()>();
    std::thread::scope(|scope| {
        let node = &machine.node;
        scope.spawn(move || {
            node.run(move || {
                let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
                runtime.block_on(async move {
                    let cluster = Cluster::start().await;
                    [83, 84].into_iter().for_each(|port| serve_tcp("node", port));
                    let to = |ranges: &[&str]| json!({ "loadBalancerSourceRanges": ranges });
                    for (name, port, spec, mode) in [
                        ("let-in", 81, to(&["10.42.0.0/24", "192.168.77.2/32"]), "VIP"),
                        ("kept-out", 82, to(&["10.42.0.0/24", "192.168.77.4/30"]), "VIP"),
                        ("taken", 83, json!({}), "VIP"),
                        ("proxied", 85, json!({}), "Proxy"),
                        ("web", 80, json!({ "externalTrafficPolicy": "Local", "healthCheckNodePort": 31000 }), "VIP"),
                    ] {
                        cluster.api.apply(load_balancer(name, port, spec, mode));
                        cluster.set_endpoints(name, "TCP", &[(0, true)]);
                    }
                    cluster.api.apply(load_balancer("empty", 84, json!({}), "VIP"));
                    cluster.api.apply(load_balancer("absent", 87, json!({ "healthCheckNodePort": 31001 }), "VIP"));
                    cluster.api.apply(load_balancer("last", 86, json!({}), "VIP"));
                    cluster.set_endpoints("last", "TCP", &[(0, true)]);
                    until("the node reaches the last", || request_tcp((NODE, 86)).is_ok()).await;
                    for port in [31000, 31001] {
                        until("health checks are served", || request_http((NODE, port)).is_ok()).await;
                    }
                    let from_pod = |port| cluster.pods[1].namespace.run(move || request_tcp((NODE, port)));
                    assert_eq!(first_word(from_pod(82)), "a", "a pod is inside the range");
                    assert_eq!(first_word(from_pod(83)), "node");
                    request_tcp((NODE, 82)).expect_err("the node is outside of it");
                    ready.send(()).expect("the test waits");
                    let _ = finished.await;
                });
            });
        });
        is_ready.recv().expect("the cluster");
        assert_eq!(
            request_from_outside(80).expect("a response"),
            format!("a {OUTSIDE}"),
            "the client address is preserved"
        );
        let health = |port| machine.outside.run(move || request_http((NODE, port))).expect("a response");
        assert!(health(31000).starts_with("HTTP/1.1 200 OK"), "it has an endpoint here");
        assert!(health(31001).starts_with("HTTP/1.1 503 Service Unavailable"), "it has none");
        assert_eq!(first_word(request_from_outside(81)), "a");
        assert_eq!(request_from_outside(82).expect_err("outside of the range").kind(), ErrorKind::TimedOut);
        assert_eq!(first_word(request_from_outside(83)), "node", "a host listener stays reachable");
        assert_eq!(first_word(request_from_outside(84)), "node", "also where the service has no endpoint");
        assert_eq!(request_from_outside(85).expect_err("not sent here").kind(), ErrorKind::ConnectionRefused);
        finish.send(()).expect("the cluster waits");
    });
}

#[test]
fn session_affinity_lasts_while_the_endpoint_is_ready() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let cluster = Cluster::start().await;
        cluster.api.apply(service("web", "10.43.0.20", 80, json!({ "sessionAffinity": "ClientIP" })));
        cluster.set_endpoints("web", "TCP", &[(2, true)]);
        until("the service responds", || request_tcp(WEB).is_ok()).await;
        cluster.set_endpoints("web", "TCP", &[(0, true), (1, true)]);
        until("the change shows", || ["a", "b"].contains(&&*first_word(request_tcp(WEB)))).await;
        let first = count_responses(WEB, 50);
        assert_eq!(first.len(), 1, "{first:?}");
        cluster.set_endpoints("web", "TCP", &[(0, true), (1, true), (2, true)]);
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert_eq!(first, count_responses(WEB, 50), "a new endpoint changes nothing");
        let (gone, others) = if first.contains_key("a") { (0, [1, 2]) } else { (1, [0, 2]) };
        cluster.set_endpoints("web", "TCP", &[(gone, false), (others[0], true), (others[1], true)]);
        until("another endpoint responds", || first_word(request_tcp(WEB)) != *first.keys().next().expect("one")).await;
        assert_eq!(count_responses(WEB, 50).len(), 1, "sticks to the next one");
    });
}

#[test]
fn udp_flows_move_when_their_endpoint_is_removed() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let cluster = Cluster::start().await;
        cluster.api.apply(service("web", "10.43.0.20", 80, json!({ "ports": [{ "port": 80, "protocol": "UDP" }] })));
        cluster.set_endpoints("web", "UDP", &[(0, true)]);
        let socket = UdpSocket::bind("0.0.0.0:0").expect("bind");
        until("the service responds", || request_udp(&UdpSocket::bind("0.0.0.0:0").expect("bind"), WEB).is_ok()).await;
        assert_eq!(first_word(request_udp(&socket, WEB)), "a");
        cluster.set_endpoints("web", "UDP", &[(0, false), (1, true)]);
        until("the same socket reaches another", || first_word(request_udp(&socket, WEB)) == "b").await;
    });
}

#[test]
fn rules_stay_while_no_process_runs() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let mut cluster = Cluster::start().await;
        cluster.api.apply(service("web", "10.43.0.20", 80, json!({})));
        cluster.set_endpoints("web", "TCP", &[(0, true)]);
        until("the service responds", || request_tcp(WEB).is_ok()).await;
        cluster.stop().await;
        assert_eq!(first_word(request_tcp(WEB)), "a");
        // A new process takes over the table and applies the changes that it missed.
        cluster.set_endpoints("web", "TCP", &[(1, true)]);
        let load = std::thread::spawn(|| count_responses(WEB, 500));
        cluster.network = Network::open(config()).await.expect("open");
        cluster.run();
        until("b responds", || first_word(request_tcp(WEB)) == "b").await;
        load.join().expect("no connection failed");
    });
}

#[test]
fn no_connection_is_refused_while_processes_take_over() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let mut cluster = Cluster::start().await;
        cluster.api.apply(service("web", "10.43.0.20", 80, json!({})));
        cluster.set_endpoints("web", "TCP", &[(0, true)]);
        until("the service responds", || request_tcp(WEB).is_ok()).await;
        let done = CancellationToken::new();
        let guard = done.clone().drop_guard();
        let load = std::thread::spawn(move || {
            let responses = (0..200_000).take_while(|_| !done.is_cancelled()).map(|_| request_tcp(WEB));
            responses.filter_map(Result::err).filter(|error| error.kind() == ErrorKind::ConnectionRefused).count()
        });
        for _ in 0..100 {
            cluster.stop().await;
            cluster.run();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        drop(guard);
        assert_eq!(load.join().expect("a count"), 0);
    });
}

#[test]
fn thousands_of_services_follow_changes() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let mut cluster = Cluster::start().await;
        let mut created = 0;
        for count in [100, 5000_u16] {
            let address = |n: u16| Ipv4Addr::new(10, 43, n.to_be_bytes()[0] + 1, n.to_be_bytes()[1]);
            for n in created..count {
                cluster.api.apply(service(&format!("service-{n}"), &address(n).to_string(), 80, json!({})));
                cluster.set_endpoints(&format!("service-{n}"), "TCP", &[(0, true), (1, true)]);
                if n % 100 == 99 {
                    until("the Services so far respond", || request_tcp((address(n), 80)).is_ok()).await;
                }
            }
            created = count;
            let mut times = Vec::new();
            for (pod, name) in [(2, "c"), (0, "a")].repeat(50) {
                let start = Instant::now();
                cluster.set_endpoints("service-99", "TCP", &[(pod, true)]);
                while first_word(request_tcp((address(99), 80))) != name {
                    assert!(start.elapsed() < Duration::from_secs(30), "the change does not show");
                }
                times.push(start.elapsed());
            }
            times.sort();
            println!("{count} Services, from the API to a connection: median {:?}, max {:?}", times[50], times[99]);
        }
        cluster.stop().await;
        cluster.set_endpoints("service-0", "TCP", &[(2, true)]);
        cluster.run();
        let took = until("all is replaced", || first_word(request_tcp((Ipv4Addr::new(10, 43, 1, 0), 80))) == "c").await;
        println!("all lists read and all rules replaced after a restart: {took:?}");
    });
}

#[test]
fn host_ports_forward_to_pods() {
    let Some(machine) = Machine::new() else { return };
    let (ready, is_ready) = std::sync::mpsc::channel();
    let (finish, finished) = tokio::sync::oneshot::channel::<()>();
    std::thread::scope(|scope| {
        let node = &machine.node;
        scope.spawn(move || {
            node.run(move || {
                let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
                runtime.block_on(async move {
                    let cluster = Cluster::start().await;
                    // The same port number with different addresses and protocols.
                    let port = |address: Option<Ipv4Addr>, protocol| HostPort {
                        address: address.map(Into::into),
                        protocol,
                        port: 54323,
                        target: 8080,
                    };
                    let network = &cluster.network;
                    network.expose("a", &[port(Some(Ipv4Addr::LOCALHOST), Protocol::Tcp)]).expect("open");
                    network.expose("b", &[port(Some(NODE), Protocol::Tcp)]).expect("open");
                    network.expose("c", &[port(None, Protocol::Udp)]).expect("open");
                    let to = (NODE, 54323);
                    until("the node reaches b", || request_tcp(to).is_ok()).await;
                    assert_eq!(first_word(request_tcp(to)), "b");
                    for pod in &cluster.pods {
                        assert_eq!(pod.namespace.run(move || first_word(request_tcp(to))), "b");
                    }
                    assert_eq!(first_word(request_udp(&UdpSocket::bind("0.0.0.0:0").expect("bind"), to)), "c");
                    // A client that binds to the node address and connects to localhost.
                    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
                    socket.bind((NODE, 0).into()).expect("bound");
                    let mut stream = socket.connect((Ipv4Addr::LOCALHOST, 54323).into()).await.expect("a reaches");
                    let mut text = String::new();
                    tokio::io::AsyncReadExt::read_to_string(&mut stream, &mut text).await.expect("a response");
                    assert!(text.starts_with("a "), "{text}");
                    ready.send(()).expect("the test waits");
                    let _ = finished.await;
                    network.detach("b").await.expect("detached");
                    until("its port is closed", || request_tcp(to).is_err()).await;
                });
            });
        });
        is_ready.recv().expect("the cluster");
        let response = machine.outside.run(|| request_tcp((NODE, 54323))).expect("from outside");
        assert_eq!(response, format!("b {OUTSIDE}"), "the client address is preserved");
        finish.send(()).expect("the cluster waits");
    });
}

#[test]
fn the_debug_log_follows_new_pods_and_a_new_service() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let subscriber = tracing_subscriber::fmt().with_env_filter("info,corten_network=debug").with_ansi(false);
        // For the whole process, because the reconcile loops run on other threads.
        subscriber.with_writer(file.reopen().expect("opened")).init();
        let cluster = Cluster::start().await;
        cluster.api.apply(service("web", "10.43.0.20", 80, json!({})));
        let read = || std::fs::read_to_string(file.path()).expect("a log");
        until("the Service is logged", || {
            read().lines().any(|line| line.contains("services:") && line.contains("/web"))
        })
        .await;
        let log = read();
        let mut lines = log.lines().filter(|line| line.contains("attach{uid="));
        for step in ["allocated pod IP", "network policies are in place", "created pod link"] {
            assert!(lines.any(|line| line.contains(step)), "no {step:?} in order in:\n{log}");
        }
        assert!(log.contains("synced service rules succeeded=true"), "{log}");
    });
}
