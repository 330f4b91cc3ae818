//! `top`: reads the processes from `/proc`, with the image's `sh` and `cat`.

use anyhow::{Context, ensure};
use clap::Args;
use tokio::io::AsyncReadExt;

use super::ps::print_table;
use crate::cluster::{Cluster, exit_code};
use crate::object::{Kind, pods};

/// Prints a separator, the status, another separator and the command line of each process but itself.
const SCRIPT: &str = r#"for p in /proc/[0-9]*; do
  [ "$p" = /proc/$$ ] || { printf '\036'; cat "$p/status"; printf '\037'; cat "$p/cmdline"; } 2>/dev/null
done; cat /dev/null"#;
const MAX_BYTES: u64 = 16 << 20;

#[derive(Args)]
pub(super) struct Arguments {
    /// Services to show [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

pub(super) async fn run(arguments: &Arguments, cluster: &Cluster) -> anyhow::Result<()> {
    super::require_services(cluster, &arguments.services).await?;
    let mut running = cluster.list(&[Kind::Pod]).await?;
    running.retain(|pod| pods::is_selected(pod, &arguments.services) && pods::is_running(pod));
    let mut rows = Vec::new();
    let mut failures = Vec::new();
    for pod in &running {
        match read(cluster, pod.name()).await {
            Ok(text) => rows.extend(text.split('\x1e').filter_map(|process| row(pod.name(), process))),
            Err(error) => failures.push(format!("{}: {error:#}", pod.name())),
        }
    }
    print_table(["NAME", "UID", "PID", "PPID", "STATE", "CMD"], rows);
    ensure!(failures.is_empty(), "cannot list all processes; the images need `sh` and `cat`\n{}", failures.join("\n"));
    Ok(())
}

async fn read(cluster: &Cluster, pod: &str) -> anyhow::Result<String> {
    let mut process = cluster.exec(pod, &["sh", "-c", SCRIPT].map(str::to_owned), None, false).await?;
    let status = process.take_status().context("the connection has no status stream")?;
    let mut bytes = Vec::new();
    process.stdout().context("the connection has no output")?.take(MAX_BYTES).read_to_end(&mut bytes).await?;
    ensure!((bytes.len() as u64) < MAX_BYTES, "the list is larger than {} MiB", MAX_BYTES >> 20);
    let code = exit_code(status.await)?;
    ensure!(code == 0, "the script exited with code {code}");
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns `None` for a process that has exited meanwhile.
fn row(pod: &str, process: &str) -> Option<[String; 6]> {
    let (status, command) = process.split_once('\x1f')?;
    let field = |key: &str| status.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next());
    let command = match command.replace(char::is_control, " ").trim_end() {
        "" => format!("[{}]", field("Name:")?.replace(char::is_control, " ")),
        words => words.to_owned(),
    };
    Some([pod, field("Uid:")?, field("Pid:")?, field("PPid:")?, field("State:")?, &command].map(str::to_owned))
}
