//! Starts the supervisor of the ingress proxy, and connects its logs and metrics to the agent.

use std::sync::Arc;

use corten_agent::Agent;
use corten_base::Tasks;
use corten_client::Informers;
use corten_ingress::{Config, PROXY_PROGRAM, Supervisor};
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
) {
    let log_agent = Arc::clone(agent);
    let ranges = [config.network.cluster_range, config.network.service_range];
    let unreachable = tokio::sync::watch::Sender::default();
    let config = Config {
        node_name: config.network.node_name.clone(),
        internal_ranges: ranges.map(to_net).into(),
        unreachable: unreachable.subscribe(),
        program: config.network.dns.program.clone(),
        data_dir: config.paths().data_dir.join("corten-ingress"),
        run_dir: config.paths().run_dir.clone(),
        move_to_cgroup: Arc::clone(&config.network.dns.move_to_cgroup),
        publish_logs: Box::new(move |directory| log_agent.add_system_logs(PROXY_PROGRAM, directory)),
    };
    super::forward_unreachable(network, unreachable, "ingress-failures", tasks, |nodes| {
        nodes.iter().flat_map(UnreachableNode::ranges).map(to_net).collect()
    });
    let (supervisor, run) = Supervisor::new(config, client, informers);
    tasks.spawn("ingress", tasks.cancelled().run_until_cancelled_owned(run).map(drop));
    agent.set_extra_metrics(Box::new(move || {
        let supervisor = supervisor.clone();
        async move { supervisor.metrics().await }.boxed()
    }));
}

fn to_net((address, length): Range) -> IpNet {
    IpNet::new_assert(address.into(), length)
}
