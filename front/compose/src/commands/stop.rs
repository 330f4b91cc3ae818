//! `stop`, and the steps that other commands share with it.

use std::collections::BTreeSet;

use anyhow::Context;
use clap::Args;
use kube::api::DeleteParams;
use serde_json::json;

use super::Invocation;
use super::live::{self, Settings};
use crate::cluster::Cluster;
use crate::names;
use crate::object::{Kind, Object, count, pods};

#[derive(Args)]
pub(super) struct Arguments {
    /// Time that a container gets to exit [default: its `stop_grace_period`]
    #[arg(short, long, value_name = "SECONDS")]
    timeout: Option<u16>,
    /// Services to stop [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

pub(super) async fn run(arguments: &Arguments, invocation: &Invocation<'_>) -> anyhow::Result<()> {
    let cluster = &invocation.cluster().await?;
    let ids = invocation.select_existing(cluster, &live::objects(cluster).await?, &arguments.services)?;
    if !ids.is_empty() {
        eprintln!("note: the containers are removed, with their logs and their files outside volumes");
    }
    stop(cluster, &ids, arguments.timeout).await
}

/// Stops the containers of these workloads and frees their published ports. `start` and `up` undo it.
pub(super) async fn stop(cluster: &Cluster, ids: &BTreeSet<String>, timeout: Option<u16>) -> anyhow::Result<()> {
    let objects = live::objects(cluster).await?;
    let workloads = objects.iter().filter(|object| object.is_workload() && ids.contains(object.name()));
    let active = workloads.filter(|workload| workload.kind() != Kind::Job || !live::has_finished(workload, []));
    for group in order(active.collect()) {
        for workload in &group {
            stop_workload(cluster, workload, &objects, timeout).await?;
        }
        // A scheduled run that has begun may finish.
        let stopping = || group.iter().filter(|workload| workload.kind() != Kind::CronJob);
        let gone =
            cluster.wait_or_leave(|pod| !pods::has_ended(pod) && stopping().any(|it| pods::belongs_to(pod, it.name())));
        gone.await.context("cannot wait for the services to stop")?;
        group.iter().for_each(|workload| eprintln!("{}: stopped", workload.name()));
    }
    Ok(())
}

async fn stop_workload(
    cluster: &Cluster,
    workload: &Object,
    objects: &[Object],
    timeout: Option<u16>,
) -> anyhow::Result<()> {
    let is_published = |object: &&Object| object.is_load_balancer() && object.label(names::SERVICE) == workload.name();
    let published: Vec<&Object> = objects.iter().filter(is_published).collect();
    let mut settings = Settings::read(workload)?;
    if !published.is_empty() {
        settings.released = live::all_portable(published.iter().copied())?;
    }
    let (field, value) =
        if workload.kind() == Kind::Deployment { ("replicas", json!(0)) } else { ("suspend", json!(true)) };
    let mut patch = json!({"spec": {field: value}});
    settings.write(&mut patch);
    let timeout = timeout.filter(|_| workload.kind() != Kind::CronJob);
    if needs_more_time(workload, timeout) {
        let stopped = live::portable(workload)?.edited(|stopped| {
            stopped["spec"][field] = value;
            settings.write(stopped);
        })?;
        orphan_pods(cluster, workload).await?;
        limit_pods(cluster, workload, timeout).await?;
        cluster.apply(&stopped).await?;
    } else {
        cluster.merge(workload, &patch).await?;
        limit_pods(cluster, workload, timeout).await?;
    }
    for service in published {
        cluster.delete(service).await?;
    }
    Ok(())
}

/// Deletes a workload, and gives its containers `timeout` seconds to exit.
pub(super) async fn delete_workload(cluster: &Cluster, workload: &Object, timeout: Option<u16>) -> anyhow::Result<()> {
    if needs_more_time(workload, timeout) && workload.kind() != Kind::CronJob {
        orphan_pods(cluster, workload).await?;
    } else {
        cluster.delete(workload).await?;
    }
    limit_pods(cluster, workload, timeout).await
}

/// Groups workloads in the order in which they stop: each before its dependencies, and those with data last, because
/// the others may use them while they shut down.
pub(super) fn order(mut remaining: Vec<&Object>) -> Vec<Vec<&Object>> {
    let mut groups = Vec::new();
    while !remaining.is_empty() {
        let settings: Vec<Settings> = remaining.iter().filter_map(|workload| Settings::read(workload).ok()).collect();
        let is_needed = |workload: &Object| settings.iter().any(|settings| settings.depends_on(workload));
        let rank = |workload: &Object| (is_needed(workload), workload.recreates());
        let first = remaining.iter().map(|workload| rank(workload)).min();
        groups.push(remaining.extract_if(.., |workload| Some(rank(workload)) == first).collect());
    }
    groups
}

/// Returns the grace period that leaves a pod's container `timeout` seconds after its stop signal. It is never 0, which
/// would remove the pod without waiting for the container.
fn grace_period(pod: &Object, timeout: u16) -> u32 {
    let drain = pods::drain_seconds(pod);
    if timeout == 0 { 1 } else { u32::from(timeout).saturating_add(u32::try_from(drain).unwrap_or(0)) }
}

/// The grace period of a pod can only be shortened once its controller has deleted it.
fn needs_more_time(workload: &Object, timeout: Option<u16>) -> bool {
    let own = count(workload.pod_spec().termination_grace_period_seconds);
    timeout.is_some_and(|timeout| u64::from(grace_period(workload, timeout)) > own)
}

/// Deletes a workload and its ReplicaSets, but not their pods.
async fn orphan_pods(cluster: &Cluster, workload: &Object) -> anyhow::Result<()> {
    let is_own = |object: &Object| pods::belongs_to(object, workload.name());
    for kind in [workload.kind(), Kind::ReplicaSet] {
        for object in cluster.list(&[kind]).await?.iter().filter(|object| is_own(object)) {
            cluster.delete_with(object, &DeleteParams::orphan()).await?;
        }
        cluster.wait_until_gone(kind, is_own).await?;
    }
    Ok(())
}

/// Deletes the pods of a workload with the grace period for `timeout`, if there is one.
async fn limit_pods(cluster: &Cluster, workload: &Object, timeout: Option<u16>) -> anyhow::Result<()> {
    let Some(timeout) = timeout else { return Ok(()) };
    // Until then, a ReplicaSet would replace a deleted pod.
    cluster
        .wait_until_gone(Kind::ReplicaSet, |set| pods::belongs_to(set, workload.name()) && !set.is_stopped())
        .await?;
    for pod in cluster.list(&[Kind::Pod]).await?.iter().filter(|pod| pods::belongs_to(pod, workload.name())) {
        delete_pod(cluster, pod, Some(timeout)).await?;
    }
    Ok(())
}

pub(super) async fn delete_pod(cluster: &Cluster, pod: &Object, timeout: Option<u16>) -> anyhow::Result<()> {
    let grace_period_seconds = timeout.map(|timeout| grace_period(pod, timeout));
    cluster.delete_with(pod, &DeleteParams { grace_period_seconds, ..DeleteParams::background() }).await
}
