//! Corten: a complete Kubernetes distribution in one binary.
//!
//! This crate only joins the commands of corten-cli and corten-host into one program.

#[cfg(test)]
mod reference;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use corten_common::{completion, help, version};
use corten_host::ThisMachine;

/// A complete Kubernetes distribution in one binary.
#[derive(Parser)]
#[command(name = "corten", version, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    Host(corten_host::Command),
    #[command(flatten)]
    Client(corten_cli::Command),
    #[command(flatten)]
    Docker(corten_cli::docker::Command),
    Completion(completion::Arguments),
    Version(version::Arguments),
}

fn main() -> ExitCode {
    corten_host::run_as_other_program().unwrap_or_else(run).unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}

fn run() -> anyhow::Result<ExitCode> {
    let matches = help::with_groups(Cli::command()).get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    drop(matches);
    match cli.command {
        Command::Host(command) => command.run(),
        Command::Client(command) => command.run(&ThisMachine),
        Command::Docker(command) => corten_cli::docker::run(&command, &ThisMachine),
        Command::Completion(arguments) => Ok(completion::run(&arguments, Cli::command())),
        Command::Version(arguments) => {
            Ok(version::run(&arguments, Some(corten_apiserver::KUBERNETES_VERSION), env!("CORTEN_BUILD_COMMIT")))
        }
    }
}
