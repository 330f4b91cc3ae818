//! `corten snapshot list`.

use corten_admin_api::routes::SNAPSHOT_SCHEDULE;
use corten_admin_api::snapshots::SnapshotFile;
use corten_cli::connection::Remote;
use corten_cli::status::snapshot_error;
use corten_cli::{Output, control, printable};
use corten_config::options::BackupConfig;

use super::server_dir::ServerDir;

/// `is_scheduled` is whether the directory is that of the server's schedule.
pub(super) fn run(server: &ServerDir, config: &BackupConfig, is_scheduled: bool, output: Output) -> anyhow::Result<()> {
    if let Some(run_dir) = server.run_dir.as_ref().filter(|_| is_scheduled) {
        // The server need not run.
        warn(control::query(run_dir, async |connection| Ok(snapshot_error(connection).await)).ok().flatten());
    }
    print(&config.list()?, &config.schedule.location.to_string(), output)
}

/// Lists the scheduled snapshots as a server sees them.
pub(super) fn from_remote(remote: &Remote, output: Output) -> anyhow::Result<()> {
    let files: Vec<SnapshotFile> = remote.run(async |connection| {
        warn(snapshot_error(connection).await);
        Ok(connection.get(&format!("{SNAPSHOT_SCHEDULE}/files")).await?)
    })?;
    print(&files, "the server's snapshot-dir", output)
}

fn warn(error: Option<String>) {
    if let Some(error) = error {
        eprintln!("warning: the last scheduled snapshot failed: {}", printable(&error));
    }
}

fn print(files: &[SnapshotFile], directory: &str, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        say!("{}", serde_json::to_string_pretty(files)?);
    } else if files.is_empty() {
        eprintln!("There are no snapshots in {directory}.");
    } else {
        say!("{:20}  {:>12}  LOCATION", "SAVED", "BYTES");
        for SnapshotFile { location, size, modified } in files {
            say!("{:20}  {size:>12}  {}", printable(modified), location.replace(char::is_control, " "));
        }
    }
    Ok(())
}
