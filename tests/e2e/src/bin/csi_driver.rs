//! Minimal CSI driver for tests, which runs in a pod like any other. A volume is a directory, or the host block device
//! named by its `device` attribute.
//!
//! Files in the state directory:
//! - `volumes/<id>`: volume contents
//! - `calls`: one line per mutating call
//! - `context`: secrets and volume context of the last `NodePublishVolume` request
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

type RpcResult<T> = Result<Response<T>, Status>;

fn internal_error(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

impl Driver {
    fn record_call(&self, call: &str, id: &str, detail: &str) -> Result<(), Status> {
        let line = format!("{call} {id} {detail}\n");
        let mut calls =
            fs::OpenOptions::new().create(true).append(true).open(self.state.join("calls")).map_err(internal_error)?;
        calls.write_all(line.as_bytes()).map_err(internal_error)
    }

    fn volume(&self, id: &str) -> Result<PathBuf, Status> {
        let dir = self.state.join("volumes").join(id);
        fs::create_dir_all(&dir).map_err(internal_error)?;
        Ok(dir)
    }

    async fn inject_faults(&self) -> Result<(), Status> {
        while self.state.join("hang").exists() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        match fs::read_to_string(self.state.join("fail")) {
            Ok(message) => Err(Status::internal(message)),
            Err(_) => Ok(()),
        }
    }

    async fn publish(&self, request: NodePublishVolumeRequest) -> Result<(), Status> {
        self.inject_faults().await?;
        let context = |key: &str| request.volume_context.get(key).cloned().unwrap_or_default();
        self.record_call("publish", &request.volume_id, &context("csi.storage.k8s.io/pod.name"))?;
        let recorded = format!("{:?} {:?}", request.secrets, request.volume_context);
        fs::write(self.state.join("context"), recorded).map_err(internal_error)?;
        let target = Path::new(&request.target_path);
        if request.volume_context.contains_key("device") {
            fs::write(target, "").map_err(internal_error)?;
            bind(Path::new(&context("device")), target)?;
            return Ok(());
        }
        fs::create_dir_all(target).map_err(internal_error)?;
        // Inline volumes are not staged; they belong to a single pod.
        let staged = Some(PathBuf::from(&request.staging_target_path)).filter(|path| !path.as_os_str().is_empty());
        bind(&staged.map_or_else(|| self.volume(&request.volume_id), Ok)?, target)?;
        if request.readonly {
            mount_remount(target, MountFlags::BIND | MountFlags::RDONLY, c"").map_err(internal_error)?;
        }
        Ok(())
    }
}

fn is_mounted(path: &Path) -> bool {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    table.lines().filter_map(|line| line.split(' ').nth(4)).any(|mount_point| Path::new(mount_point) == path)
}

/// Returns a mount point of the volume other than its staging path, if there is one.
fn in_use(dir: &Path, staged: &str) -> Option<String> {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let volume_path = format!("{}/", Path::new("volumes").join(dir.file_name()?).display());
    let mut lines = table.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    lines
        .find(|line| format!("{}/", line[3]).contains(&volume_path) && line[4] != staged)
        .map(|line| line[4].to_owned())
}

fn bind(source: &Path, target: &Path) -> Result<(), Status> {
    if is_mounted(target) { Ok(()) } else { mount_bind(source, target).map_err(internal_error) }
}

/// Unmounts everything at a path, then removes the path.
fn unmount_and_remove(path: &str) -> Result<(), Status> {
    let path = Path::new(path);
    while is_mounted(path) {
        unmount(path, UnmountFlags::empty()).map_err(internal_error)?;
    }
    let _ = if path.is_dir() { fs::remove_dir(path) } else { fs::remove_file(path) };
    Ok(())
}

#[async_trait]
impl Identity for Driver {
    async fn get_plugin_info(&self, _: Request<GetPluginInfoRequest>) -> RpcResult<GetPluginInfoResponse> {
        Ok(Response::new(GetPluginInfoResponse { name: self.name.clone(), ..GetPluginInfoResponse::default() }))
    }
}

#[async_trait]
impl Node for Driver {
    async fn node_stage_volume(&self, request: Request<NodeStageVolumeRequest>) -> RpcResult<NodeStageVolumeResponse> {
        let request = request.into_inner();
        let from = request.publish_context.get("from").cloned().unwrap_or_default();
        self.record_call("stage", &request.volume_id, &from)?;
        if !request.volume_context.contains_key("device") {
            bind(&self.volume(&request.volume_id)?, Path::new(&request.staging_target_path))?;
        }
        Ok(Response::new(NodeStageVolumeResponse {}))
    }

    async fn node_unstage_volume(
        &self,
        request: Request<NodeUnstageVolumeRequest>,
    ) -> RpcResult<NodeUnstageVolumeResponse> {
        let request = request.into_inner();
        self.record_call("unstage", &request.volume_id, "")?;
        if let Some(mount_point) =
            in_use(&self.state.join("volumes").join(&request.volume_id), &request.staging_target_path)
        {
            return Err(Status::failed_precondition(format!("volume is still published at {mount_point}")));
        }
        unmount_and_remove(&request.staging_target_path)?;
        Ok(Response::new(NodeUnstageVolumeResponse {}))
    }

    async fn node_publish_volume(
        &self,
        request: Request<NodePublishVolumeRequest>,
    ) -> RpcResult<NodePublishVolumeResponse> {
        // As in most drivers, the operation continues after the caller cancels.
        let (driver, request) = (self.clone(), request.into_inner());
        tokio::spawn(async move { driver.publish(request).await }).await.map_err(internal_error)??;
        Ok(Response::new(NodePublishVolumeResponse {}))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<NodeUnpublishVolumeRequest>,
    ) -> RpcResult<NodeUnpublishVolumeResponse> {
        let request = request.into_inner();
        self.record_call("unpublish", &request.volume_id, "")?;
        unmount_and_remove(&request.target_path)?;
        // The node agent gives inline volumes IDs with this prefix.
        if request.volume_id.starts_with("csi-") {
            fs::remove_dir_all(self.volume(&request.volume_id)?).map_err(internal_error)?;
        }
        Ok(Response::new(NodeUnpublishVolumeResponse {}))
    }

    async fn node_expand_volume(
        &self,
        request: Request<NodeExpandVolumeRequest>,
    ) -> RpcResult<NodeExpandVolumeResponse> {
        let request = request.into_inner();
        let size = request.capacity_range.map_or(0, |range| range.required_bytes);
        self.record_call("expand", &request.volume_id, &size.to_string())?;
        Ok(Response::new(NodeExpandVolumeResponse { capacity_bytes: size }))
    }

    async fn node_get_capabilities(
        &self,
        _: Request<NodeGetCapabilitiesRequest>,
    ) -> RpcResult<NodeGetCapabilitiesResponse> {
        let all = [rpc::Type::StageUnstageVolume, rpc::Type::ExpandVolume];
        let capability =
            |kind: rpc::Type| NodeServiceCapability { r#type: Some(Type::Rpc(Rpc { r#type: kind.into() })) };
        Ok(Response::new(NodeGetCapabilitiesResponse { capabilities: all.map(capability).into() }))
    }

    async fn node_get_info(&self, _: Request<NodeGetInfoRequest>) -> RpcResult<NodeGetInfoResponse> {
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
    async fn get_info(&self, _: Request<InfoRequest>) -> RpcResult<PluginInfo> {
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
    ) -> RpcResult<RegistrationStatusResponse> {
        println!("{:?}", status.into_inner());
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let Arguments { name, state } = Arguments::parse();
    let dir = Path::new(KUBELET).join("plugins").join(&name);
    fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let (service, registration) =
        (dir.join("csi.sock"), Path::new(KUBELET).join("plugins_registry").join(format!("{name}-reg.sock")));
    let driver = Arc::new(Driver { name, state, endpoint: service.display().to_string() });
    let serving = Server::builder()
        .add_service(IdentityServer::from_arc(Arc::clone(&driver)))
        .add_service(NodeServer::from_arc(Arc::clone(&driver)))
        .serve_with_incoming(corten_grpc::listen(&service)?);
    let registering = Server::builder()
        .add_service(RegistrationServer::from_arc(driver))
        .serve_with_incoming(corten_grpc::listen(&registration)?);
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        result = serving => result?,
        result = registering => result?,
        _ = terminate.recv() => {}
    }
    fs::remove_file(&registration)?;
    Ok(fs::remove_file(&service)?)
}
