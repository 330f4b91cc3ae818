//! A node with local pods, pods of another node, and truth tables of the connections between them.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use corten_client::Informers;
use corten_network::Network;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::common::api::FakeApi;
use crate::common::echo::{serve_tcp, serve_udp};
use crate::common::shell::sh;
use crate::common::{DNS, Machine, NODE, Namespace, OUTSIDE, POD_RANGE, Pod, config, until};

/// Every host answers on these ports, over TCP and UDP.
const PORTS: [u16; 5] = [80, 81, 1023, 5000, 5001];
/// How long a connection that should be dropped is given to succeed.
pub(super) const SILENCE: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct World {
    pub(super) network: Arc<Network>,
    pub(super) api: FakeApi,
    cancel: CancellationToken,
    hosts: BTreeMap<String, (Namespace, Ipv4Addr)>,
}

/// Runs a test on a node whose loops have started. Its hosts are `node` and `out`, and its namespaces `demo`, `other`
/// and `kube-system`.
pub(super) fn run<F: Future<Output = ()>>(test: impl FnOnce(World) -> F + Send + 'static) {
    let Some(machine) = Machine::new() else { return };
    let hosts = [("node", machine.node.clone(), NODE), ("out", machine.outside.clone(), OUTSIDE)];
    hosts.iter().for_each(|(_, namespace, _)| namespace.run(serve));
    machine.outside.run(|| sh(&format!("ip route add 10.42.0.0/16 via {NODE}")));
    machine.run(|| async move {
        let hosts = hosts.into_iter().map(|(name, namespace, address)| (name.to_owned(), (namespace, address)));
        let (network, api) = (open().await, FakeApi::new());
        ["demo", "other", "kube-system"].iter().for_each(|name| api.apply(namespace(name, json!({}))));
        let mut world = World { network, api, cancel: CancellationToken::new(), hosts: hosts.collect() };
        world.start(world.api.client());
        world.network.reconciled().await;
        test(world).await;
    });
}

async fn open() -> Arc<Network> {
    let network = Network::open(config()).await.expect("open");
    network.set_pod_ranges(vec![POD_RANGE]).await.expect("range");
    network
}

fn serve() {
    for port in PORTS {
        serve_tcp("server", port);
        serve_udp("server", port);
    }
}

impl World {
    fn start(&mut self, client: kube::Client) {
        self.cancel = CancellationToken::new();
        let (network, cancel) = (Arc::clone(&self.network), self.cancel.clone());
        let informers = Informers::new(client, cancel.child_token());
        tokio::spawn(async move { network.run(&informers, cancel).await.expect("run") });
    }

    /// Replaces the network, as a new process would.
    pub(super) async fn restart(&mut self, client: kube::Client) {
        self.stop().await;
        self.network = open().await;
        self.start(client);
    }

    pub(super) async fn stop(&self) {
        self.cancel.cancel();
        until("`run` has returned", || Arc::strong_count(&self.network) == 1).await;
    }

    /// Creates and attaches a pod on this node. Its status never gets an address.
    pub(super) async fn local(&mut self, pod: Value) {
        let name = pod["metadata"]["name"].as_str().expect("a name").to_owned();
        self.api.apply(pod);
        self.attach(&name, &name).await;
    }

    pub(super) async fn attach(&mut self, name: &str, uid: &str) {
        let pod = Pod::attach(&self.network, uid).await;
        pod.namespace.run(serve);
        self.hosts.insert(name.to_owned(), (pod.namespace, pod.address));
    }

    /// Creates a pod of another node, behind a link that is not a pod's. Returns it with its status.
    pub(super) fn remote(&mut self, mut pod: Value) -> Value {
        let (namespace, number) = (Namespace::new().expect("a namespace"), self.hosts.len() as u8);
        let (address, path) = (Ipv4Addr::new(10, 42, 1, number), namespace.path().display());
        sh(&format!(
            "ip link add corten-far{number} type veth peer name eth0 netns {path}
             ip link set corten-far{number} up; ip route add {address} dev corten-far{number}"
        ));
        namespace.run(move || {
            sh(&format!(
                "ip address add {address}/32 dev eth0; ip link set eth0 up; ip route add default via {NODE} dev eth0 onlink"
            ));
            serve();
        });
        pod["spec"]["nodeName"] = json!("another");
        pod["status"] = json!({ "phase": "Running", "podIP": address.to_string() });
        self.hosts.insert(pod["metadata"]["name"].as_str().expect("a name").to_owned(), (namespace, address));
        self.api.apply(pod.clone());
        pod
    }

    pub(super) fn host(&self, name: &str) -> &Namespace {
        &self.hosts[name].0
    }

    /// The address of a host or of `dns`, or else a literal address.
    pub(super) fn address(&self, name: &str) -> Ipv4Addr {
        let other = || if name == "dns" { DNS } else { name.parse().expect("a host or an address") };
        self.hosts.get(name).map_or_else(other, |(_, address)| *address)
    }

    /// Waits until a truth table holds. Its first line names the servers, as `HOST`, `HOST:PORT` or `HOST:PORT/udp`
    /// (port 80 and TCP by default). Each further line has a client and, per server, `y`, `.` or `-` (not tested).
    pub(super) async fn expect(&self, table: &str) {
        let start = Instant::now();
        while let Err(differences) = self.compare(table) {
            assert!(start.elapsed() < Duration::from_secs(30), "{differences}\n{}", sh("nft list ruleset"));
            tokio::task::yield_now().await;
        }
    }

    /// Asserts that a truth table holds at the first attempt.
    pub(super) fn expect_now(&self, table: &str) {
        self.compare(table).unwrap_or_else(|differences| panic!("{differences}\n{}", sh("nft list ruleset")));
    }

    fn compare(&self, table: &str) -> Result<(), String> {
        let mut lines = table.trim().lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let (servers, mut attempts) = (lines.next().expect("a header"), Vec::new());
        for line in lines {
            assert_eq!(line.len(), servers.len() + 1, "{line:?}");
            for (server, cell) in servers.iter().zip(&line[1..]).filter(|(_, cell)| **cell != "-") {
                let (host, port) = server.trim_end_matches("/udp").split_once(':').unwrap_or((server, "80"));
                let to = SocketAddr::from((self.address(host), port.parse().expect("a port")));
                let (expected, is_udp) = (*cell == "y", server.ends_with("/udp"));
                let attempt = move || connects(to, is_udp, if expected { TIMEOUT } else { SILENCE });
                let spawn = move || std::thread::spawn(attempt);
                // The test itself occupies the node's thread.
                let attempt = if line[0] == "node" { spawn() } else { self.host(line[0]).run(spawn) };
                attempts.push((line[0], server, expected, attempt));
            }
        }
        let mut differences = String::new();
        for (client, server, expected, attempt) in attempts {
            if attempt.join().expect("an attempt") != expected {
                let _ = writeln!(differences, "{client} to {server}: expected {expected}");
            }
        }
        if differences.is_empty() { Ok(()) } else { Err(differences) }
    }
}

/// Whether the server responds in time.
fn connects(to: SocketAddr, is_udp: bool, timeout: Duration) -> bool {
    /// A query for the SOA record of `cluster.local`. The other servers accept any packet.
    const QUERY: &[u8] = b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x07cluster\x05local\0\0\x06\0\x01";
    if is_udp {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).expect("bind");
        socket.set_read_timeout(Some(timeout)).expect("a timeout");
        return socket.send_to(QUERY, to).is_ok() && socket.recv(&mut [0; 512]).is_ok();
    }
    TcpStream::connect_timeout(&to, timeout).is_ok_and(|mut stream| {
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        to.port() == 53 || stream.read(&mut [0; 64]).is_ok()
    })
}

pub(super) fn namespace(name: &str, mut labels: Value) -> Value {
    labels["kubernetes.io/metadata.name"] = json!(name);
    json!({ "kind": "Namespace", "apiVersion": "v1", "metadata": { "name": name, "labels": labels } })
}

/// Builds a pod on this node from `NAMESPACE/NAME` or a name in `demo`. Its UID is its name.
pub(super) fn pod(name: &str, app: &str) -> Value {
    let (namespace, name) = name.split_once('/').unwrap_or(("demo", name));
    json!({ "kind": "Pod", "apiVersion": "v1", "spec": { "nodeName": "node", "containers": [] },
        "metadata": { "name": name, "namespace": namespace, "uid": name, "labels": { "app": app } } })
}

/// Selects the pods of one app.
pub(super) fn app(name: &str) -> Value {
    json!({ "matchLabels": { "app": name } })
}

/// Builds a policy in `demo` whose types are the keys of `rules`.
pub(super) fn policy(name: &str, pods: Value, mut rules: Value) -> Value {
    let types = [("ingress", "Ingress"), ("egress", "Egress")].into_iter().filter(|(key, _)| rules.get(key).is_some());
    rules["policyTypes"] = types.map(|(_, kind)| kind).collect();
    rules["podSelector"] = pods;
    json!({ "kind": "NetworkPolicy", "apiVersion": "networking.k8s.io/v1", "spec": rules,
        "metadata": { "name": name, "namespace": "demo" } })
}

/// A policy by which app `web` accepts only app `client`.
pub(super) fn web_accepts_clients() -> Value {
    policy("web", app("web"), json!({ "ingress": [{ "from": [{ "podSelector": app("client") }] }] }))
}

pub(super) fn has_table() -> bool {
    sh("nft list tables").contains("corten-policy")
}
