//! `corten node remove`.

use std::process::ExitCode;

use corten_admin_api::routes::REMOVE_NODE;
use corten_admin_api::users::NodeRemoval;

use crate::connection::ServerOptions;
use crate::{Machine, last_copies, user};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Name of the node
    name: String,
    /// Leave the join tokens valid; a machine that has one can join again
    #[arg(long)]
    keep_tokens: bool,
    /// Accept a name whose Node is deleted already
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    cluster: ServerOptions,
}

pub(super) fn run(arguments: Arguments, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
    let Arguments { name, keep_tokens, force, cluster } = arguments;
    let removal = NodeRemoval { name, force, keep_tokens };
    cluster.run(machine, user::TIMEOUT, async |connection, _| {
        let warning = last_copies::warning(connection, &removal.name).await;
        let outcome = connection.post(REMOVE_NODE.path(), &removal).await?;
        let code = user::report(&outcome, &format!("removed {}", removal.name))?;
        if let Some(warning) = warning {
            eprintln!("{warning}. Join it again, or build or import them again.");
        }
        Ok(code)
    })
}
