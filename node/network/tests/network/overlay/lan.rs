//! Test fixture: hosts on a bridge, which share a fake API server. Host N has 192.168.77.N and 10.42.(N-1).0/24.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use corten_client::Informers;
use corten_network::{Config, Network, Overlay, Problem, Range};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::common::api::{FakeApi, service, slice};
use crate::common::echo::{request_tcp, serve_tcp};
use crate::common::shell::sh;
use crate::common::{Machine, Namespace, Pod, config};

/// The bridge's own address, which serves as a client outside the cluster.
pub(super) const CLIENT: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 254);
pub(super) const WEB: (Ipv4Addr, u16) = (Ipv4Addr::new(10, 43, 0, 20), 80);
pub(super) const NODE_PORT: u16 = 30080;
/// The port of every pod's server.
pub(super) const PORT: u16 = 8080;

pub(super) struct Lan {
    pub(super) switch: Namespace,
    pub(super) api: FakeApi,
    pub(super) mode: Overlay,
}

impl Lan {
    pub(super) fn new(mode: Overlay) -> Option<Self> {
        let switch = Namespace::new()?;
        run(
            &switch,
            &format!(
                "ip link add lan address 02:00:00:00:00:fe type bridge; ip address add {CLIENT}/24 dev lan
                ip link set lan up; for f in /proc/sys/net/bridge/bridge-nf-call-ip*; do [ ! -e $f ] || echo 0 >$f; done"
            ),
        );
        Some(Self { switch, api: FakeApi::new(), mode })
    }

    /// A host that runs nothing yet, with strict reverse path filtering.
    pub(super) fn host(&self, number: u8) -> Host {
        self.host_with(number, |_| {})
    }

    pub(super) fn host_with(&self, number: u8, prepare: impl FnOnce(&Machine)) -> Host {
        let (machine, address) = (Machine::new().expect("namespaces"), Ipv4Addr::new(192, 168, 77, number));
        let port = format!("port{number}");
        let switch = self.switch.run(|| rustix::thread::gettid().as_raw_nonzero());
        run(&machine.outside, &format!("ip link set far down; ip link set far netns {switch} name {port}"));
        run(&self.switch, &format!("ip link set {port} master lan up"));
        run(
            &machine.node,
            &format!(
                "ip -4 address flush dev uplink; ip address add {address}/24 dev uplink
                echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter"
            ),
        );
        prepare(&machine);
        let (config, runtime) = machine
            .node
            .run(|| (config(), tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()));
        let config = Config { node_name: format!("n{number}"), node_ip: address.into(), overlay: self.mode, ..config };
        let (range, api) = (Ipv4Addr::new(10, 42, number - 1, 0), self.api.clone());
        Host { running: None, runtime: runtime.expect("a runtime"), machine, config, range, api, pods: Vec::new() }
    }

    /// A running node with one pod.
    pub(super) fn join(&self, number: u8) -> Host {
        self.host(number).joined()
    }

    /// Makes a host's pod the only endpoint of the Service at [`WEB`] and [`NODE_PORT`].
    pub(super) fn serve_from(&self, host: &Host) {
        let spec = json!({ "type": "NodePort", "ports": [{ "port": WEB.1, "nodePort": NODE_PORT }] });
        self.api.apply(service("web", &WEB.0.to_string(), WEB.1, spec));
        self.api.apply(slice("web", "TCP", PORT, &[(&host.pods[0].address.to_string(), true)]));
    }

    /// Asserts every kind of traffic from one node to the pod of another, and the source address that the pod sees.
    pub(super) fn check_paths(&self, from: &Host, to: &Host) {
        self.serve_from(to);
        let (client, pod, node_port) = (&from.pods[0], (to.pods[0].address, PORT), (from.address(), NODE_PORT));
        let [from_pod, from_node] = [client.address, from.gateway()].map(|it| format!("{} {it}", to.pods[0].uid));
        wait("the Service has the endpoint", || get(&client.namespace, WEB) == from_pod);
        assert_eq!(get(&client.namespace, pod), from_pod, "pod to pod");
        assert_eq!(get(from.namespace(), pod), from_node, "node to pod");
        assert_eq!(get(from.namespace(), WEB), from_node, "node to cluster IP");
        assert_eq!(get(from.namespace(), node_port), from_node, "node to node port");
        assert_eq!(get(&self.switch, node_port), from_node, "outside to node port");
    }
}

pub(super) struct Host {
    running: Option<(Arc<Network>, CancellationToken, JoinHandle<()>)>,
    /// Its threads are in the host's namespace.
    runtime: Runtime,
    machine: Machine,
    pub(super) config: Config,
    pub(super) range: Ipv4Addr,
    api: FakeApi,
    pub(super) pods: Vec<Pod>,
}

impl Host {
    /// Registers and starts the node, and gives it a pod.
    pub(super) fn joined(mut self) -> Self {
        self.api.apply(self.node());
        self.start();
        self.add_pod();
        self
    }

    /// The Node object, Ready.
    pub(super) fn node(&self) -> Value {
        let mut node = node(&self.config.node_name, &self.config.node_ip.to_string(), &format!("{}/24", self.range));
        node["spec"]["podCIDRs"] =
            self.ranges().iter().map(|(network, length)| format!("{network}/{length}")).collect();
        let second = self.config.second_ip.map(|address| json!({ "type": "InternalIP", "address": address }));
        node["status"]["addresses"].as_array_mut().expect("addresses").extend(second);
        node
    }

    /// The pod CIDRs. That of IPv6 is `fd00:42:0:(N-1)::/64`.
    pub(super) fn ranges(&self) -> Vec<Range> {
        let ipv6 = Ipv6Addr::new(0xfd00, 0x42, 0, self.range.octets()[2].into(), 0, 0, 0, 0);
        [(IpAddr::V4(self.range), 24), (ipv6.into(), 64)][..self.config.cluster_ranges.len()].into()
    }

    /// Returns after the first reconcile, and keeps the annotations of the Node as the daemon does.
    pub(super) fn start(&mut self) {
        let api = self.api.clone();
        self.start_with(self.block_on(async move { api.client() }));
        let network = self.network();
        let annotations = network.annotations();
        self.block_on(async move { network.reconciled().await });
        let api = self.api.clone();
        let name = self.config.node_name.clone();
        self.runtime.spawn(async move {
            loop {
                api.annotate(&name, &annotations.borrow());
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        });
    }

    /// Starts with an API server that never responds.
    pub(super) fn start_without_api(&mut self) {
        let silent = |_| std::future::pending::<Result<http::Response<kube::client::Body>, Infallible>>();
        self.start_with(self.block_on(async move { kube::Client::new(tower::service_fn(silent), "default") }));
    }

    fn start_with(&mut self, client: kube::Client) {
        let (config, ranges) = (self.config.clone(), self.ranges());
        self.running = Some(self.block_on(async move {
            let (network, cancel) = (Network::open(config).await.expect("open"), CancellationToken::new());
            network.set_pod_ranges(ranges).await.expect("range");
            let (shared, token) = (Arc::clone(&network), cancel.clone());
            let informers = Informers::new(client, cancel.child_token());
            (network, cancel, tokio::spawn(async move { shared.run(&informers, token).await.expect("run") }))
        }));
    }

    pub(super) fn stop(&mut self) {
        let (_, cancel, task) = self.running.take().expect("a running node");
        cancel.cancel();
        self.block_on(task).expect("`run` returns");
        // Dropping a runtime waits for its blocking tasks, which a new process would never overlap with.
        let new = || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        self.runtime = self.namespace().run(new).expect("a runtime");
    }

    /// Stops the node and removes its state.
    pub(super) fn purge(&mut self) {
        self.stop();
        self.block_on(corten_network::purge()).expect("purge");
    }

    /// Adds a pod whose server responds with its UID and the client's address.
    pub(super) fn add_pod(&mut self) {
        let (network, uid) = (self.network(), format!("{}-{}", self.config.node_name, self.pods.len()));
        let name = uid.clone();
        let pod = self.block_on(async move { Pod::attach(&network, &uid).await });
        pod.namespace.run(move || serve_tcp(&name, PORT));
        self.pods.push(pod);
    }

    /// Attaches the pods again, as the agent does after a restart.
    pub(super) fn adopt_pods(&self) {
        for pod in &self.pods {
            let (network, uid, path) = (self.network(), pod.uid.clone(), pod.namespace.path().to_owned());
            self.block_on(async move { network.attach(&uid, &path).await }).expect("attach");
        }
    }

    pub(super) fn block_on<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        let handle = self.runtime.handle().clone();
        self.namespace().run(move || handle.block_on(future))
    }

    pub(super) fn network(&self) -> Arc<Network> {
        Arc::clone(&self.running.as_ref().expect("a running node").0)
    }

    pub(super) fn namespace(&self) -> &Namespace {
        &self.machine.node
    }

    pub(super) fn address(&self) -> Ipv4Addr {
        self.config.node_ip.to_string().parse().expect("IPv4")
    }

    pub(super) fn gateway(&self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.range) + 1)
    }

    pub(super) fn sh(&self, script: &str) -> String {
        run(self.namespace(), script)
    }

    pub(super) fn problems(&self) -> Vec<Problem> {
        self.network().problems().borrow().clone()
    }

    /// Waits until the reasons of the reported problems are exactly these, and returns the problems as text.
    pub(super) fn wait_for_problems(&self, reasons: &[&str]) -> String {
        let mut problems = Vec::new();
        wait(&format!("{} reports {reasons:?}", self.config.node_name), || {
            let before = std::mem::replace(&mut problems, self.problems());
            if before != problems {
                println!("{problems:#?}");
            }
            problems.iter().map(|problem| problem.reason).eq(reasons.iter().copied())
        });
        problems.iter().map(|problem| format!("{}\n  {}\n", problem.message, problem.remedy)).collect()
    }

    /// Waits until this host's first pod reaches that of another.
    pub(super) fn wait_for(&self, other: &Host) {
        let (from, to) = (&self.pods[0], &other.pods[0]);
        let expected = format!("{} {}", to.uid, from.address);
        wait(&format!("{} reaches {}", from.uid, to.uid), || get(&from.namespace, (to.address, PORT)) == expected);
    }

    /// The overlay's links, addresses, routes, neighbours, FDB entries, sockets and rules.
    pub(super) fn overlay_state(&self) -> String {
        self.sh("ip -4 -brief address 2>/dev/null | grep -E '^corten-(vxlan|gw|wg)' | awk '{ print $1, $3 }'
            ip route show protocol 67 2>/dev/null | grep '/.* via' | sed 's/ linkdown//'
            ip neighbour show nud permanent 2>/dev/null | grep corten-vxlan | sort
            bridge fdb 2>/dev/null | grep corten-vxlan | sort
            ss -Huln | awk '$4 ~ /:(4789|8472)$/ { print \"udp\", $4 }'
            nft list tables | grep overlay || true")
            .lines()
            .map(|line| format!("{}\n", line.trim_end()))
            .collect()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Some((_, cancel, _)) = &self.running {
            cancel.cancel();
        }
    }
}

/// Builds a Ready Node.
pub(super) fn node(name: &str, address: &str, range: &str) -> Value {
    json!({ "kind": "Node", "apiVersion": "v1", "metadata": { "name": name }, "spec": { "podCIDR": range },
        "status": { "addresses": [{ "type": "Hostname", "address": name }, { "type": "InternalIP", "address": address }],
            "conditions": [{ "type": "Ready", "status": "True" }],
            "daemonEndpoints": { "kubeletEndpoint": { "Port": 10250 } } } })
}

pub(super) fn not_ready(mut node: Value) -> Value {
    node["status"]["conditions"][0]["status"] = json!("Unknown");
    node
}

/// Runs a script in a namespace.
pub(super) fn run(namespace: &Namespace, script: &str) -> String {
    let script = script.to_owned();
    namespace.run(move || sh(&script))
}

/// The response of a TCP server, or the error.
pub(super) fn get(from: &Namespace, to: (Ipv4Addr, u16)) -> String {
    from.run(move || request_tcp(to).unwrap_or_else(|error| error.to_string()))
}

/// Polls until `check` passes.
pub(super) fn wait(what: &str, mut check: impl FnMut() -> bool) {
    let start = Instant::now();
    while !check() {
        assert!(start.elapsed() < Duration::from_secs(90), "{what}: timed out");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Defines a test for each mode.
macro_rules! in_every_mode {
    ($test:ident) => {
        mod $test {
            use corten_network::Overlay;

            #[test]
            fn vxlan() {
                let Some(lan) = super::Lan::new(Overlay::Vxlan) else { return };
                super::$test(&lan);
            }

            #[test]
            fn wireguard() {
                let Some(lan) = super::Lan::new(Overlay::Wireguard) else { return };
                super::$test(&lan);
            }

            #[test]
            fn host_gw() {
                let Some(lan) = super::Lan::new(Overlay::HostGw) else { return };
                super::$test(&lan);
            }
        }
    };
}
pub(super) use in_every_mode;
