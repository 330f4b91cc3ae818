//! `corten store`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use corten_admin_api::routes::ROTATE_KEY;
use corten_base::Clock;
use corten_cli::{Output, block_on, control};
use corten_store::offline::{self, Report};
use corten_store::{Damage, OpenError};
use serde::Serialize;
use serde::de::IgnoredAny;

use super::snapshot::server_dir::{ServerArguments, ServerDir, State};
use crate::instance::DataLock;

/// A rotation rewrites all data.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const ETCD_REMEDY: &str = "use etcd's own tools";

#[derive(clap::Subcommand)]
pub(super) enum Store {
    /// Check every file of the store without changing it; the exit status is 1 if any is damaged
    Verify {
        #[command(flatten)]
        server: ServerArguments,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Output,
    },
    /// Make the damaged store of a stopped server usable; writes after the damage are lost
    Repair {
        #[command(flatten)]
        server: ServerArguments,
    },
    /// Encrypt the data of a running server with a new key, and discard the old key
    RotateKey {
        #[command(flatten)]
        server: ServerArguments,
    },
}

/// The result of `verify`.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Verification {
    intact: bool,
    /// The last readable revision; `None` if nothing can be read.
    revision: Option<u64>,
    objects: Option<usize>,
    /// The Raft term and index of the last log entry.
    last_entry: Option<(u64, u64)>,
    /// Why the data ends at `revision`.
    damage: Option<String>,
    /// Damage that loses nothing.
    redundant_damage: Vec<String>,
}

pub(super) fn run(command: &Store) -> anyhow::Result<ExitCode> {
    match command {
        Store::Verify { server, output } => verify(&server.load()?, *output),
        Store::Repair { server } => repair(&server.load()?).map(|()| ExitCode::SUCCESS),
        Store::RotateKey { server } => rotate_key(&server.load()?).map(|()| ExitCode::SUCCESS),
    }
}

fn verify(server: &ServerDir, output: Output) -> anyhow::Result<ExitCode> {
    server.require_store(ETCD_REMEDY)?;
    let report = match offline::verify(&server.store) {
        Err(error @ (OpenError::Unrecoverable(_) | OpenError::Key { .. })) => Err(error),
        result => Ok(result?),
    };
    let verification = match &report {
        Ok(report) => Verification {
            intact: report.damage.is_none() && report.redundant.is_empty(),
            revision: Some(report.revision),
            objects: Some(report.keys),
            last_entry: Some(report.last_entry),
            damage: report.damage.as_ref().map(Damage::to_string),
            redundant_damage: report.redundant.iter().map(Damage::to_string).collect(),
        },
        Err(error) => Verification { damage: Some(error.to_string()), ..Verification::default() },
    };
    match (output, &report) {
        (Output::Json, _) => say!("{}", serde_json::to_string_pretty(&verification)?),
        (Output::Text, Ok(report)) => {
            say!("{}{}", findings(report), advice(report));
            if let (true, (term, index)) = (report.has_peers, report.last_entry) {
                say!("The log ends at term {term}, index {index}.");
            }
        }
        (Output::Text, Err(error)) => say!("damaged: {error}"),
    }
    Ok(if verification.intact { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn repair(server: &ServerDir) -> anyhow::Result<()> {
    server.require_store(ETCD_REMEDY)?;
    let _lock = DataLock::acquire(&server.settings).context("cannot repair the store")?;
    let (report, replaced) = offline::repair(&server.store, Clock::system().now())?;
    let (findings, state) = (findings(&report), state(&report));
    let Some(replaced) = replaced else {
        if report.redundant.is_empty() {
            say!("The store is intact, with {state}. Nothing was changed.");
        } else {
            say!("{findings}Repaired without loss: the store has {state}.");
        }
        return Ok(());
    };
    say!("{findings}Kept: {state}.");
    say!("{}", loss(&report));
    if let Some(archive) = replaced.archive {
        say!("The damaged store is in {}; delete it when you no longer need it.", archive.display());
    }
    say!("Revisions continue at {}. Start the server with `corten up`.", replaced.revision);
    Ok(())
}

fn rotate_key(server: &ServerDir) -> anyhow::Result<()> {
    let State::Running(run_dir) = server.state()? else {
        bail!("the server is not running: start it with `corten up`")
    };
    let response = block_on(async {
        let connection = control::connect(&run_dir).without_limits();
        let request = connection.json::<IgnoredAny>(http::Method::POST, ROTATE_KEY.path(), &[]);
        tokio::time::timeout(ROTATION_TIMEOUT, request).await.context("the request timed out")
    });
    match response? {
        Ok(_) => {}
        Err(error) if matches!(error.code(), Some(404 | 405)) => {
            bail!("the running process is of a release without encryption: restart corten")
        }
        Err(error) => return Err(error).context("cannot rotate the key"),
    }
    if server.uses_etcd() {
        say!("The cluster's data in etcd is encrypted with a new key.");
    } else {
        say!("This server's store is encrypted with a new key, in {}.", server.store.key_file.display());
    }
    Ok(())
}

/// One line for each damaged file.
fn findings(report: &Report) -> String {
    let redundant = report.redundant.iter().map(|damage| format!("damaged, without loss: {damage}\n"));
    redundant.chain(report.damage.iter().map(|damage| format!("damaged: {damage}\n"))).collect()
}

/// Says what continuing from a damaged store loses.
pub(super) fn loss(report: &Report) -> String {
    format!(
        "Lost: every write after revision {}. Later objects are gone, and later deletions are undone.",
        report.revision
    )
}

fn state(report: &Report) -> String {
    format!("{} objects at revision {}", report.keys, report.revision)
}

fn advice(report: &Report) -> String {
    let state = state(report);
    match &report.damage {
        None if report.redundant.is_empty() => format!("The store is intact, with {state}."),
        None => format!(
            "Nothing is lost: the store has {state}. `corten store repair` or a restart \
             replaces the damaged files."
        ),
        Some(_) if report.has_peers => format!(
            "This copy ends with {state}. The other servers have the data: run `corten join --server` here, which \
             keeps the volumes."
        ),
        Some(_) => format!(
            "The readable data ends with {state}; later writes are lost. Stop the server, and run `corten store repair` \
             to continue from there, or `corten snapshot restore` if you have a newer snapshot."
        ),
    }
}
