//! `corten history`: who changed which object, and when.

mod contents;
mod render;
pub(crate) mod undo;

use std::process::ExitCode;

use clap::Args;
use corten_admin_api::routes::HISTORY;
use corten_api::json::items;
use corten_client::Connection;
use http::Method;
use serde_json::Value;

use crate::connection::{ClusterOptions, NamespaceOptions, resolve};
use crate::{Machine, Output, printable};
use render::Style;

#[derive(Args)]
pub(crate) struct Arguments {
    /// An object or a kind, such as deployment/web or secrets; the object may have been deleted [default: all]
    #[arg(value_name = "KIND[/NAME]")]
    object: Option<String>,
    #[command(flatten)]
    namespaces: NamespaceOptions,
    /// Maximum number of changes to show, the newest first
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
    /// Show only changes older than this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    before: Option<u64>,
    /// Show long diffs in full, and the content of created and deleted objects
    #[arg(long)]
    full: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
    #[command(flatten)]
    cluster: ClusterOptions,
}

pub(crate) fn run(arguments: &Arguments, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
    let (page, namespace) = arguments.cluster.run(machine, async |connection| fetch(arguments, &connection).await)?;
    let (items, errors) = (items(&page["items"]), items(&page["errors"]));
    let is_complete = errors.iter().all(|error| error["gap"] == true);
    if arguments.output == Output::Json {
        say!("{}", render::json(&page));
    } else {
        let style = Style::detect(arguments.full);
        let entries: Vec<String> = items.iter().map(|item| render::entry(item, namespace.is_none(), style)).collect();
        if !entries.is_empty() {
            say!("{}", entries.join("\n").trim_end());
        } else if is_complete {
            let of =
                arguments.object.as_deref().map_or_else(String::new, |object| format!(" of {}", printable(object)));
            let place = namespace.map_or_else(String::new, |name| format!(" in the namespace {}", printable(&name)));
            say!("No changes{of} are recorded{place}.");
        }
        if let Some(last) = items.last().filter(|_| page["more"] == true) {
            say!("\nFor older changes, add --before {}.", render::text(&last["revision"]));
        }
    }
    for error in errors {
        let level = if error["gap"] == true { "warning" } else { "error" };
        eprintln!("{level}: {}: {}", render::text(&error["node"]), render::text(&error["message"]));
    }
    Ok(if is_complete { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns a page, and the namespace that it is limited to.
async fn fetch(arguments: &Arguments, connection: &Connection) -> anyhow::Result<(Value, Option<String>)> {
    let (resource, name) = match &arguments.object {
        Some(object) => resolve(connection, object).await.map(|(resource, name)| (Some(resource), name))?,
        None => (None, None),
    };
    let is_namespaced = resource.as_ref().is_none_or(|resource| resource.namespaced);
    let namespace = arguments.namespaces.selected(connection).filter(|_| is_namespaced);
    let (limit, before) = (arguments.limit.to_string(), arguments.before.map(|before| before.to_string()));
    let query = [
        ("group", resource.as_ref().map(|resource| resource.group.as_str())),
        ("resource", resource.as_ref().map(|resource| resource.plural.as_str())),
        ("namespace", namespace),
        ("name", name.as_deref()),
        ("limit", Some(&limit)),
        ("before", before.as_deref()),
    ];
    Ok((connection.json(Method::GET, HISTORY.path(), &query).await?, namespace.map(str::to_owned)))
}
