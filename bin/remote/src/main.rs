//! The client: the commands that work with a kubeconfig, for Linux, macOS and Windows. It is packaged as `corten`.
//!
//! Architecture invariant: no crate of a server or a node is linked, which `cargo xtask tidy` checks.

mod machine;
mod server_only;

use std::process::ExitCode;

use anyhow::ensure;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use corten_cli::connection::has_default_kubeconfig;
use corten_cli::status::{self, Status};
use corten_cli::{jobs, member};
use corten_common::{completion, compose, help, version};

use crate::machine::{ComposeHost, NO_KUBECONFIG, Workstation};

/// The Corten client: builds, deploys and manages a cluster with a kubeconfig.
#[derive(Parser)]
#[command(name = "corten", version, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    Client(corten_cli::Command),
    #[command(flatten)]
    Compose(compose::Command),
    #[command(subcommand, about = member::ABOUT)]
    Member(member::Member),
    Status(status::Arguments),
    Completion(completion::Arguments),
    Version(version::Arguments),
}

fn main() -> ExitCode {
    corten_platform::enable_escapes();
    run().unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}

fn run() -> anyhow::Result<ExitCode> {
    let mut program = help::with_groups(server_only::refuse_options(Cli::command()));
    server_only::refuse_command(&program, std::env::args_os().skip(1))?;
    let cli = Cli::from_arg_matches(&program.get_matches_mut()).unwrap_or_else(|error| error.exit());
    match cli.command {
        Command::Client(command) => command.run(&Workstation),
        Command::Compose(command) => command.run(&ComposeHost(command.cluster())),
        Command::Member(command) => member::run(&command, &Workstation).map(|()| ExitCode::SUCCESS),
        Command::Status(arguments) => show_status(&arguments),
        Command::Completion(arguments) => Ok(completion::run(&arguments, Cli::command())),
        Command::Version(arguments) => Ok(version::run(&arguments, None, env!("CORTEN_BUILD_COMMIT"))),
    }
}

fn show_status(arguments: &status::Arguments) -> anyhow::Result<ExitCode> {
    ensure!(arguments.remote.is_given() || has_default_kubeconfig(), NO_KUBECONFIG);
    if arguments.jobs {
        return arguments.remote.run(async |it| jobs::show(it, arguments.output).await).map(|()| ExitCode::SUCCESS);
    }
    arguments.output.print(&arguments.remote.run(Status::fetch_remote)?, Status::print)?;
    Ok(ExitCode::SUCCESS)
}
