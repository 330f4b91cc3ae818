//! `corten snapshot save`.

use std::io::{BufReader, Read, Write};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use corten_admin_api::routes::SNAPSHOT;
use corten_backup::Destination;
use corten_base::Clock;
use corten_cli::connection::Remote;
use corten_cli::control;
use corten_client::Connection;
use corten_config::cluster::{CACHE_FILE, Cache};
use corten_config::options::BackupConfig;
use corten_store::{Backup, offline};
use futures::StreamExt;
use http_body_util::BodyExt;
use tokio::runtime::Runtime;

use super::server_dir::{ServerDir, State};
use crate::cluster_files;

/// Time that the server may take to send the next part of a snapshot.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn run(server: &ServerDir, config: &BackupConfig) -> anyhow::Result<()> {
    save(config, || match server.state()? {
        State::Running(run_dir) => download(async || Ok(control::connect(&run_dir))),
        State::Stopped(_lock) => {
            server.require_store("start the server with `corten up` to save a snapshot")?;
            let (mut backup, is_current) = offline::backup(&server.store, Clock::system().now())?;
            if !is_current {
                eprintln!("warning: this server is stopped, so the snapshot lacks the other servers' later writes");
            }
            backup.files = cluster_files::collect(&server.settings, &server.options)?;
            backup.files.insert(CACHE_FILE.to_owned(), Cache::of(server.cache.document.clone()).encode().into());
            if cluster_files::fixed_options(&server.settings).0.is_empty() {
                eprintln!("warning: the cluster's options are unknown: pass them to `corten up` after a restore");
            }
            Ok(backup)
        }
    })
}

/// Saves a snapshot of the cluster of a kubeconfig.
pub(super) fn from_remote(remote: &Remote, config: &BackupConfig) -> anyhow::Result<()> {
    save(config, || download(async || remote.connect().await))
}

fn save(config: &BackupConfig, take: impl FnOnce() -> anyhow::Result<Backup>) -> anyhow::Result<()> {
    let (file, passphrase) = (&config.schedule.location, config.passphrase()?);
    let (directory, name) = file.split()?;
    let destination = Destination::open(&directory, &config.schedule.s3)?;
    let backup = take()?;
    let mut content = |output: &mut dyn Write| Ok(backup.write(output, passphrase.as_deref())?);
    let verify = |input: &mut dyn Read| {
        let read = Backup::read(input, passphrase.as_deref())?;
        ensure!((read.revision(), read.keys()) == (backup.revision(), backup.keys()), "it has other content");
        Ok(())
    };
    let size = destination.save(&name, &mut content, &verify)?;
    say!("Saved {file}: {} objects at revision {}, {size} bytes.", backup.keys(), backup.revision());
    if passphrase.is_none() {
        say!("It has no passphrase: anyone who can read it gets all Secrets and the cluster's keys.");
    }
    say!("Volume data, images and registry content are not included.");
    Ok(())
}

pub(in crate::commands) fn download(
    connect: impl AsyncFnOnce() -> anyhow::Result<Connection>,
) -> anyhow::Result<Backup> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let connection = runtime.block_on(connect())?;
    read(&runtime, &connection).context("cannot get a snapshot from the server")
}

fn read(runtime: &Runtime, connection: &Connection) -> anyhow::Result<Backup> {
    let (head, body) = match wait(runtime, connection.stream(http::Method::GET, SNAPSHOT.path(), &[]))? {
        Err(error) if error.code() == Some(404) => {
            bail!("the running process is of a release without snapshots: stop it with `corten down`, and try again")
        }
        response => response?.into_parts(),
    };
    for warning in head.headers.get_all(http::header::WARNING) {
        eprintln!("warning: {}", warning.to_str()?.trim_start_matches("299 - ").trim_matches('"'));
    }
    let mut chunks = body.into_data_stream();
    let mut next = || wait(runtime, chunks.next()).and_then(|chunk| Ok(chunk.transpose()?));
    let chunks = std::iter::from_fn(|| next().map_err(std::io::Error::other).transpose());
    let mut input = BufReader::new(corten_image::ChunkReader::new(chunks));
    Backup::read(&mut input, None).map_err(|error| anyhow!("the download failed: {error}"))
}

fn wait<T>(runtime: &Runtime, future: impl Future<Output = T>) -> anyhow::Result<T> {
    runtime.block_on(async { tokio::time::timeout(STALL_TIMEOUT, future).await }).context("the request timed out")
}
