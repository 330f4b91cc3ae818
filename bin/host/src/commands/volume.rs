//! `corten volume`.

use std::path::PathBuf;

use anyhow::ensure;
use corten_cli::{Output, printable};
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
    /// Fill a claim from a directory or a tar archive; the pods of a new claim start once it is complete
    Import {
        /// The claim
        #[arg(value_name = "NAMESPACE/CLAIM")]
        claim: String,
        /// A directory on this server, or a tar archive, plain or with gzip; - is standard input
        #[arg(default_value = "-")]
        source: PathBuf,
        /// The node of a new volume [default: that of a waiting pod, or else this server]
        #[arg(long)]
        node: Option<String>,
        /// Replace the data that the claim has without asking
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        server: ServerArguments,
    },
    /// Continue a claim from one node's data: after a restore has held it, or if the current copy of a replicated one is lost
    Accept {
        /// The claim
        #[arg(value_name = "NAMESPACE/CLAIM")]
        claim: String,
        /// The node whose copy becomes the current one; the other copy of a replicated volume is overwritten
        #[arg(long)]
        node: String,
        /// Accept it even if it was catching up, or if the node with the current copy is Ready
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        server: ServerArguments,
    },
}

pub(super) fn run(command: &Volume) -> anyhow::Result<()> {
    let (Volume::Ls { server, .. }
    | Volume::Move { server, .. }
    | Volume::Import { server, .. }
    | Volume::Accept { server, .. }) = command;
    let cluster = Server::load(server, &Values::default())?.cluster()?;
    match command {
        Volume::Ls { output, .. } => corten_cluster_backup::list_volumes(&cluster, *output)?,
        Volume::Move { claims, from, to, class, .. } => {
            corten_cluster_backup::move_volumes(&cluster, claims, from.as_deref(), to.as_deref(), class.as_deref())?;
        }
        Volume::Import { claim, source, node, yes, .. } => {
            corten_cluster_backup::import_volume(&cluster, claim, source, node.as_deref(), |it| confirm(it, *yes))?;
        }
        Volume::Accept { claim, node, force, yes, .. } => {
            corten_cluster_backup::accept_copy(&cluster, claim, node, *force, |it| confirm(it, *yes))?;
        }
    }
    Ok(())
}

fn confirm(consequence: &str, is_confirmed: bool) -> anyhow::Result<()> {
    say!("{}", printable(consequence));
    ensure!(is_confirmed || corten_cli::confirm("nothing was changed; confirm with --yes")?, "nothing was changed");
    Ok(())
}
