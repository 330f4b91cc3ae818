//! `corten certificate`.

mod kubeconfig;
mod report;
mod rotate;

use std::process::ExitCode;
use std::time::Duration;

use corten_admin_api::ca_rotation::Progress;
use corten_admin_api::routes::CA_ROTATION;

use crate::connection::ServerOptions;
use crate::{Machine, Output};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(clap::Subcommand)]
pub(crate) enum Certificate {
    /// Replace the cluster's CA and service account key, or continue doing so
    RotateCa(rotate::Arguments),
    /// Show the stage of a rotation, and what still depends on the old keys
    Status {
        #[command(flatten)]
        server: ServerOptions,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Output,
    },
    /// Make a kubeconfig trust the cluster's new CA instead of the old one
    UpdateKubeconfig(kubeconfig::Arguments),
}

pub(crate) fn run(command: &Certificate, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
    match command {
        Certificate::RotateCa(arguments) => rotate::run(arguments, machine)?,
        Certificate::Status { server, output } => output.print(&progress(server, machine)?, report::status)?,
        Certificate::UpdateKubeconfig(arguments) => kubeconfig::run(arguments)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Connects anew each time, because the server restarts and its kubeconfig changes.
fn progress(server: &ServerOptions, machine: &dyn Machine) -> anyhow::Result<Progress> {
    server.get(machine, REQUEST_TIMEOUT, CA_ROTATION.path())
}
