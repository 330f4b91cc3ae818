//! `convert` and `config`.

use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use super::{Invocation, warn};
use crate::translate::{Target, translate};

#[derive(Args)]
pub(super) struct Arguments {
    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Yaml)]
    format: Format,
    /// Only validate; print nothing
    #[arg(short, long)]
    quiet: bool,
    /// Services to print, with their dependencies [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

#[derive(Args)]
pub(super) struct Config {
    #[command(flatten)]
    common: Arguments,
    /// Print only the names of the services
    #[arg(long = "services", group = "list")]
    only_services: bool,
    /// Print only the names of the volumes
    #[arg(long, group = "list")]
    volumes: bool,
    /// Print only the names of the images
    #[arg(long, group = "list")]
    images: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    Yaml,
    Json,
}

pub(super) fn manifests(arguments: &Arguments, invocation: &Invocation<'_>) -> anyhow::Result<()> {
    let project = invocation.load(&arguments.services)?.prepare()?.with_release_commands(true)?;
    let manifests = translate(
        &project,
        &Target {
            node: invocation.host.node_name(),
            namespace: invocation.options.namespace.clone(),
            ..Target::default()
        },
    )?;
    warn(&manifests.warnings);
    let objects: Vec<&Value> = manifests.objects().map(crate::object::Object::json).collect();
    match arguments.format {
        Format::Yaml => print(arguments, &objects),
        Format::Json => print(arguments, &[&json!({"apiVersion": "v1", "kind": "List", "items": objects})]),
    }
}

pub(super) fn config(config: &Config, invocation: &Invocation<'_>) -> anyhow::Result<()> {
    let arguments = &config.common;
    let project = invocation.load(&arguments.services)?;
    warn(&project.warnings);
    let names: Option<Vec<String>> = match () {
        () if config.only_services => Some(project.order.clone()),
        () if config.volumes => {
            Some(project.root.entries("volumes").iter().map(|(name, _)| (*name).to_owned()).collect())
        }
        () if config.images => Some(project.order.iter().map(|service| project.image(service)).collect()),
        () => None,
    };
    if let Some(names) = names {
        names.iter().filter(|_| !arguments.quiet).for_each(|name| say!("{name}"));
        return Ok(());
    }
    let mut document = project.root.to_json();
    if let Some(sections) = document.as_object_mut() {
        sections.retain(|_, section| *section != json!({}));
    }
    escape(&mut document);
    print(arguments, &[&document])
}

/// Doubles each `$`, so that the output can be loaded again.
pub(super) fn escape(value: &mut Value) {
    match value {
        Value::String(text) => *text = text.replace('$', "$$"),
        Value::Array(items) => items.iter_mut().for_each(escape),
        Value::Object(fields) => fields.values_mut().for_each(escape),
        _ => {}
    }
}

fn print(arguments: &Arguments, documents: &[&Value]) -> anyhow::Result<()> {
    for (index, document) in documents.iter().enumerate().filter(|_| !arguments.quiet) {
        let text = match arguments.format {
            Format::Yaml => serde_saphyr::to_string(document)?,
            Format::Json => serde_json::to_string_pretty(document)?,
        };
        say!("{}{}", if index == 0 { "" } else { "---\n" }, text.strip_suffix('\n').unwrap_or(&text));
    }
    Ok(())
}
