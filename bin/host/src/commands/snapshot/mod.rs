//! `corten snapshot`.

mod access;
mod list;
pub(super) mod replacement;
mod restore;
pub(super) mod save;
pub(super) mod server_dir;

use anyhow::ensure;
use corten_backup::Location;
use corten_cli::Output;
use corten_cli::connection::Remote;

use access::SnapshotAccess;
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
        remote: Remote,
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
        remote: Remote,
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
        #[command(flatten)]
        intent: replacement::Intent,
    },
}

pub(super) fn run(command: &Snapshot) -> anyhow::Result<()> {
    let _ = corten_base::crypto_provider().install_default();
    match command {
        Snapshot::Save { file, remote, access, .. } if remote.is_given() => {
            save::from_remote(remote, &access.resolve(Some(file), None)?)?;
        }
        Snapshot::Save { file, server, access, .. } => {
            let server = server.load()?;
            save::run(&server, &access.resolve(Some(file), Some(&server))?)?;
        }
        Snapshot::List { directory, remote, access, output, .. } if remote.is_given() => {
            let is_alone = directory.is_none() && access.is_empty();
            ensure!(
                is_alone,
                "with a kubeconfig, the server lists its scheduled snapshots: omit LOCATION and the --snapshot options"
            );
            list::from_remote(remote, *output)?;
        }
        Snapshot::List { directory, server, access, output, .. } => {
            let server = server.load()?;
            list::run(&server, &access.resolve(directory.as_ref(), Some(&server))?, directory.is_none(), *output)?;
        }
        Snapshot::Restore { file, server: arguments, access, intent } => {
            let server = arguments.load()?;
            let config = access.resolve(Some(file), Some(&server))?;
            restore::run(&server, &config, arguments.encryption_key_file.is_some(), intent)?;
        }
    }
    Ok(())
}
