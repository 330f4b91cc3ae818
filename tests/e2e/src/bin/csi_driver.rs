//! Minimal CSI driver for tests, which runs in a pod like any other. A volume is a directory, or the host block device
//! named by its `device` attribute.
//!
//! Files in the state directory:
//! - `volumes/<id>`: volume contents
//! - `calls`: one line per mutating call
//! - `told`: secrets and volume context of the last `NodePublishVolume` request
//! - `fail`: if present, publishing fails with the file's text
//! - `hang`: publishing blocks while it is present

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;
use corten_grpc::csi::identity_server::{Identity, IdentityServer};
use corten_grpc::csi::node_server::{Node, NodeServer};
use corten_grpc::csi::node_service_capability::{Rpc, Type, rpc};
use corten_grpc::csi::*;
use corten_grpc::registration::registration_server::{Registration, RegistrationServer};
use corten_grpc::registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};
use corten_grpc::tonic::transport::Server;
use corten_grpc::tonic::{Request, Response, Status, async_trait};
use rustix::mount::{MountFlags, UnmountFlags, mount_bind, mount_remount, unmount};
use tokio::signal::unix::{SignalKind, signal};

const KUBELET: &str = "/var/lib/kubelet";

/// Serves volumes until SIGTERM.
#[derive(Parser)]
struct Arguments {
    /// Name of the driver
    #[arg(long)]
    name: String,
    /// Directory for volumes and other state
    #[arg(long)]
    state: PathBuf,
}

#[derive(Clone)]
struct Driver {
    name: String,
    state: PathBuf,
    endpoint: String,
}

type Answer<T> = Result<Response<T>, Status>;

fn failed(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

impl Driver {
    fn note(&self, call: &str, id: &str, more: &str) -> Result<(), Status> {
        let line = format!("{call} {id} {more}\n");
        let mut calls =
            fs::OpenOptions::new().create(true).append(true).open(self.state.join("calls")).map_err(failed)?;
        calls.write_all(line.as_bytes()).map_err(failed)
    }

    fn volume(&self, id: &str) -> Result<PathBuf, Status> {
        let folder = self.state.join("volumes").join(id);
        fs::create_dir_all(&folder).map_err(failed)?;
        Ok(folder)
    }

    async fn mood(&self) -> Result<(), Status> {
        while self.state.join("hang").exists() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        match fs::read_to_string(self.state.join("fail")) {
            Ok(words) => Err(Status::internal(words)),
            Err(_) => Ok(()),
        }
    }

    async fn publish(&self, asked: NodePublishVolumeRequest) -> Result<(), Status> {
        self.mood().await?;
        let context = |key: &str| asked.volume_context.get(key).cloned().unwrap_or_default();
        self.note("publish", &asked.volume_id, &context("csi.storage.k8s.io/pod.name"))?;
        let told = format!("{:?} {:?}", asked.secrets, asked.volume_context);
        fs::write(self.state.join("told"), told).map_err(failed)?;
        let target = Path::new(&asked.target_path);
        if asked.volume_context.contains_key("device") {
            fs::write(target, "").map_err(failed)?;
            bind(Path::new(&context("device")), target)?;
            return Ok(());
        }
        fs::create_dir_all(target).map_err(failed)?;
        // Inline volumes are not staged; they belong to a single pod.
        let staged = Some(PathBuf::from(&asked.staging_target_path)).filter(|path| !path.as_os_str().is_empty());
        bind(&staged.map_or_else(|| self.volume(&asked.volume_id), Ok)?, target)?;
        if asked.readonly {
            mount_remount(target, MountFlags::BIND | MountFlags::RDONLY, c"").map_err(failed)?;
        }
        Ok(())
    }
}

fn is_mounted(path: &Path) -> bool {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    table.lines().filter_map(|line| line.split(' ').nth(4)).any(|place| Path::new(place) == path)
}

/// Returns a mount point of the volume other than its staging path, if there is one.
fn in_use(folder: &Path, staged: &str) -> Option<String> {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let own = format!("{}/", Path::new("volumes").join(folder.file_name()?).display());
    let mut lines = table.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    lines.find(|line| format!("{}/", line[3]).contains(&own) && line[4] != staged).map(|line| line[4].to_owned())
}

fn bind(source: &Path, target: &Path) -> Result<(), Status> {
    if is_mounted(target) { Ok(()) } else { mount_bind(source, target).map_err(failed) }
}

/// Unmounts everything at a path, then removes the path.
fn clear(path: &str) -> Result<(), Status> {
    let path = Path::new(path);
    while is_mounted(path) {
        unmount(path, UnmountFlags::empty()).map_err(failed)?;
    }
    let _ = if path.is_dir() { fs::remove_dir(path) } else { fs::remove_file(path) };
    Ok(())
}

#[async_trait]
impl Identity for Driver {
    async fn get_plugin_info(&self, _: Request<GetPluginInfoRequest>) -> Answer<GetPluginInfoResponse> {
        Ok(Response::new(GetPluginInfoResponse { name: self.name.clone(), ..GetPluginInfoResponse::default() }))
    }
}

#[async_trait]
impl Node for Driver {
    async fn node_stage_volume(&self, asked: Request<NodeStageVolumeRequest>) -> Answer<NodeStageVolumeResponse> {
        let asked = asked.into_inner();
        let from = asked.publish_context.get("from").cloned().unwrap_or_default();
        self.note("stage", &asked.volume_id, &from)?;
        if !asked.volume_context.contains_key("device") {
            bind(&self.volume(&asked.volume_id)?, Path::new(&asked.staging_target_path))?;
        }
        Ok(Response::new(NodeStageVolumeResponse {}))
    }

    async fn node_unstage_volume(&self, asked: Request<NodeUnstageVolumeRequest>) -> Answer<NodeUnstageVolumeResponse> {
        let asked = asked.into_inner();
        self.note("unstage", &asked.volume_id, "")?;
        if let Some(place) = in_use(&self.state.join("volumes").join(&asked.volume_id), &asked.staging_target_path) {
            return Err(Status::failed_precondition(format!("volume is still published at {place}")));
        }
        clear(&asked.staging_target_path)?;
        Ok(Response::new(NodeUnstageVolumeResponse {}))
    }

    async fn node_publish_volume(&self, asked: Request<NodePublishVolumeRequest>) -> Answer<NodePublishVolumeResponse> {
        // As in most drivers, the operation continues after the caller cancels.
        let (driver, asked) = (self.clone(), asked.into_inner());
        tokio::spawn(async move { driver.publish(asked).await }).await.map_err(failed)??;
        Ok(Response::new(NodePublishVolumeResponse {}))
    }

    async fn node_unpublish_volume(
        &self,
        asked: Request<NodeUnpublishVolumeRequest>,
    ) -> Answer<NodeUnpublishVolumeResponse> {
        let asked = asked.into_inner();
        self.note("unpublish", &asked.volume_id, "")?;
        clear(&asked.target_path)?;
        // The node agent gives inline volumes IDs with this prefix.
        if asked.volume_id.starts_with("csi-") {
            fs::remove_dir_all(self.volume(&asked.volume_id)?).map_err(failed)?;
        }
        Ok(Response::new(NodeUnpublishVolumeResponse {}))
    }

    async fn node_expand_volume(&self, asked: Request<NodeExpandVolumeRequest>) -> Answer<NodeExpandVolumeResponse> {
        let asked = asked.into_inner();
        let size = asked.capacity_range.map_or(0, |range| range.required_bytes);
        self.note("expand", &asked.volume_id, &size.to_string())?;
        Ok(Response::new(NodeExpandVolumeResponse { capacity_bytes: size }))
    }

    async fn node_get_capabilities(
        &self,
        _: Request<NodeGetCapabilitiesRequest>,
    ) -> Answer<NodeGetCapabilitiesResponse> {
        let all = [rpc::Type::StageUnstageVolume, rpc::Type::ExpandVolume];
        let capability = |own: rpc::Type| NodeServiceCapability { r#type: Some(Type::Rpc(Rpc { r#type: own.into() })) };
        Ok(Response::new(NodeGetCapabilitiesResponse { capabilities: all.map(capability).into() }))
    }

    async fn node_get_info(&self, _: Request<NodeGetInfoRequest>) -> Answer<NodeGetInfoResponse> {
        let zone = (format!("{}/zone", self.name), "test".to_owned());
        Ok(Response::new(NodeGetInfoResponse {
            node_id: "the-node".to_owned(),
            max_volumes_per_node: 7,
            accessible_topology: Some(Topology { segments: [zone].into() }),
        }))
    }
}

#[async_trait]
impl Registration for Driver {
    async fn get_info(&self, _: Request<InfoRequest>) -> Answer<PluginInfo> {
        Ok(Response::new(PluginInfo {
            r#type: "CSIPlugin".to_owned(),
            name: self.name.clone(),
            endpoint: self.endpoint.clone(),
            supported_versions: vec!["1.0.0".to_owned()],
        }))
    }

    async fn notify_registration_status(
        &self,
        status: Request<RegistrationStatus>,
    ) -> Answer<RegistrationStatusResponse> {
        println!("{:?}", status.into_inner());
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let Arguments { name, state } = Arguments::parse();
    let folder = Path::new(KUBELET).join("plugins").join(&name);
    fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let (service, registration) =
        (folder.join("csi.sock"), Path::new(KUBELET).join("plugins_registry").join(format!("{name}-reg.sock")));
    let driver = Arc::new(Driver { name, state, endpoint: service.display().to_string() });
    let serving = Server::builder()
        .add_service(IdentityServer::from_arc(Arc::clone(&driver)))
        .add_service(NodeServer::from_arc(Arc::clone(&driver)))
        .serve_with_incoming(corten_grpc::listen(&service)?);
    let registering = Server::builder()
        .add_service(RegistrationServer::from_arc(driver))
        .serve_with_incoming(corten_grpc::listen(&registration)?);
    let mut end = signal(SignalKind::terminate())?;
    tokio::select! {
        result = serving => result?,
        result = registering => result?,
        _ = end.recv() => {}
    }
    fs::remove_file(&registration)?;
    Ok(fs::remove_file(&service)?)
}
