//! Test fixture: several nodes and a client on one bridge. The fixture routes the pod CIDRs, not the overlay.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corten_client::Informers;
use corten_network::{Config, Network, Overlay};
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;

use crate::common::api::{FakeApi, slice};
use crate::common::echo::{serve_tcp, serve_udp};
use crate::common::shell::sh;
use crate::common::{Machine, Namespace, Pod, config};

pub(crate) const CLIENT: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 100);

/// How packets for the pods of other nodes travel.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Transport {
    Routes,
    Vxlan,
}

pub(crate) struct Lan {
    pub(crate) nodes: Vec<Node>,
    pub(crate) api: FakeApi,
    /// Has the bridge `lan`, with the address [`CLIENT`] and the ports `port0`, `port1` and so on.
    pub(crate) client: Namespace,
}

/// Node `nN`. The servers of its pods respond with `aN` and `bN`, and its own, on port 9000, with `nN`.
pub(crate) struct Node {
    /// Dropping the runtime is like killing the process.
    running: Option<(Runtime, Arc<Network>)>,
    pub(crate) pods: Vec<Pod>,
    pub(crate) number: u8,
    pub(crate) address: Ipv4Addr,
    pub(crate) host: Namespace,
    _machine: Machine,
}

impl Lan {
    /// Returns `None` if the test lacks the privilege.
    pub(crate) fn new(count: u8, transport: Transport) -> Option<Self> {
        let (api, client) = (FakeApi::new(), Namespace::new()?);
        run(
            &client,
            format!("ip link add lan address 02:00:00:00:00:ff up type bridge; ip address add {CLIENT}/24 dev lan"),
        );
        (0..count).for_each(|number| api.apply(node_object(number, true)));
        let mut nodes: Vec<Node> = (0..count).map(|number| Node::new(number, &client)).collect::<Option<_>>()?;
        for node in &mut nodes {
            let own = node.number;
            if transport == Transport::Vxlan {
                node.sh(format!(
                    "ip link add tunnel address 02:00:00:00:01:0{own} up type vxlan id 7 dstport 8472 dev uplink
                    ip address add 10.42.{own}.0/32 dev tunnel"
                ));
            }
            for other in (0..count).filter(|other| *other != own) {
                let (address, mac) = (node_address(other), format!("02:00:00:00:01:0{other}"));
                node.sh(match transport {
                    Transport::Routes => format!("ip route add 10.42.{other}.0/24 via {address}"),
                    Transport::Vxlan => format!(
                        "bridge fdb add {mac} dev tunnel dst {address}
                        ip neighbour add 10.42.{other}.0 lladdr {mac} dev tunnel
                        ip route add 10.42.{other}.0/24 via 10.42.{other}.0 dev tunnel onlink"
                    ),
                });
            }
            // The bridge forwards only after the kernel has processed the link's carrier, up to a second later.
            wait("the node is connected", || request(&client, (node.address, 9000)).starts_with('n'));
            node.start(&api);
            node.add_pods();
        }
        Some(Self { nodes, api, client })
    }

    /// Sets a Service's endpoints. Each is a server's name, with `-` in front if it is terminating.
    pub(crate) fn set_endpoints(&self, service: &str, protocol: &str, servers: &[&str]) {
        let endpoint = |server: &&str| {
            let name = server.trim_start_matches('-');
            let node = &self.nodes[name[1..].parse::<usize>().expect("a node number")];
            let address = node.pods.iter().find(|pod| pod.uid == name).map_or(node.address, |pod| pod.address);
            json!({ "addresses": [address], "nodeName": format!("n{}", node.number),
                "conditions": { "ready": name == *server, "serving": true, "terminating": name != *server } })
        };
        let port = if servers.iter().any(|server| server.starts_with('n')) { 9000 } else { 8080 };
        let mut slice = slice(service, protocol, port, &[]);
        slice["endpoints"] = servers.iter().map(endpoint).collect();
        self.api.apply(slice);
    }
}

impl Node {
    fn new(number: u8, switch: &Namespace) -> Option<Self> {
        let (machine, address) = (Machine::new()?, node_address(number));
        run(
            &machine.outside,
            format!("ip link set far down; ip link set far name port{number} netns {}", switch.path().display()),
        );
        run(switch, format!("ip link set port{number} master lan up"));
        let host = machine.node.clone();
        // With strict reverse path filtering, a reply that takes another way than its request is dropped.
        run(
            &host,
            format!(
                "ip address flush dev uplink; ip link set uplink address {}; ip address add {address}/24 dev uplink
            echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter",
                mac(number)
            ),
        );
        host.run(move || serve_tcp(&format!("n{number}"), 9000));
        Some(Self { running: None, pods: Vec::new(), number, address, host, _machine: machine })
    }

    /// Starts a process, and returns after its first reconcile.
    pub(crate) fn start(&mut self, api: &FakeApi) {
        let (api, number, node_ip) = (api.clone(), self.number, self.address.into());
        self.running = Some(self.host.run(move || {
            let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
            let network = runtime.block_on(async {
                let config = Config { node_name: format!("n{number}"), node_ip, overlay: Overlay::HostGw, ..config() };
                let network = Network::open(config).await.expect("open");
                network.set_pod_ranges(vec![(Ipv4Addr::new(10, 42, number, 0).into(), 24)]).await.expect("range");
                let (running, informers) =
                    (Arc::clone(&network), Informers::new(api.client(), CancellationToken::new()));
                tokio::spawn(async move { running.run(&informers, CancellationToken::new()).await.expect("run") });
                network.reconciled().await;
                network
            });
            (runtime, network)
        }));
    }

    pub(crate) fn kill(&mut self) {
        self.running = None;
    }

    fn add_pods(&mut self) {
        let (runtime, network) = self.running.as_ref().expect("a running node");
        for name in ["a", "b"].map(|pod| format!("{pod}{}", self.number)) {
            let (runtime, network, uid) = (runtime.handle().clone(), Arc::clone(network), name.clone());
            let pod = self.host.run(move || runtime.block_on(Pod::attach(&network, &uid)));
            pod.namespace.run(move || {
                serve_tcp(&name, 8080);
                serve_udp(&name, 8080);
            });
            self.pods.push(pod);
        }
    }

    /// The node's problems with load balancer addresses.
    pub(crate) fn problems(&self) -> String {
        let problems = self.running.as_ref().expect("a running node").1.problems().borrow().clone();
        let ours = problems.iter().filter(|problem| problem.reason.starts_with("LoadBalancer"));
        ours.map(|problem| format!("{}: {}", problem.reason, problem.message)).collect()
    }

    pub(crate) fn sh(&self, script: impl Into<String>) -> String {
        run(&self.host, script)
    }
}

/// Runs a script in a namespace.
pub(crate) fn run(namespace: &Namespace, script: impl Into<String>) -> String {
    let script = script.into();
    namespace.run(move || sh(&script))
}

pub(crate) fn node_object(number: u8, is_ready: bool) -> Value {
    json!({ "kind": "Node", "apiVersion": "v1", "metadata": { "name": format!("n{number}") },
        "status": { "conditions": [{ "type": "Ready", "status": if is_ready { "True" } else { "Unknown" } }] } })
}

fn node_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 168, 77, number + 1)
}

/// The MAC address of a node's uplink.
pub(crate) fn mac(number: u8) -> String {
    format!("02:00:00:00:00:0{number}")
}

/// Polls until `check` passes, and returns the elapsed time.
pub(crate) fn wait(what: &str, mut check: impl FnMut() -> bool) -> Duration {
    let start = Instant::now();
    while !check() {
        assert!(start.elapsed() < Duration::from_secs(60), "{what}: timed out");
        std::thread::sleep(Duration::from_millis(5));
    }
    start.elapsed()
}

/// Connects from a namespace; returns the server's name and the address that it saw, or the error's kind.
pub(crate) fn request(from: &Namespace, to: (Ipv4Addr, u16)) -> String {
    from.run(move || crate::common::echo::request_tcp(to).unwrap_or_else(|error| format!("{:?}", error.kind())))
}
