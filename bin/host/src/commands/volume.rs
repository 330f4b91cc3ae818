//! `corten volume`.

use std::process::ExitCode;

use corten_cli::Output;
use corten_config::Values;

use super::backup::access::Server;
use super::snapshot::server_dir::ServerArguments;

#[derive(clap::Subcommand)]
pub(super) enum Volume {
    /// List the local volumes of all nodes, with the disk space that each one uses
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        server: ServerArguments,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Output,
    },
    /// Move claims to another node or storage class; their pods stop while the data is copied
    Move {
        /// The claims
        #[arg(value_name = "NAMESPACE/CLAIM", required_unless_present = "from", conflicts_with = "from")]
        claims: Vec<String>,
        /// Move all local volumes of this node
        #[arg(long, value_name = "NODE")]
        from: Option<String>,
        /// The node that receives them [default with --class: their own]
        #[arg(long, value_name = "NODE", required_unless_present = "class")]
        to: Option<String>,
        /// Convert them to this class of a built-in provisioner, such as local-volume
        #[arg(long)]
        class: Option<String>,
        #[command(flatten)]
        server: ServerArguments,
    },
}

pub(super) fn run(command: &Volume) -> anyhow::Result<ExitCode> {
    let (Volume::Ls { server, .. } | Volume::Move { server, .. }) = command;
    let cluster = Server::load(server, &Values::default())?.cluster()?;
    match command {
        Volume::Ls { output, .. } => corten_cluster_backup::list_volumes(&cluster, *output)?,
        Volume::Move { claims, from, to, class, .. } => {
            corten_cluster_backup::move_volumes(&cluster, claims, from.as_deref(), to.as_deref(), class.as_deref())?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
