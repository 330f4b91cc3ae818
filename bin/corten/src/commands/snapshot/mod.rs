//! `corten snapshot`.

mod list;
mod restore;
mod save;
pub(super) mod server_dir;

use std::process::ExitCode;

use corten_backup::Location;

use super::Output;
use crate::options::snapshot::SnapshotAccess;
use server_dir::ServerArguments;

#[derive(clap::Subcommand)]
pub(super) enum Snapshot {
    /// Save all objects, the CA and the keys to a file; volume data and images are not included
    Save {
        /// A path, or s3://BUCKET/KEY
        #[arg(value_name = "FILE")]
        file: Location,
        #[command(flatten)]
        server: ServerArguments,
        #[command(flatten)]
        access: SnapshotAccess,
    },
    /// List the files in the directory of scheduled snapshots, oldest first
    List {
        /// Another directory, or s3://BUCKET/PREFIX
        #[arg(value_name = "LOCATION")]
        directory: Option<Location>,
        #[command(flatten)]
        server: ServerArguments,
        #[command(flatten)]
        access: SnapshotAccess,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Output,
    },
    /// Replace the data of a stopped server with a snapshot, or set up a new machine from one
    Restore {
        /// A path, or s3://BUCKET/KEY
        #[arg(value_name = "FILE")]
        file: Location,
        #[command(flatten)]
        server: ServerArguments,
        #[command(flatten)]
        access: SnapshotAccess,
        /// Restore although the other servers still have a quorum; their data is abandoned
        #[arg(long)]
        force: bool,
    },
}

pub(super) fn run(command: &Snapshot) -> anyhow::Result<ExitCode> {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let (arguments, access, location) = match command {
        Snapshot::Save { file, server, access } | Snapshot::Restore { file, server, access, .. } => {
            (server, access, Some(file))
        }
        Snapshot::List { directory, server, access, .. } => (server, access, directory.as_ref()),
    };
    let server = arguments.load()?;
    let config = access.resolve(location, &server.options, &server.settings.data_dir)?;
    match command {
        Snapshot::Save { .. } => save::run(&server, &config)?,
        Snapshot::List { output, .. } => list::run(&server, &config, location.is_none(), *output)?,
        Snapshot::Restore { force, .. } => {
            restore::run(&server, &config, arguments.encryption_key_file.is_some(), *force)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
