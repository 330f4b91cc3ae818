//! Removes and prunes containers.

use std::sync::Arc;

use corten_base::{blocking, try_blocking};
use serde_json::json;

use super::container::Container;
use super::mounts::Source;
use super::record::{self, Status};
use super::{Containers, lease_name, lifecycle, rootfs};
use crate::error::{Error, Result};
use crate::http::{Request, Response, response};
use crate::records;

pub(super) async fn handle(
    containers: &Arc<Containers>,
    container: Arc<Container>,
    request: Request,
) -> Result<Response> {
    if request.flag("link") {
        return Err(Error::internal("Conflict, cannot remove the default link name of the container"));
    }
    if request.flag("force") {
        lifecycle::terminate(containers, &container, Some(libc::SIGKILL), None, true).await?;
    }
    // The kill removes a container with AutoRemove.
    if let Ok(_guard) = container.lock().await {
        let status = container.status();
        if status.is_active() {
            let (name, status) = (container.record.lock().name.clone(), status.name());
            return Err(Error::conflict(format!(
                "cannot remove container {name:?}: container is {status}: stop the container before removing or force remove"
            )));
        }
        remove(containers, &container, request.flag("v")).await?;
    }
    Ok(response::no_content())
}

pub(super) async fn prune(containers: &Arc<Containers>, request: Request) -> Result<Response> {
    let filters = request.filters(&["label", "label!", "until"])?;
    let until = filters.until(containers.now())?;
    let (mut deleted, mut reclaimed) = (Vec::new(), 0);
    for container in containers.all() {
        let Ok(_guard) = container.lock().await else { continue };
        let record = container.snapshot();
        let is_selected =
            until.is_none_or(|until| record.created < until) && filters.matches_labels(&record.config.labels);
        if is_selected && !record.state.status.is_active() {
            let upper = rootfs::upper_dir(&container.dir);
            reclaimed += blocking(move || records::size_of_dir(&upper)).await?;
            remove(containers, &container, false).await?;
            deleted.push(record.id);
        }
    }
    containers.events.emit_prune("container", reclaimed);
    Ok(response::json(
        &json!({"ContainersDeleted": (!deleted.is_empty()).then_some(deleted), "SpaceReclaimed": reclaimed}),
    ))
}

/// The automatic removal, with anonymous volumes. The caller holds the operation lock.
pub(super) async fn remove_or_log(containers: &Arc<Containers>, container: &Container) {
    if let Err(error) = remove(containers, container, true).await {
        tracing::warn!(container = container.id, %error, "cannot remove a container");
    }
}

/// Removes a stopped container whose operation lock the caller holds. Files that cannot be deleted are left for the next
/// start of the daemon.
async fn remove(containers: &Arc<Containers>, container: &Container, with_volumes: bool) -> Result<()> {
    container.record.lock().state.status = Status::Removing;
    let record = container.snapshot();
    let anonymous = record.mounts.iter().filter_map(|mount| match &mount.source {
        Source::Volume { name, is_anonymous: true, .. } if with_volumes => Some(name.clone()),
        _ => None,
    });
    let (shared, id, anonymous) = (Arc::clone(containers), container.id.clone(), anonymous.collect::<Vec<_>>());
    container.pending.lock().clear();
    let files = container.files.write().await;
    let result = try_blocking(move || delete_files(&shared, &id, &anonymous)).await;
    drop(files);
    containers.index.lock().by_id.remove(&container.id);
    containers.release_name(&record.name);
    containers.execs.remove_all_of(&container.id);
    container.emit(&containers.events, "destroy", &[]);
    container.notify(true);
    result
}

/// Deletes the files of a complete or partial container. The record goes first and the directory last, so that a later
/// process finishes the job after a crash. Blocks.
pub(super) fn delete_files(containers: &Containers, id: &str, anonymous_volumes: &[String]) -> Result<()> {
    let dir = containers.dir.join(id);
    let _ = std::fs::remove_file(dir.join(record::FILE));
    containers.volumes.release(id, anonymous_volumes);
    containers.config.store.leases().release(&lease_name(id))?;
    records::remove_dir(&dir)
}
