//! `corten undo`: previews and reverts one change.

use std::process::ExitCode;

use anyhow::{bail, ensure};
use clap::Args;
use corten_admin_api::routes::HISTORY;
use http::Method;
use serde_json::Value;

use super::contents;
use super::render::{self, Style};
use crate::connection::ClusterOptions;
use crate::{Machine, Output, confirm};

#[derive(Args)]
pub(crate) struct Arguments {
    /// The revision of the change, from `corten history`
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    revision: u64,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
    /// Undo the change even if its fields were changed again since, or its namespace exists again
    #[arg(long)]
    force: bool,
    /// For a deleted namespace: also restore the claims whose data is gone, and start their workloads
    #[arg(long)]
    empty_volumes: bool,
    /// Output format; json requires --yes or --dry-run
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
    #[command(flatten)]
    cluster: ClusterOptions,
}

pub(crate) fn run(arguments: &Arguments, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
    let (revision, is_json) = (arguments.revision, arguments.output == Output::Json);
    ensure!(!is_json || arguments.yes || arguments.dry_run, "-o json requires --yes or --dry-run");
    let path = format!("{HISTORY}/{revision}/undo");
    arguments.cluster.run(machine, async |connection| {
        let empty_volumes = ("emptyVolumes", arguments.empty_volumes.then_some("true"));
        let preview: Value = connection.json(Method::POST, &path, &[("dryRun", Some("true")), empty_volumes]).await?;
        let object = render::object(&preview["object"], true);
        let is_empty = preview["operation"] == "update" && preview["changes"][0].is_null();
        let (verb, done) = match preview["operation"].as_str() {
            Some("create") => ("restores", "Restored"),
            Some("delete") => ("deletes", "Deleted"),
            _ => ("changes", "Changed"),
        };
        if is_json && (is_empty || arguments.dry_run) {
            say!("{}", render::json(&preview));
        } else if is_empty {
            say!("Nothing to undo: {object} already has the values from before revision {revision}.");
        } else if !is_json {
            say!("Undoing revision {revision} {verb} {object}:\n{}", describe(&preview));
        }
        if is_empty || arguments.dry_run {
            return Ok(ExitCode::SUCCESS);
        }
        if !preview["conflicts"][0].is_null() && !arguments.force {
            ensure!(
                preview["contents"].is_null(),
                "{object} exists again\nhint: add --force to restore the missing objects into it"
            );
            bail!("{object} has changed again since revision {revision}\nhint: add --force to undo it anyway");
        }
        if !arguments.yes && !confirm("add --yes to undo the change, or --dry-run to only see it")? {
            say!("Nothing was changed.");
            return Ok(ExitCode::FAILURE);
        }
        let query = [
            ("resourceVersion", preview["resourceVersion"].as_str()),
            ("force", arguments.force.then_some("true")),
            empty_volumes,
        ];
        let result: Value = connection.json(Method::POST, &path, &query).await?;
        let is_complete = contents::is_complete(&result);
        if is_json {
            say!("{}", render::json(&result));
        } else if is_complete && result["contents"] == preview["contents"] {
            say!("{done} {object}.");
        } else {
            let extent = if is_complete { "" } else { " in part" };
            say!("{done} {object}{extent}.\n{}", contents::describe(&result, false).trim_end());
        }
        Ok(if is_complete { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    })
}

fn describe(preview: &Value) -> String {
    let mut text = render::changes(&preview["changes"], Style::detect(true));
    let conflicts = preview["conflicts"].as_array().map_or(&[][..], Vec::as_slice);
    if !conflicts.is_empty() && preview["contents"].is_array() {
        text += "\nA namespace of this name exists again. Its users will have access to the restored objects.\n";
    } else if !conflicts.is_empty() {
        text += "\nThese later changes would be lost:\n";
        text.extend(conflicts.iter().map(|path| format!("    {}\n", render::text(path))));
    }
    if preview["warning"].is_string() {
        text += &format!("\n{}\n", render::text(&preview["warning"]));
    }
    text + &contents::describe(preview, true)
}
