//! `rm`.

use clap::Args;

use super::up::prune;
use super::{Invocation, bind_record, live, stop};
use crate::object::{Kind, Object, pods};

#[derive(Args)]
pub(super) struct Arguments {
    /// Do not ask for confirmation
    #[arg(short, long)]
    force: bool,
    /// Stop the services first
    #[arg(short, long)]
    stop: bool,
    /// Services to remove [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

pub(super) async fn run(arguments: &Arguments, invocation: &Invocation<'_>) -> anyhow::Result<()> {
    let cluster = &invocation.cluster().await?;
    if let Err(error) = super::require_services(cluster, &arguments.services).await {
        invocation.load(&arguments.services).map_err(|_| error)?;
    }
    let workloads = cluster.list(&Kind::WORKLOADS).await?;
    let parts = cluster.list(&[Kind::Pod, Kind::ReplicaSet]).await?;
    let parts: Vec<&Object> = parts.iter().collect();
    let one_offs: Vec<&Object> = parts
        .iter()
        .copied()
        .filter(|pod| pods::is_one_off(pod, &arguments.services) && pods::has_ended(pod))
        .collect();
    let named = workloads.iter().filter(|workload| pods::is_selected(workload, &arguments.services));
    let removed: Vec<&Object> = named.filter(|workload| arguments.stop || live::has_ended(workload, &parts)).collect();
    let list: Vec<&str> = removed.iter().chain(&one_offs).map(|object| object.name()).collect();
    if list.is_empty() {
        eprintln!("no stopped containers");
        return Ok(());
    }
    if !arguments.force {
        eprint!("remove {}? [y/N] ", list.join(", "));
        let mut answer = String::new();
        std::io::stdin().read_line(&mut answer)?;
        anyhow::ensure!(matches!(answer.trim(), "y" | "Y" | "yes"), "nothing was removed: confirm, or use --force");
    }
    if arguments.stop {
        stop::stop(cluster, &removed.iter().map(|workload| workload.name().to_owned()).collect(), None).await?;
    }
    bind_record::update(cluster, &removed).await?;
    prune::remove_orphans(cluster, &removed).await?;
    for pod in one_offs {
        cluster.delete(pod).await?;
        eprintln!("{}: removed", pod.name());
    }
    Ok(())
}
