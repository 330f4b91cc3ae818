//! `app env`.

use std::path::PathBuf;

use anyhow::ensure;
use clap::{Args, Subcommand};
use corten_cli::{Output, printable};
use serde::Serialize;

use super::{App, Change};
use crate::commands::application::Application;
use crate::commands::deploy::project::pairs;
use crate::commands::ps::print_table;
use crate::commands::{Invocation, warn};
use crate::load::{self, Variables};

/// The most that Linux passes to a program in one variable, with its name.
const MAX_VARIABLE_BYTES: usize = 128 << 10;

#[derive(Subcommand)]
pub(super) enum Command {
    /// Set variables, and update the services that use them
    Set {
        /// A variable; without a value, it has that of your shell
        #[arg(value_name = "NAME[=VALUE]", required = true)]
        variables: Vec<String>,
        #[command(flatten)]
        scope: Scope,
    },
    /// Remove variables, also those that a deployment has stored
    Unset {
        /// The name of a variable
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        #[command(flatten)]
        scope: Scope,
    },
    /// List the stored variables
    #[command(alias = "ls")]
    List {
        /// Also print their values
        #[arg(long)]
        show_values: bool,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Output,
    },
    /// Set the variables of a file in the format of .env
    Import {
        /// The file, or - for standard input
        file: PathBuf,
        #[command(flatten)]
        scope: Scope,
    },
}

#[derive(Args)]
pub(super) struct Scope {
    /// Only for this service, and not for interpolation
    #[arg(short, long)]
    service: Option<String>,
    #[command(flatten)]
    change: Change,
}

#[derive(Serialize)]
struct Row<'a> {
    name: &'a str,
    service: Option<&'a str>,
    source: &'static str,
    /// The `env_file` from which a deployment has read it.
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
}

pub(super) async fn run(command: &Command, app: &App, invocation: &Invocation<'_>) -> anyhow::Result<()> {
    match command {
        Command::Set { variables, scope } => {
            set(pairs(&invocation.environment.variables, "env set", variables)?, scope, app).await
        }
        Command::Import { file, scope } => {
            let mut warnings = Vec::new();
            let variables = load::read_variables(file, &mut warnings)?;
            warn(&warnings);
            ensure!(!variables.is_empty(), "{} has no variables", file.display());
            set(variables, scope, app).await
        }
        Command::Unset { names, scope } => {
            let edit = |application: &mut Application| {
                names.iter().try_for_each(|name| unset(application, scope.service.as_deref(), name))?;
                note_fixed_uses(application, names.iter());
                Ok(())
            };
            app.change(&scope.change, &format!("env unset {}", names.join(" ")), edit).await
        }
        Command::List { show_values, output } => list(&app.application().await?, *show_values, *output),
    }
}

async fn set(variables: Variables, scope: &Scope, app: &App) -> anyhow::Result<()> {
    for (name, value) in &variables {
        let is_name = name.bytes().all(|byte| byte.is_ascii_graphic());
        ensure!(is_name, "invalid variable name `{}`: use ASCII letters, digits and `_`", printable(name));
        ensure!(!value.contains('\0'), "the value of {name} has a NUL byte: use a secret of the Compose file");
        ensure!(
            name.len() + value.len() + 1 < MAX_VARIABLE_BYTES,
            "{name} is larger than {} KiB: use a secret of the Compose file",
            MAX_VARIABLE_BYTES >> 10
        );
    }
    let summary = format!("env set {}", Vec::from_iter(variables.keys().map(String::as_str)).join(" "));
    let edit = |application: &mut Application| {
        let Some(service) = &scope.service else {
            note_fixed_uses(application, variables.keys());
            // They would hide the new value.
            for own in application.settings.service_variables.values_mut() {
                own.retain(|name, _| !variables.contains_key(name));
            }
            application.settings.variables.extend(variables.clone());
            note_omitted_services(application, &variables);
            return Ok(());
        };
        let is_known = application.definition.as_ref().is_none_or(|it| it.images.contains_key(service));
        ensure!(is_known || scope.change.stage, "--service: no such service: {service}");
        application.settings.service_variables.entry(service.clone()).or_default().extend(variables);
        Ok(())
    };
    app.change(&scope.change, &summary, edit).await
}

fn unset(application: &mut Application, service: Option<&str>, name: &str) -> anyhow::Result<()> {
    let settings = &mut application.settings;
    let own = settings.service_variables.iter_mut().filter(|(other, _)| service.is_none_or(|it| it == *other));
    let mut was_set = own.filter_map(|(_, variables)| variables.remove(name)).count() > 0;
    if service.is_none() {
        was_set |= settings.variables.remove(name).is_some() | settings.memory.forget(name);
    }
    settings.service_variables.retain(|_, variables| !variables.is_empty());
    ensure!(
        was_set,
        "{name} is not a stored variable: `corten app env list` shows them; edit others in the Compose file"
    );
    Ok(())
}

/// Names the built services that do not get a variable which the files do not mention.
fn note_omitted_services(application: &Application, variables: &Variables) {
    let Ok(project) = application.restore(&[], None) else { return };
    let unmentioned = || variables.keys().filter(|name| project.uses.iter().all(|(used, _)| used != *name));
    for (service, node) in project.services().filter(|(_, node)| node.get("build").is_some()) {
        let values = node.pairs("environment");
        let missing = Vec::from_iter(unmentioned().filter(|name| !values.contains_key(*name)).map(String::as_str));
        if !missing.is_empty() {
            eprintln!(
                "note: {service} may be a database, so it gets {} only with --service {service}",
                missing.join(", ")
            );
        }
    }
}

/// Says where a variable keeps its present value until the files are deployed.
fn note_fixed_uses<'a>(application: &Application, names: impl Iterator<Item = &'a String>) {
    let Some(definition) = &application.definition else { return };
    for name in names {
        let keys = Vec::from_iter(definition.model.fixed_uses(name));
        if !keys.is_empty() {
            eprintln!("warning: in `{}`, {name} changes only with the next `corten deploy`", keys.join("`, `"));
        }
    }
}

fn list(application: &Application, show_values: bool, output: Output) -> anyhow::Result<()> {
    let settings = &application.settings;
    let mut rows = Vec::new();
    let mut add = |name, value: Option<_>, service, source, file| {
        rows.push(Row { name, service, source, file, value: value.filter(|_| show_values) });
    };
    for (name, value) in &settings.variables {
        add(name, Some(&**value), None, "set", None);
    }
    for (service, variables) in &settings.service_variables {
        variables.iter().for_each(|(name, value)| add(name, Some(value), Some(&**service), "set", None));
    }
    let in_files = settings.memory.env_files.iter().flat_map(|(file, all)| all.iter().map(move |entry| (file, entry)));
    let in_files = Vec::from_iter(in_files.filter(|(_, (name, _))| !settings.variables.contains_key(name)));
    for (name, value) in settings.memory.variables.iter().filter(|(name, _)| !settings.variables.contains_key(*name)) {
        if in_files.iter().all(|(file, (other, _))| other != name || *file != ".env") {
            add(name, Some(value), None, "deployment", None);
        }
    }
    for (file, (name, value)) in in_files {
        add(name, value.as_deref(), None, "deployment", Some(&**file));
    }
    rows.sort_by_key(|row| (row.name, row.service));
    output.print(&rows, |rows| {
        let cells = |row: &Row<'_>| {
            let value = if show_values { row.value.unwrap_or_default() } else { "(hidden)" };
            [row.name, row.service.unwrap_or_default(), row.file.unwrap_or(row.source), value]
                .map(|cell| cell.replace('\n', "\\n").replace(char::is_control, " "))
        };
        print_table(["NAME", "SERVICE", "FROM", "VALUE"], rows.iter().map(cells).collect());
    })
}
