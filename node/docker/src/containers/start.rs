//! Starts a container: a new pod, its network, then the process.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_base::{blocking, try_blocking};
use corten_runtime::{ContainerOptions, ContainerSpec, ImageLayers, Mount, SharedMemory};

use super::container::{Container, Run};
use super::record::{Record, Status};
use super::{Containers, attach, health, remove, rootfs, spec};
use crate::error::{Error, Result};
use crate::networks::Mode;
use crate::time;

const SHM: &str = "/dev/shm";

/// Starts a container and resets its restart policy. Returns false if it is running already.
pub(super) async fn by_user(containers: &Arc<Containers>, container: &Arc<Container>) -> Result<bool> {
    let _guard = container.lock().await?;
    match container.status() {
        status if status.is_paused() => {
            return Err(Error::conflict("cannot start a paused container, try unpause instead"));
        }
        status if status.is_active() => return Ok(false),
        _ => {}
    }
    {
        let state = &mut container.record.lock().state;
        (state.restart_count, state.short_runs, state.stopped_by_user) = (0, 0, false);
    }
    start_locked(containers, container).await.map(|()| true)
}

/// Starts a container whose operation lock the caller holds. A failure is recorded in its state.
pub(super) async fn start_locked(containers: &Arc<Containers>, container: &Arc<Container>) -> Result<()> {
    let run = format!("{}-{}", container.id, containers.config.random.suffix(6));
    let Err(error) = Box::pin(launch(containers, container, &run)).await else { return Ok(()) };
    if let Err(error) = containers.engine.remove_pod(&run).await {
        tracing::warn!(container = container.id, %error, "cannot clean up after a failed start");
    }
    release_resources(containers, container).await;
    let auto_remove = {
        let mut record = container.record.lock();
        (record.state.exit_code, record.state.error) = (exit_code_of(&error), error.message.clone());
        if record.state.status == Status::Restarting {
            record.state.status = Status::Exited;
        }
        record.host_config.auto_remove
    };
    container.pending.lock().clear();
    container.save_or_log().await;
    if auto_remove {
        remove::remove_or_log(containers, container).await;
    }
    Err(error)
}

/// Returns the container that a run belongs to.
pub(super) fn container_of(run: &str) -> &str {
    run.split_once('-').map_or(run, |(id, _)| id)
}

/// Releases the network and the volumes of a container that has exited or failed to start.
pub(super) async fn release_resources(containers: &Arc<Containers>, container: &Container) {
    if container.record.lock().mounts.iter().any(|mount| mount.volume().is_some()) {
        let (containers, id) = (Arc::clone(containers), container.id.clone());
        let _ = blocking(move || containers.volumes.release_mounts(&id)).await;
    }
    let mut attachments = container.record.lock().attachments.clone();
    containers.networks.stop(&container.id, &mut attachments).await;
    container.record.lock().attachments = attachments;
}

/// The shell's exit codes for a program that cannot be found or run.
pub(super) fn exit_code_of(error: &Error) -> i32 {
    let has = |texts: &[&str]| texts.iter().any(|text| error.message.to_lowercase().contains(text));
    if has(&["executable file not found", "no such file or directory", "not a directory"]) {
        127
    } else if has(&["permission denied", "is a directory"]) {
        126
    } else {
        128
    }
}

async fn launch(containers: &Arc<Containers>, container: &Arc<Container>, run: &str) -> Result<()> {
    let (engine, record) = (&containers.engine, container.snapshot());
    let _files = container.files.write().await;
    let (pod, mut pod_options) = spec::pod(&record, run);
    let mut network_dir = container.dir.clone();
    if let Mode::Container(name) = record.attachments.mode() {
        let (other, pid) = running_peer(containers, container, name, "network")?;
        pod_options.network_namespace = Some(format!("/proc/{pid}/ns/net").into());
        network_dir.clone_from(&other.dir);
    }
    let peer_pid = |mode: &str, namespace| {
        let peer = mode.strip_prefix("container:").map(|name| running_peer(containers, container, name, namespace));
        peer.transpose().map(|peer| peer.map(|(_, pid)| pid))
    };
    let (pid_namespace_of, ipc_peer) =
        (peer_pid(&record.host_config.pid_mode, "PID")?, peer_pid(&record.host_config.ipc_mode, "IPC")?);
    pod_options.ipc_namespace = ipc_peer.map(|pid| format!("/proc/{pid}/ns/ipc").into());
    let (shared, mut copy, dir, id) = (Arc::clone(containers), record.clone(), container.dir.clone(), run.to_owned());
    for mount in &mut copy.mounts {
        if mount.is_api_socket(&containers.api_socket) {
            mount.redirect(containers.api_socket.open().await?);
        }
    }
    let translated = try_blocking(move || translate(&shared, &copy, &id, &dir, &network_dir));
    let (translated, pod) = tokio::join!(translated, engine.create_pod_with(pod, pod_options));
    let ((spec, mut options, layers), netns) = (translated?, pod?.netns);
    if !matches!(record.attachments.mode(), Mode::Container(_)) {
        let mut attachments = record.attachments.clone();
        containers.networks.start(record.member(&container.dir, netns.as_deref()), &mut attachments).await?;
        container.record.lock().attachments = attachments;
    }
    let clients = std::mem::take(&mut *container.pending.lock());
    (options.attach, options.pid_namespace_of) = (!clients.is_empty(), pid_namespace_of);
    options.shared_memory = ipc_peer.map_or(options.shared_memory, SharedMemory::Of);
    let layers = ImageLayers::from([(record.image_id.clone(), layers)]);
    let (started, session) =
        engine.start_with(spec, &layers, options).await.map_err(|error| match error.reason.as_str() {
            "StartError" => Error::bad_request(format!("unable to start container process: {error}")),
            _ => error.into(),
        })?;
    *container.run.lock() = Run { netns, ..Run::default() };
    {
        let state = &mut container.record.lock().state;
        state.status = Status::Running { run: run.to_owned(), pid: started.pid.unwrap_or(0), paused: false };
        (state.exit_code, state.oom_killed, state.error) = (0, false, String::new());
        state.started_at = Some(time::from_nanos(started.started_at));
        state.health = health::initial(&record);
    }
    if let Some(session) = session {
        attach::serve(containers, container, run, session, clients);
    }
    container.save_or_log().await;
    for (mount, name) in record.mounts.iter().filter_map(|mount| Some((mount, mount.volume()?))) {
        let (destination, writable) = (mount.destination.to_string_lossy(), (!mount.read_only).to_string());
        let attributes =
            [("container", &*record.id), ("destination", &destination), ("propagation", ""), ("read/write", &writable)];
        containers.volumes.emit("mount", name, attributes);
    }
    container.emit(&containers.events, "start", &[]);
    health::monitor(containers, container);
    Ok(())
}

/// Finds the running container whose namespace `container` joins, and its PID.
fn running_peer(
    containers: &Containers,
    container: &Container,
    name: &str,
    namespace: &str,
) -> Result<(Arc<Container>, i32)> {
    let failed = |why: String| Error::internal(format!("failed to join {namespace} namespace: {why}"));
    let other = containers.find(name).map_err(|error| failed(error.message))?;
    if other.id == container.id {
        return Err(Error::bad_request(format!("cannot join own {namespace} namespace")));
    }
    let pid = other.status().pid().ok_or_else(|| failed(format!("container {name} is not running")))?;
    if namespace == "IPC" && ["private", "none"].contains(&other.record.lock().host_config.ipc_mode.as_str()) {
        return Err(failed(format!(
            "container {name}: non-shareable IPC (hint: use IpcMode:shareable for the donor container)"
        )));
    }
    Ok((other, pid))
}

/// Returns the runtime's settings and the lower directories. `network_dir` has `hosts` and `resolv.conf`. Blocks.
fn translate(
    containers: &Containers,
    record: &Record,
    run: &str,
    dir: &Path,
    network_dir: &Path,
) -> Result<(ContainerSpec, ContainerOptions, Vec<PathBuf>)> {
    let (mut spec, mut options) = spec::container(record, run, dir, containers.config.engine.logs)?;
    super::links::add_variables(containers, record, &mut spec.env)?;
    let layers = rootfs::lower_dirs(containers, record, dir)?;
    spec.user.groups = rootfs::additional_groups(record, dir, &layers)?;
    spec.mounts = rootfs::system_files(record, dir, network_dir);
    if record.host_config.ipc_mode == "host" && !record.has_mount_at(Path::new(SHM)) {
        spec.mounts.push(Mount { source: SHM.into(), target: SHM.into(), ..Mount::default() });
    }
    options.tmpfs.retain(|tmpfs| !record.has_mount_at(&tmpfs.target));
    for mount in &record.mounts {
        spec.mounts.extend(mount.bind(&containers.volumes, &record.id)?);
        options.tmpfs.extend(mount.tmpfs());
        options.non_recursive_mounts.extend(mount.is_non_recursive().then(|| mount.destination.clone()));
    }
    spec.mounts.sort_by_key(|mount| mount.target.components().count());
    Ok((spec, options, layers))
}
