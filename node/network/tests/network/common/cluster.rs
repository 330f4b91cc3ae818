//! A running network with pods.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use corten_client::Informers;
use corten_network::{Config, Network};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::api::{FakeApi, service, slice};
use super::echo::{request_tcp, serve_tcp, serve_udp};
use super::{DNS, NODE, Namespace, OUTSIDE, POD_RANGE, Pod, config};

pub(crate) const API: (Ipv4Addr, u16) = (Ipv4Addr::new(10, 43, 0, 1), 443);
pub(crate) const WEB: (Ipv4Addr, u16) = (Ipv4Addr::new(10, 43, 0, 20), 80);

/// A network that runs against a fake API, with three pods whose servers respond with the pod name.
pub(crate) struct Cluster {
    pub(crate) network: Arc<Network>,
    pub(crate) api: FakeApi,
    pub(crate) cancel: CancellationToken,
    pub(crate) pods: Vec<Pod>,
}

impl Cluster {
    pub(crate) async fn start() -> Self {
        Self::start_with(config(), FakeApi::new()).await
    }

    /// With the services and servers that [`Self::check_paths`] needs: pod `a` is behind a load balancer on port 80.
    pub(crate) async fn with_web(config: Config, outside: &Namespace) -> Self {
        outside.run(|| serve_tcp("outside", 9000));
        serve_tcp("node", 9000);
        serve_tcp("api", 6443);
        let api = FakeApi::new();
        api.apply(load_balancer("web", 20, json!({ "ports": [{ "port": 80, "nodePort": 30080 }] }), "VIP"));
        api.apply(slice("web", "TCP", 8080, &[("10.42.0.2", true)]));
        let endpoints = slice("kubernetes", "TCP", 6443, &[(&NODE.to_string(), true)]);
        for mut object in [service("kubernetes", "10.43.0.1", 443, json!({})), endpoints] {
            object["metadata"]["namespace"] = json!("default");
            api.apply(object);
        }
        Self::start_with(config, api).await
    }

    /// Asserts that every kind of traffic to and from pods flows.
    pub(crate) fn check_paths(&self, outside: &Namespace) {
        let pod = (self.pods[0].address, 8080);
        self.pods[1].namespace.run(move || {
            let responses = [pod, WEB, API, (NODE, 9000), (OUTSIDE, 9000)].map(request_tcp).map(first_word);
            assert_eq!(responses, ["a", "a", "api", "node", "outside"], "from a pod");
            TcpStream::connect_timeout(&(DNS, 53).into(), Duration::from_secs(2)).expect("DNS");
        });
        assert_eq!([pod, WEB].map(request_tcp).map(first_word), ["a", "a"], "from the node");
        assert_eq!(
            outside.run(|| [(NODE, 80), (NODE, 30080)].map(request_tcp)).map(first_word),
            ["a", "a"],
            "from outside"
        );
    }

    /// Returns after the first reconcile.
    pub(crate) async fn start_with(config: Config, api: FakeApi) -> Self {
        let network = Network::open(config).await.expect("open");
        network.set_pod_ranges(vec![POD_RANGE]).await.expect("range");
        let mut pods = Vec::new();
        for name in ["a", "b", "c"] {
            let pod = Pod::attach(&network, name).await;
            pod.namespace.run(move || {
                serve_tcp(name, 8080);
                serve_udp(name, 8080);
            });
            pods.push(pod);
        }
        let mut cluster = Self { network, api, cancel: CancellationToken::new(), pods };
        cluster.run();
        cluster.network.reconciled().await;
        cluster
    }

    pub(crate) fn run(&mut self) {
        self.cancel = CancellationToken::new();
        let (network, client, cancel) = (Arc::clone(&self.network), self.api.client(), self.cancel.clone());
        let informers = Informers::new(client, cancel.child_token());
        tokio::spawn(async move { network.run(&informers, cancel).await.expect("run") });
    }

    pub(crate) async fn stop(&self) {
        self.cancel.cancel();
        super::until("`run` has returned", || Arc::strong_count(&self.network) == 1).await;
    }

    /// Sets a Service's endpoints from (pod index, ready) pairs.
    pub(crate) fn set_endpoints(&self, service: &str, protocol: &str, ready: &[(usize, bool)]) {
        let addresses: Vec<String> = self.pods.iter().map(|pod| pod.address.to_string()).collect();
        let list: Vec<_> = ready.iter().map(|(pod, ready)| (addresses[*pod].as_str(), *ready)).collect();
        self.api.apply(slice(service, protocol, 8080, &list));
    }

    /// Sends `times` requests from a pod and counts the responses per server.
    pub(crate) fn count_from_pod(&self, from: usize, to: (Ipv4Addr, u16), times: usize) -> BTreeMap<String, usize> {
        self.pods[from].namespace.run(move || count_responses(to, times))
    }
}

pub(crate) fn count_responses(to: (Ipv4Addr, u16), times: usize) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for _ in 0..times {
        let response = request_tcp(to).expect("a response");
        *counts.entry(response.split(' ').next().unwrap_or_default().to_owned()).or_default() += 1;
    }
    counts
}

pub(crate) fn first_word(response: std::io::Result<String>) -> String {
    response.map(|text| text.split(' ').next().unwrap_or_default().to_owned()).unwrap_or_else(|error| error.to_string())
}

/// Builds a LoadBalancer Service whose ingress IP is the node's address.
pub(crate) fn load_balancer(name: &str, port: u8, spec: Value, mode: &str) -> Value {
    let mut service = service(name, &format!("10.43.0.{port}"), port.into(), spec);
    service["spec"]["type"] = json!("LoadBalancer");
    service["status"] = json!({ "loadBalancer": { "ingress": [{ "ip": NODE.to_string(), "ipMode": mode }] } });
    service
}
