//! `corten snapshot list`.

use corten_backup::{Destination, ScheduleStatus};
use corten_roles::BackupConfig;
use serde::Serialize;

use super::server_dir::ServerDir;
use crate::commands::Output;
use crate::control;

#[derive(Serialize)]
struct Row {
    /// The argument for `corten snapshot restore`.
    location: String,
    size: u64,
    modified: String,
}

/// `is_scheduled` is whether the directory is that of the server's schedule.
pub(super) fn run(server: &ServerDir, config: &BackupConfig, is_scheduled: bool, output: Output) -> anyhow::Result<()> {
    if is_scheduled && let Some(error) = schedule_error(server) {
        eprintln!("warning: the last scheduled snapshot failed: {error}");
    }
    let directory = &config.schedule.location;
    let files = Destination::open(directory, &config.schedule.s3)?.list()?;
    let rows = files.iter().map(|file| Row {
        location: directory.join(&file.name).to_string(),
        size: file.size,
        modified: format!("{:.0}", file.modified),
    });
    if output == Output::Json {
        say!("{}", serde_json::to_string_pretty(&rows.collect::<Vec<_>>())?);
    } else if files.is_empty() {
        eprintln!("There are no snapshots in {directory}.");
    } else {
        say!("{:20}  {:>12}  LOCATION", "SAVED", "BYTES");
        for Row { location, size, modified } in rows {
            say!("{modified:20}  {size:>12}  {}", location.replace(char::is_control, " "));
        }
    }
    Ok(())
}

/// Returns nothing if the server does not run.
fn schedule_error(server: &ServerDir) -> Option<String> {
    let request = http::Request::get(format!("/corten/v1/{}", BackupConfig::STATUS)).body(Vec::new()).ok()?;
    let status = control::query(server.run_dir.as_ref()?, async |client| Ok(client.request(request).await?));
    status.ok().and_then(|status: ScheduleStatus| status.error)
}
