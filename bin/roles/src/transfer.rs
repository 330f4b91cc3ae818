//! Gives backups, restores and moves access to this node's data.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;

use corten_agent::Agent;
use corten_config::options::file;
use corten_config::{Options, Settings};
use corten_transfer::Layout;

use crate::disk_reserve;

/// Returns the locations of a node.
pub fn transfer_layout(settings: &Settings, options: &Options) -> anyhow::Result<Layout> {
    let paths = &settings.paths;
    let existing = paths.data_dir.ancestors().find(|dir| dir.exists()).unwrap_or(&paths.data_dir);
    let (_, reserved) = disk_reserve::for_pulls(options.node_settings()?.eviction).measure(existing)?;
    Ok(Layout {
        data_dir: paths.data_dir.clone(),
        volumes_dir: paths.volumes_dir(),
        docker_dir: paths.docker_dir(),
        images_dir: paths.images_dir(),
        manifests_dir: paths.pod_manifest_path.clone(),
        config_file: options.config.clone().unwrap_or_else(|| file::DEFAULT.into()),
        pause_file: paths.pause_file(),
        cgroup_root: paths.cgroup_root.clone(),
        reserved_bytes: reserved.bytes,
    })
}

/// Cleans up after killed sessions, and serves new ones.
pub(crate) fn serve(agent: &Agent, layout: Layout) {
    if let Err(error) = corten_transfer::thaw_leftovers(&layout.pause_file) {
        tracing::error!(%error, "cannot thaw the containers that a backup has frozen");
    }
    let volumes_dir = layout.volumes_dir.clone();
    tokio::task::spawn_blocking(move || corten_transfer::remove_abandoned(&volumes_dir));
    agent.serve_transfers(Box::new(move || start(&layout)));
}

fn start(layout: &Layout) -> io::Result<tokio::net::UnixStream> {
    let (ours, theirs) = UnixStream::pair()?;
    let mut command = tokio::process::Command::from(corten_transfer::PROGRAM.command(corten_base::THIS_BINARY));
    command.arg(serde_json::to_string(layout)?);
    let mut child = command.stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).spawn()?;
    let span = tracing::debug_span!("transfer", pid = child.id());
    span.in_scope(|| tracing::debug!("started a session of a backup, a restore or a move"));
    tokio::spawn(async move {
        let status = child.wait().await;
        span.in_scope(|| tracing::debug!(?status, "the session has ended"));
    });
    ours.set_nonblocking(true)?;
    tokio::net::UnixStream::from_std(ours)
}
