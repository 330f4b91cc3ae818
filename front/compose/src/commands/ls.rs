//! `ls`. The JSON fields have the names that `docker compose ls` uses.

use std::collections::BTreeMap;

use clap::Args;
use kube::api::ListParams;
use serde_json::{Value, json};

use super::Invocation;
use super::ps::{Format, print_table};
use crate::cluster::{Cluster, concurrently};
use crate::names;
use crate::object::{Kind, Object, pods};

#[derive(Args)]
pub(super) struct Arguments {
    /// Also show projects in which nothing runs
    #[arg(short, long)]
    all: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
    /// Print only the names of the projects
    #[arg(short, long)]
    quiet: bool,
}

pub(super) async fn run(arguments: &Arguments, invocation: &Invocation<'_>) -> anyhow::Result<()> {
    let selector = format!("{},{}", names::PROJECT, names::SERVICE);
    let (objects, only) =
        visible(invocation, &[Kind::Deployment, Kind::Job, Kind::Pod].map(|kind| (kind, &*selector))).await?;
    if let Some(namespace) = only {
        eprintln!("warning: only the namespace {namespace} is listed, because you may not list all");
    }
    let mut projects = BTreeMap::<(&str, &str), BTreeMap<&str, usize>>::new();
    for object in objects.iter().filter(|object| !object.is_terminating()) {
        let key = (object.label(names::PROJECT), object.namespace());
        let states = projects.entry(key).or_default();
        let state = match object.kind() {
            Kind::Pod if pods::is_running(object) => "running",
            Kind::Pod if pods::has_ended(object) => "exited",
            Kind::Pod if pods::termination(object).is_some() => "restarting",
            Kind::Pod => "created",
            _ if object.is_stopped() => "exited",
            _ => continue,
        };
        *states.entry(state).or_default() += 1;
    }
    let mut rows = Vec::new();
    for ((name, namespace), mut states) in projects {
        states.retain(|state, _| arguments.all || *state != "exited");
        if arguments.all || !states.is_empty() {
            let status: Vec<String> = states.iter().map(|(state, count)| format!("{state}({count})")).collect();
            rows.push([name.to_owned(), status.join(", "), namespace.to_owned()]);
        }
    }
    let to_json =
        |[name, status, namespace]: &[String; 3]| json!({"Name": name, "Status": status, "Namespace": namespace});
    match arguments.format {
        _ if arguments.quiet => rows.iter().for_each(|[name, ..]| say!("{name}")),
        Format::Json => say!("{}", Value::from_iter(rows.iter().map(to_json))),
        Format::Table => print_table(["NAME", "STATUS", "NAMESPACE"], rows),
    }
    Ok(())
}

/// Lists the objects of these kinds and label selectors in the namespace of `-n`, or else in all that the user may read.
/// Returns the only namespace too if that is all.
pub(super) async fn visible(
    invocation: &Invocation<'_>,
    selections: &[(Kind, &str)],
) -> anyhow::Result<(Vec<Object>, Option<String>)> {
    let api = invocation.host.connect().await?.api;
    let namespace = invocation.options.namespace.as_deref();
    let own = crate::load::project_name(invocation.options, &invocation.environment);
    let cluster = Cluster::locate(&api, own.as_deref().unwrap_or(api.client.default_namespace()), namespace).await?;
    let search = async |namespace: Option<&str>| {
        let list = async |(kind, selector): &(Kind, &str)| {
            Ok(cluster.search(*kind, namespace, &ListParams::default().labels(selector)).await?.0)
        };
        anyhow::Ok(concurrently(selections.iter().map(list)).await?.concat())
    };
    let error = match search(namespace).await {
        Ok(objects) => return Ok((objects, None)),
        Err(error) => error,
    };
    // The user may be confined to a namespace.
    let objects = search(Some(&cluster.namespace)).await.map_err(|_| error)?;
    Ok((objects, Some(cluster.namespace.clone())))
}
