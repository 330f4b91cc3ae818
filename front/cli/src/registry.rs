//! `corten registry`: the disk space of the registry on one server.

use std::process::ExitCode;

use anyhow::{bail, ensure};
use corten_admin_api::repositories::{Pruned, RepositoryUsage, Usage};
use corten_admin_api::routes::REPOSITORIES;
use corten_client::Query;
use http::Method;
use serde::Deserialize;

use crate::connection::ClusterOptions;
use crate::{Machine, Output, format_size, printable};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// Output format
    #[arg(short, long, value_enum, default_value_t, global = true)]
    output: Output,
    #[command(flatten)]
    cluster: ClusterOptions,
}

#[derive(clap::Subcommand)]
enum Command {
    /// List the repositories with their sizes, and the space that is left for pushes
    Ls,
    /// Delete the images that have no tag, unless a workload or its rollback history names them
    Prune {
        /// A namespace or a repository, such as team/app [default: all in which you may delete]
        #[arg(value_name = "NAME")]
        prefix: Option<String>,
        /// Keep the images that were pushed or had a tag within this time, such as 24h
        #[arg(long, value_name = "DURATION")]
        older_than: Option<String>,
        /// Only show what would be deleted
        #[arg(long)]
        dry_run: bool,
    },
}

pub(crate) fn run(arguments: &Arguments, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
    let (method, query): (_, &Query<'_>) = match &arguments.command {
        Command::Ls => (Method::GET, &[]),
        Command::Prune { prefix, older_than, dry_run } => (
            Method::POST,
            &[
                ("prefix", prefix.as_deref()),
                ("olderThan", older_than.as_deref()),
                ("dryRun", dry_run.then_some("All")),
            ],
        ),
    };
    let document: serde_json::Value = arguments
        .cluster
        .run(machine, async |connection| Ok(connection.json(method, REPOSITORIES.path(), query).await?))?;
    let server = printable(document["server"].as_str().unwrap_or_default());
    let is_text = arguments.output == Output::Text;
    if !is_text {
        say!("{document:#}");
    }
    match &arguments.command {
        Command::Ls if is_text => print_usage(&Usage::deserialize(&document)?, &server),
        Command::Ls => {}
        Command::Prune { prefix, dry_run, .. } => {
            let results = Vec::<Pruned>::deserialize(&document["repositories"])?;
            if let Some(prefix) = prefix.as_ref().filter(|_| results.is_empty()) {
                bail!("server {server} has no repository {prefix:?} in which you may delete; see `corten registry ls`");
            }
            if is_text {
                print_pruned(&results, &server, if *dry_run { "Would delete" } else { "Deleted" });
            }
            let failure = |result: &Pruned| Some(format!("{}: {}", result.repository, result.error.as_ref()?));
            let failures: Vec<_> = results.iter().filter_map(failure).collect();
            ensure!(failures.is_empty(), "cannot prune {}", printable(&failures.join("; ")));
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn print_usage(usage: &Usage, server: &str) {
    let width = usage.repositories.iter().map(|repository| repository.name.len()).fold("REPOSITORY".len(), usize::max);
    let is_replicated = usage.repositories.iter().any(|repository| repository.copies.is_some());
    let column = |text: &str| if is_replicated { format!("  {text:>6}") } else { String::new() };
    say!("{:width$}  {:>5}  {:>9}  {:>10}{}", "REPOSITORY", "TAGS", "MANIFESTS", "SIZE", column("COPIES"));
    for RepositoryUsage { name, tags, manifests, bytes, copies, .. } in &usage.repositories {
        let copies = column(&copies.map_or_else(|| "-".to_owned(), |copies| copies.to_string()));
        say!("{:width$}  {tags:>5}  {manifests:>9}  {:>10}{copies}", printable(name), format_size(*bytes));
    }
    let orphaned = usage.repositories.iter().filter(|repository| repository.orphaned > 0);
    let orphaned: Vec<_> =
        orphaned.map(|repository| format!("{} ({})", repository.name, repository.orphaned)).collect();
    if !orphaned.is_empty() {
        say!("\nManifests of deleted namespaces: {}.", printable(&orphaned.join(", ")));
    }
    say!(
        "\nServer {server} has {} free, and refuses pushes below {}.",
        format_size(usage.free_bytes),
        format_size(usage.reserved_bytes)
    );
}

fn print_pruned(results: &[Pruned], server: &str, verb: &str) {
    for result in results {
        for digest in &result.manifests {
            say!("{}@{}", printable(&result.repository), printable(digest));
        }
    }
    say!(
        "{verb} {} on server {server}. Untagged manifests kept for workloads: {}.",
        format_size(results.iter().map(|result| result.bytes).sum()),
        results.iter().map(|result| result.in_use).sum::<usize>()
    );
}
