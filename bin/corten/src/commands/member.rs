//! `corten member`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use corten_base::Clock;
use corten_join::KnownEpoch;
use corten_roles::members::{MEMBERS, MemberInfo};

use super::{ClusterDirs, Output};
use crate::instance::{self, DataLock};
use crate::other_servers::Survey;
use crate::{address, control};

/// Covers an election, the check of all members and the change itself.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(clap::Subcommand)]
pub(super) enum Member {
    /// List the servers, with their roles and revisions; also works without a quorum
    List {
        #[command(flatten)]
        dirs: ClusterDirs,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Output,
    },
    /// Remove another server and its node, unless the cluster would lose its quorum
    Remove {
        #[command(flatten)]
        dirs: ClusterDirs,
        /// Name or ID of the server
        name: String,
    },
    /// Make this stopped server the only one, after the majority of the servers was lost for good
    Recover {
        #[command(flatten)]
        dirs: ClusterDirs,
        /// Recover although the other servers still have a quorum; their later writes are lost
        #[arg(long)]
        force: bool,
    },
}

pub(super) fn run(command: &Member) -> anyhow::Result<ExitCode> {
    match command {
        Member::List { dirs, output } => list(dirs, *output),
        Member::Remove { dirs, name } => remove(dirs, name),
        Member::Recover { dirs, force } => recover(dirs, *force),
    }?;
    Ok(ExitCode::SUCCESS)
}

fn list(dirs: &ClusterDirs, output: Output) -> anyhow::Result<()> {
    let request = http::Request::get(format!("/corten/v1/{MEMBERS}")).body(Vec::new())?;
    let members: Vec<MemberInfo> =
        control::query(&dirs.running_server()?.1, async |client| client.request(request).await.map_err(explain))?;
    if output == Output::Json {
        say!("{}", serde_json::to_string_pretty(&members)?);
        return Ok(());
    }
    let width = members.iter().map(|member| member.name.len()).fold("NAME".len(), usize::max) + 2;
    say!("{:width$}{:18}{:23}{:13}{:18}{:9}PROBLEM", "NAME", "ID", "ADDRESS", "ROLE", "REVISION", "VERSION");
    for MemberInfo { name, id, address, role, revision, version, error } in members {
        let (address, revision) =
            (address.to_string(), revision.map_or("-".to_owned(), |revision| revision.to_string()));
        let (version, error) = (version.unwrap_or("-".to_owned()), error.unwrap_or_default());
        let line = format!("{name:width$}{id:18}{address:23}{role:13}{revision:18}{version:9}{error}");
        say!("{}", line.replace(char::is_control, " ").trim_end());
    }
    Ok(())
}

fn remove(dirs: &ClusterDirs, name: &str) -> anyhow::Result<()> {
    ensure!(address::check_node_name(name).is_ok(), "{name:?} is not a server's name: see `corten member list`");
    let request = http::Request::delete(format!("/corten/v1/{MEMBERS}/{name}")).body(Vec::new())?;
    let remove = async |client: &kube::Client| client.request_text(request).await.map_err(explain);
    control::query_within(REMOVE_TIMEOUT, &dirs.running_server()?.1, remove)
        .with_context(|| format!("cannot remove {name}"))?;
    say!("removed {name}");
    eprintln!(
        "That machine still has its volumes and the cluster's keys. There, `corten join --server` adds it again, and \
         `corten reset` deletes both."
    );
    Ok(())
}

fn recover(dirs: &ClusterDirs, force: bool) -> anyhow::Result<()> {
    let (settings, run_dir) = dirs.server()?;
    ensure!(
        settings.options().first("datastore-endpoint").is_none(),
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
    KnownEpoch::load(&settings.pki_dir()).forget()?;
    say!(
        "{} is now the only server, at revision {}. Start it with `corten up`.",
        settings.node_name,
        replaced.revision
    );
    if let Some(archive) = replaced.archive {
        say!("The previous files are in {}.", archive.display());
    }
    say!("On each other server that still exists, run `corten join --server`, which keeps its volumes.");
    say!("For each that is gone for good, run `kubectl delete node NAME`.");
    Ok(())
}

/// The server's messages have the cause and the remedy.
fn explain(error: kube::Error) -> anyhow::Error {
    match error {
        kube::Error::Api(status) => anyhow!(status.message),
        error => error.into(),
    }
}
