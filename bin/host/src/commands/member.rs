//! `corten member`. Only `recover` works on this machine's files.

use anyhow::ensure;
use corten_base::Clock;
use corten_cli::ClusterDirs;
use corten_join::KnownEpoch;

use crate::instance::{self, DataLock};
use crate::machine::{self, ThisMachine};
use crate::other_servers::Survey;

#[derive(clap::Subcommand)]
pub(super) enum Member {
    #[command(flatten)]
    Client(corten_cli::member::Member),
    /// Make this stopped server the only one, after the majority of the servers was lost for good
    Recover {
        #[command(flatten)]
        dirs: ClusterDirs,
        /// Recover although the other servers still have a quorum; their later writes are lost
        #[arg(long)]
        force: bool,
    },
}

pub(super) fn run(command: &Member) -> anyhow::Result<()> {
    match command {
        Member::Client(command) => corten_cli::member::run(command, &ThisMachine),
        Member::Recover { dirs, force } => recover(dirs, *force),
    }
}

fn recover(dirs: &ClusterDirs, force: bool) -> anyhow::Result<()> {
    let (settings, run_dir) = machine::server(dirs)?;
    ensure!(
        settings.sources.all().first("datastore-endpoint").is_none(),
        "the data is in an external etcd: recover it with etcd's own tools"
    );
    if let Some(running) = instance::find(&run_dir)? {
        anyhow::bail!(
            "corten is running: stop it first with `systemctl stop corten` or `kill {}`, which leave the pods running",
            running.pid
        );
    }
    let _lock = DataLock::acquire(&settings)?;
    let store = settings.store_directory();
    if !force {
        let advice = "Start this server with `corten up` or, if that fails, `corten join --server`";
        let survey = Survey::take(&settings, &store)?;
        survey.require_no_quorum(advice)?;
        survey.require_most_current()?;
    }
    let (report, replaced) = corten_store::offline::recover(&store, Clock::system().now())?;
    if let Some(damage) = &report.damage {
        say!("damaged: {damage}\n{}", super::store::loss(&report));
    }
    KnownEpoch::load(&settings.paths.pki_dir()).forget()?;
    say!(
        "{} is now the only server, at revision {}. Start it with `corten up`.",
        settings.node.name,
        replaced.revision
    );
    if let Some(archive) = replaced.archive {
        say!("The previous files are in {}.", archive.display());
    }
    say!("On each other server that still exists, run `corten join --server`, which keeps its volumes.");
    say!("For each that is gone for good, run `kubectl delete node NAME`.");
    Ok(())
}
