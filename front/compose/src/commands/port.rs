//! `port`.

use anyhow::Context;
use clap::Args;

use super::{exec, ps};
use crate::cluster::Cluster;
use crate::object::Kind;

#[derive(Args)]
pub(super) struct Arguments {
    /// Protocol of the port
    #[arg(long, value_parser = ["tcp", "udp", "sctp"], ignore_case = true, default_value = "tcp")]
    protocol: String,
    /// Replica to use, counted from 1 in the order of `ps`
    #[arg(long, value_name = "N")]
    index: Option<usize>,
    /// The service
    service: String,
    /// The port in the container
    port: u16,
}

pub(super) async fn run(arguments: &Arguments, cluster: &Cluster) -> anyhow::Result<()> {
    let Arguments { protocol, index, service, port } = arguments;
    let replicas = exec::replicas(cluster, service, *index).await?;
    let publishers = ps::publishers(&replicas[0], &cluster.list(&[Kind::Service]).await?);
    let found = publishers
        .iter()
        .find(|it| it.target_port == i32::from(*port) && protocol.eq_ignore_ascii_case(&it.protocol))
        .with_context(|| format!("service {service} does not publish port {port}/{protocol}: see `ps`"))?;
    say!("{}:{}", found.url, found.published_port);
    Ok(())
}
