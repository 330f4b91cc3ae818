//! Starts the supervisor of the ingress proxy, and connects its logs, metrics and warnings to the agent.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use corten_agent::ports::{IngressProxy, RouteTraffic};
use corten_agent::{Agent, Warning};
use corten_base::Tasks;
use corten_client::Informers;
use corten_ingress::{Config, PROXY_PROGRAM, Problem, Supervisor, Traffic};
use corten_network::{Network, Range, UnreachableNode};
use futures::FutureExt;
use ipnet::IpNet;

use super::NodeConfig;

pub(super) fn start(
    config: &NodeConfig,
    agent: &Arc<Agent>,
    network: &Network,
    client: kube::Client,
    informers: &Informers,
    tasks: &Tasks,
) -> Supervisor {
    let log_agent = Arc::clone(agent);
    let warning_agent = Arc::clone(agent);
    let ranges = config.network.cluster_ranges.iter().chain(&config.network.service_ranges);
    let unreachable = tokio::sync::watch::Sender::default();
    let config = Config {
        node_name: config.network.node_name.clone(),
        internal_ranges: ranges.copied().map(to_net).collect(),
        unreachable: unreachable.subscribe(),
        program: config.network.processes.program.clone(),
        data_dir: data_dir(config),
        run_dir: config.paths().run_dir.clone(),
        move_to_cgroup: Arc::clone(&config.network.processes.move_to_cgroup),
        publish_logs: Box::new(move |directory| log_agent.add_system_logs(PROXY_PROGRAM.name, directory)),
        publish_problems: Box::new(move |problems| {
            let warning = |(object, Problem { reason, message, .. })| Warning { object, reason, message, code: None };
            warning_agent.set_warnings("ingress-proxy", problems.into_iter().map(warning).collect());
        }),
    };
    super::forward_unreachable(network, unreachable, "ingress-failures", tasks, |nodes| {
        nodes.iter().flat_map(UnreachableNode::ranges).map(to_net).collect()
    });
    let (supervisor, run) = Supervisor::new(config, client, informers);
    tasks.spawn_until_stopped("ingress", run);
    agent.set_ingress_proxy(Box::new(Proxy(supervisor.clone())));
    let measured = supervisor.clone();
    agent.set_extra_metrics(Box::new(move || {
        let supervisor = measured.clone();
        async move { supervisor.metrics().await }.boxed()
    }));
    supervisor
}

pub(super) fn data_dir(config: &NodeConfig) -> PathBuf {
    config.paths().data_dir.join("corten-ingress")
}

struct Proxy(Supervisor);

#[async_trait]
impl IngressProxy for Proxy {
    async fn take_traffic(&self) -> (Duration, Vec<RouteTraffic>) {
        let (elapsed, routes) = self.0.take_traffic().await;
        let convert =
            |(route, Traffic { requests, errors, duration })| RouteTraffic { route, requests, errors, duration };
        (elapsed, routes.into_iter().map(convert).collect())
    }

    fn certificates(&self, route: &str) -> Vec<serde_json::Value> {
        self.0.certificates(route)
    }
}

fn to_net((address, length): Range) -> IpNet {
    IpNet::new_assert(address, length)
}
