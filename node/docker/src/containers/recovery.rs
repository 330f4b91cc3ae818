//! Containers across a stop and a start of the daemon.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use corten_base::try_blocking;
use futures::future::join_all;

use super::container::Container;
use super::record::{self, Record, Status};
use super::{Containers, directory, health, lifecycle, remove};
use crate::config::Config;
use crate::error::{Error, Result};
use crate::records;

/// Whether there is anything to recover.
pub(crate) fn any_exist(config: &Config) -> bool {
    let dirs = [directory(config), config.engine.run_dir.join("pods"), config.build_engine.run_dir.join("pods")];
    dirs.iter().any(|dir| fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()))
}

/// Loads the containers, adopts those that run, records the exits that were missed, and applies the restart policies.
pub(crate) async fn recover(containers: &Arc<Containers>) -> Result<()> {
    let (engine, shared) = (&containers.engine, Arc::clone(containers));
    try_blocking(move || load(&shared)).await?;
    // Watched before they are listed, so that no exit in between is missed.
    engine.adopt().await?;
    let (mut pods, loaded) = (engine.list().await?, containers.all());
    let (mut running, mut ended) = (Vec::new(), Vec::new());
    for container in &loaded {
        let Some(run) = container.status().run().map(str::to_owned) else { continue };
        let pod = pods.iter().position(|pod| pod.uid == run).map(|index| pods.swap_remove(index));
        let exit = pod.as_ref().and_then(|pod| pod.containers.first()?.exit.clone());
        match pod.filter(|pod| !pod.broken && !pod.containers.is_empty() && exit.is_none()) {
            Some(pod) => running.push((container, container.snapshot(), pod.netns)),
            None => ended.push(lifecycle::on_exit(Arc::clone(containers), Arc::clone(container), run, exit)),
        }
    }
    // The remaining pods belong to runs that had ended, or whose start was not recorded.
    join_all(pods.iter().map(|pod| lifecycle::remove_pod(containers, &pod.uid))).await;
    let members = running
        .iter()
        .map(|(container, record, netns)| (record.member(&container.dir, netns.as_deref()), &record.attachments));
    containers.networks.adopt(&members.collect::<Vec<_>>()).await;
    for (container, _, netns) in running {
        container.run.lock().netns = netns;
        health::monitor(containers, container);
    }
    let stopped: Vec<_> = loaded.iter().filter(|container| container.status().run().is_none()).collect();
    join_all(ended).await;
    for container in stopped {
        let _guard = container.operation.lock().await;
        let Record { state, host_config, .. } = container.snapshot();
        if state.starts_with_daemon(&host_config.restart_policy) {
            {
                let state = &mut container.record.lock().state;
                (state.status, state.stopped_by_user) = (Status::Restarting, false);
            }
            tokio::spawn(lifecycle::restart_after(Arc::clone(containers), Arc::clone(container), Duration::ZERO));
        } else if host_config.auto_remove && state.status == Status::Exited {
            remove::remove_or_log(containers, container).await;
        }
    }
    lifecycle::watch_exits(containers);
    Ok(())
}

/// Reads the records, and deletes the directories that a crash left without one. Blocks.
fn load(containers: &Containers) -> Result<()> {
    let dir = &containers.dir;
    for entry in fs::read_dir(dir).map_err(Error::io(format_args!("read {}", dir.display())))?.flatten() {
        let (id, path) = (entry.file_name().to_string_lossy().into_owned(), entry.path().join(record::FILE));
        // The record of a container with AutoRemove is not synced, so it may be empty after a power loss.
        let is_empty = path.metadata().is_ok_and(|metadata| metadata.len() == 0);
        let loaded = match if is_empty { Ok(None) } else { records::load::<Record>(&path) } {
            Ok(Some(record)) => register(containers, record),
            Ok(None) => remove::delete_files(containers, &id, &[]),
            Err(error) => Err(error),
        };
        if let Err(error) = loaded {
            tracing::warn!(container = id, %error, "cannot load a container; its files are kept");
            containers.volumes.unknown_users.lock().push(entry.path());
        }
    }
    Ok(())
}

fn register(containers: &Containers, record: Record) -> Result<()> {
    if record.version > record::VERSION {
        return Err(Error::internal(format!("a newer release wrote it, in format {}", record.version)));
    }
    for name in record.mounts.iter().filter_map(|mount| mount.volume()) {
        containers.volumes.adopt(name, &record.id);
        if record.state.status.run().is_some() {
            containers.volumes.adopt_mount(name, &record.id);
        }
    }
    containers.reserve_name(&record.name, &record.id)?;
    let (id, dir) = (record.id.clone(), containers.dir.join(&record.id));
    containers.index.lock().by_id.insert(id, Container::new(record, dir));
    Ok(())
}

/// Stops all containers gracefully, without suspending their restart policies.
pub(crate) async fn stop_all(containers: &Arc<Containers>) {
    containers.is_stopping.store(true, Ordering::Relaxed);
    let stop = |container: Arc<Container>| async move {
        if let Err(error) = lifecycle::terminate(containers, &container, None, None, false).await {
            tracing::warn!(%error, "cannot stop a container");
        }
        // Waits for an automatic removal.
        drop(container.operation.lock().await);
    };
    join_all(containers.all().into_iter().map(stop)).await;
}
