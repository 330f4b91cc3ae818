//! `app status` and `app releases`.

use corten_cli::Output;
use serde::Serialize;

use super::App;
use super::host::{self, Served};
use crate::cluster::Cluster;
use crate::commands::application::history::{self, Entry};
use crate::commands::deploy::findings;
use crate::commands::live;
use crate::commands::ps::print_table;
use crate::names;
use crate::object::{Kind, Object, count, pods};

#[derive(Serialize)]
struct Status<'a> {
    name: &'a str,
    namespace: &'a str,
    release: Option<Entry>,
    hosts: Vec<Served>,
    services: Vec<Service<'a>>,
}

#[derive(Serialize)]
pub(super) struct Service<'a> {
    name: &'a str,
    state: String,
    /// It is in the state that its release asks for.
    #[serde(rename = "ready")]
    pub(super) is_well: bool,
    image: &'a str,
}

pub(super) async fn status(output: Output, app: &App) -> anyhow::Result<()> {
    let cluster = &app.cluster;
    let (mut releases, pods) = tokio::try_join!(history::read(cluster), cluster.list(&[Kind::Pod]))?;
    let status = Status {
        name: &cluster.project,
        namespace: &cluster.namespace,
        release: releases.pop(),
        hosts: host::served(&app.objects),
        services: services(&Vec::from_iter(app.objects.iter().chain(&pods))),
    };
    output.print(&status, |status| {
        say!("{} in namespace {}", status.name, status.namespace);
        if let Some(Entry { number, time, author, change, .. }) = &status.release {
            say!("Release {number}: {change}, by {author} at {time:.0}");
        }
        for Served { url, redirect_to, .. } in &status.hosts {
            say!("{url}{}", redirect_to.as_ref().map(|target| format!(" redirects to {target}")).unwrap_or_default());
        }
        say!("");
        let cells = |service: &Service<'_>| [service.name, &service.state, service.image].map(str::to_owned);
        print_table(["SERVICE", "STATE", "IMAGE"], status.services.iter().map(cells).collect());
    })?;
    if output == Output::Text {
        findings::print(cluster, app.objects.iter()).await;
    }
    Ok(())
}

/// Returns the services among a project's workloads and pods.
pub(super) fn services<'a>(objects: &[&'a Object]) -> Vec<Service<'a>> {
    let describe = |workload: &&'a Object| {
        let own = objects.iter().copied().filter(|it| it.kind() == Kind::Pod && pods::belongs_to(it, workload.name()));
        let (state, is_well) = state(workload, &Vec::from_iter(own));
        let image = Some(workload.pod_annotation(names::IMAGE)).filter(|image| !image.is_empty());
        Service { name: pods::service(workload), state, is_well, image: image.unwrap_or(pods::image(workload)) }
    };
    let mut services =
        Vec::from_iter(objects.iter().filter(|it| it.is_workload() && !live::is_rolled_back(it)).map(describe));
    services.sort_by_key(|service| service.name);
    services
}

fn state(workload: &Object, pods: &[&Object]) -> (String, bool) {
    let plain = |text: &str, is_well| (text.to_owned(), is_well);
    if workload.is_stopped() {
        return plain("stopped", true);
    }
    if let Some(spec) = workload.schedule() {
        let last = pods.iter().filter_map(|pod| Some((pod.created().ok()?, pod))).max_by_key(|(time, _)| *time);
        let outcome = last.map_or_else(String::new, |(time, pod)| match pods::has_ended(pod) {
            true => format!(", {} at {time:.0}", if pods::has_failed(pod) { "failed" } else { "succeeded" }),
            false => format!(", started at {time:.0}"),
        });
        return (
            format!("scheduled for {}{outcome}", spec.schedule),
            last.is_none_or(|(_, pod)| !pods::has_failed(pod)),
        );
    }
    if workload.kind() == Kind::Job {
        return match ["Complete", "Failed"].map(|kind| workload.condition(kind).is_some()) {
            [true, _] => plain("completed", true),
            [_, true] => plain("failed", false),
            _ => plain("running", true),
        };
    }
    if !pods.is_empty() && pods.iter().all(|pod| pods::has_finished(pod) && !pods::has_failed(pod)) {
        return plain("exited", live::Settings::read(workload).is_ok_and(|settings| settings.may_exit));
    }
    let (ready, wanted) = (count(workload.deployment_status().ready_replicas), workload.scale());
    (format!("{ready}/{wanted} ready"), ready >= wanted)
}

pub(super) async fn releases(output: Output, cluster: &Cluster) -> anyhow::Result<()> {
    output.print(&history::read(cluster).await?, |releases| {
        let cells = |(index, entry): (usize, &Entry)| {
            let state = match (index, entry.restorable) {
                (0, _) => "current",
                (_, true) => "stored",
                _ => "",
            };
            [
                entry.number.to_string(),
                state.to_owned(),
                format!("{:.0}", entry.time),
                entry.author.clone(),
                entry.change.clone(),
            ]
        };
        print_table(
            ["RELEASE", "STATE", "TIME", "AUTHOR", "CHANGE"],
            releases.iter().rev().enumerate().map(cells).collect(),
        );
    })
}
