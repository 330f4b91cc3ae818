//! Output of the `list`, `ps` and `events` commands.

use anyhow::{Context, ensure};
use corten_runtime::Usage;
use corten_runtime::oci::{State, Status};
use serde_json::{Value, json};

#[derive(Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Format {
    #[default]
    Table,
    Json,
}

pub(super) fn containers(all: &[State], format: Format, quiet: bool) -> anyhow::Result<()> {
    match format {
        _ if quiet => all.iter().for_each(|state| say!("{}", state.id)),
        Format::Json => say!("{}", serde_json::to_string(all)?),
        Format::Table => {
            say!("{:<24} {:<8} {:<8} BUNDLE", "ID", "PID", "STATUS");
            for State { id, pid, status, bundle, .. } in all {
                say!("{id:<24} {pid:<8} {:<8} {}", status_name(*status), bundle.display());
            }
        }
    }
    Ok(())
}

fn status_name(status: Status) -> &'static str {
    match status {
        Status::Creating => "creating",
        Status::Created => "created",
        Status::Running => "running",
        Status::Paused => "paused",
        Status::Stopped => "stopped",
    }
}

/// Prints the PIDs as JSON, or the matching lines of `ps`.
pub(super) fn processes(all: &[i32], format: Format, options: &[String]) -> anyhow::Result<()> {
    if format == Format::Json {
        say!("{}", serde_json::to_string(all)?);
        return Ok(());
    }
    let default_options = ["-ef".to_owned()];
    let options = if options.is_empty() { &default_options[..] } else { options };
    let output = std::process::Command::new("ps").args(options).output().context("cannot run ps")?;
    ensure!(output.status.success(), "ps: {}", String::from_utf8_lossy(&output.stderr).trim());
    let text = String::from_utf8_lossy(&output.stdout);
    let mut lines = text.lines();
    let title = lines.next().unwrap_or_default();
    let column =
        title.split_whitespace().position(|name| name == "PID").context("the output of ps has no PID column")?;
    say!("{title}");
    let pid = |line: &str| line.split_whitespace().nth(column).and_then(|text| text.parse::<i32>().ok());
    lines.filter(|line| pid(line).is_some_and(|pid| all.contains(&pid))).for_each(|line| say!("{line}"));
    Ok(())
}

/// Returns a container's resource usage in runc's stats format.
pub(super) fn usage(id: &str, usage: &Usage) -> Value {
    json!({"type": "stats", "id": id, "data": {
        "cpu": {
            "usage": {"total": usage.cpu_nanos, "user": usage.user_nanos, "kernel": usage.system_nanos},
            "throttling": {
                "periods": usage.periods,
                "throttledPeriods": usage.throttled_periods,
                "throttledTime": usage.throttled_nanos,
            },
        },
        "memory": {"cache": usage.cache, "usage": {"usage": usage.memory}, "swap": {"usage": usage.swap}},
        "pids": {"current": usage.processes},
    }})
}
