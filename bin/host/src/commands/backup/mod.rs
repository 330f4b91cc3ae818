//! `corten backup`.

pub(super) mod access;
mod restore;

use anyhow::Context;
use corten_cli::{Output, control};
use corten_cluster_backup::{Access, Cluster, Retention};
use corten_config::Options;

use super::snapshot;
use access::{RepositoryArguments, Server};

#[derive(clap::Subcommand)]
pub(super) enum Backup {
    /// Back up all objects, volumes and images of the cluster; fails if something could not be read
    Create {
        #[command(flatten)]
        repository: RepositoryArguments,
        /// Keep it until it is unpinned, whatever the retention
        #[arg(long)]
        pin: bool,
        /// Also apply the retention, verify the repository if that is due, and print the outcome as JSON
        #[arg(long, hide = true)]
        scheduled: bool,
    },
    /// List the backups, oldest first, or what one of them has and lacks
    List {
        /// An ID, or latest
        #[arg(value_name = "ID")]
        id: Option<String>,
        #[command(flatten)]
        repository: RepositoryArguments,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Output,
    },
    /// Read all data in the repository, and check that it is intact
    Verify {
        #[command(flatten)]
        repository: RepositoryArguments,
    },
    /// Keep a backup until it is unpinned, whatever the retention
    Pin(Pin),
    /// Let the retention apply to a pinned backup again
    Unpin(Pin),
    /// Delete this cluster's backups that the backup-keep options do not keep, and free their space
    Prune {
        #[command(flatten)]
        repository: RepositoryArguments,
        /// Only print the backups that would be deleted
        #[arg(long)]
        dry_run: bool,
    },
    /// Restore the whole cluster on a stopped or new machine, or a namespace, claim or node in the running cluster
    Restore(restore::Arguments),
}

#[derive(clap::Args)]
pub(super) struct Pin {
    /// An ID from `corten backup list`, or latest
    #[arg(value_name = "ID")]
    id: String,
    #[command(flatten)]
    repository: RepositoryArguments,
}

pub(super) fn run(command: &Backup) -> anyhow::Result<()> {
    match command {
        Backup::Create { repository, pin, scheduled } => {
            let run = || {
                let server = repository.load()?;
                server.require_active()?;
                let access = server.access()?;
                let cluster = server.cluster()?;
                corten_cluster_backup::record_attempt(&cluster, create(&server, &cluster, &access, *pin, *scheduled))
            };
            if *scheduled { corten_cluster_backup::report_attempt(run()) } else { run() }?;
        }
        Backup::List { id, repository, output } => {
            let server = repository.load()?;
            corten_cluster_backup::list(&server.open()?, id.as_deref(), server.cluster_id().as_deref(), *output)?;
        }
        Backup::Verify { repository } => {
            let server = repository.load()?;
            corten_cluster_backup::verify(&server.open()?, server.cluster_if_running()?.as_ref())?;
        }
        Backup::Pin(Pin { id, repository }) | Backup::Unpin(Pin { id, repository }) => {
            let (server, is_pinned) = (repository.load()?, matches!(command, Backup::Pin(_)));
            corten_cluster_backup::pin(&server.open()?, id, server.cluster_id().as_deref(), is_pinned)?;
        }
        Backup::Prune { repository, dry_run } => {
            let server = repository.load()?;
            server.require_active()?;
            let id = server
                .cluster_id()
                .context("this machine has no cluster: run this on the server whose backups these are")?;
            let cluster = server.cluster_if_running()?;
            corten_cluster_backup::prune(&server.open()?, cluster.as_ref(), &id, retention(&server.options), *dry_run)?;
        }
        Backup::Restore(arguments) => restore::run(arguments)?,
    }
    Ok(())
}

fn create(server: &Server, cluster: &Cluster, access: &Access, pin: bool, is_scheduled: bool) -> anyhow::Result<()> {
    let Server { options, .. } = server;
    let id = server.cluster_id().context("cannot read the cluster's CA")?;
    let repository = server.open_or_create(access, &cluster.backups()?)?;
    let create = || {
        let run_dir = server.running()?.context("the server has stopped")?;
        let snapshot = snapshot::save::download(async || Ok(control::connect(run_dir)))?;
        corten_cluster_backup::create(cluster, &id, &repository, snapshot, options.backup_max_pause, pin)
    };
    match is_scheduled {
        true => corten_cluster_backup::run_scheduled(
            &repository,
            cluster,
            &id,
            retention(options),
            options.backup_verify_interval,
            create,
        ),
        false => create(),
    }
}

fn retention(options: &Options) -> Retention {
    Retention {
        hourly: options.backup_keep_hourly,
        daily: options.backup_keep_daily,
        weekly: options.backup_keep_weekly,
    }
}
