//! Adapts `corten-runtime` to the `Runtime` port, with image layers from `corten-image`.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use corten_agent::ports::{
    self, ContainerSpec, ContainerState, ExecSpec, MachineUsage, PodSpec, PodState, PodUsage, PortError, RuntimeEvent,
    Session, User,
};
use corten_base::Timestamp;
use corten_image::ImageStore;
use corten_image_service::store_call;
use corten_runtime as runtime;
use corten_runtime::{ContainerOptions, Engine, ImageLayers};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use super::kept_streams::KeptStreams;

/// Error reasons of the runtime that appear in statuses and events.
const REASONS: [&str; 13] = [
    "ConnectError",
    "ContainerNotFound",
    "ContainerNotRunning",
    "CreateContainerError",
    "CreatePodSandboxError",
    "KillContainerError",
    "LogError",
    "PodLost",
    "PodNotFound",
    "RemoveContainerError",
    "RemovePodError",
    "ResizeError",
    "StartError",
];

/// Implements the `Runtime` port.
pub(crate) struct Runtime {
    engine: Arc<Engine>,
    images: ImageStore,
    /// Cache of layer paths.
    layers: Mutex<ImageLayers>,
    kept: Arc<KeptStreams>,
}

impl Runtime {
    pub(crate) fn new(engine: Arc<Engine>, images: ImageStore) -> Self {
        Self { engine, images, layers: Mutex::default(), kept: Arc::default() }
    }

    async fn layers(&self, image: &str) -> Result<Vec<PathBuf>, PortError> {
        let cached = self.layers.lock().get(image).cloned();
        if let Some(cached) = cached.filter(|cached| cached.iter().all(|layer| layer.exists())) {
            return Ok(cached);
        }
        let (store, id) = (self.images.clone(), image.to_owned());
        let found = store_call(move || store.layers(&id)).await?;
        self.layers.lock().insert(image.to_owned(), found.clone());
        Ok(found)
    }
}

pub(super) fn port_error(error: runtime::Error) -> PortError {
    let reason = REASONS.into_iter().find(|known| *known == error.reason).unwrap_or("RuntimeError");
    PortError { reason, message: error.message }
}

fn timestamp(nanoseconds: i64) -> Timestamp {
    Timestamp::from_nanosecond(i128::from(nanoseconds)).unwrap_or_default()
}

fn session(session: runtime::Session) -> Session {
    let runtime::Session { stdin, stdout, stderr, resize, exit, .. } = session;
    Session { stdin, stdout, stderr, resize, exit }
}

#[async_trait]
impl ports::Runtime for Runtime {
    async fn create_pod(&self, spec: PodSpec) -> Result<PodState, PortError> {
        self.engine.create_pod(spec).await.map(|pod| pod.map_time(timestamp)).map_err(port_error)
    }

    async fn remove_pod(&self, uid: &str) -> Result<(), PortError> {
        self.kept.flush(uid).await;
        self.engine.remove_pod(uid).await.map_err(port_error)
    }

    async fn start_container(&self, spec: ContainerSpec) -> Result<ContainerState, PortError> {
        let store = self.images.clone();
        let _guard = store_call(move || store.remover().block_removals()).await?;
        let mut images = ImageLayers::from([(spec.image.clone(), self.layers(&spec.image).await?)]);
        for mount in &spec.mounts {
            if let Some(image) = &mount.image {
                images.insert(image.id.clone(), self.layers(&image.id).await?);
            }
        }
        let pod_uid = spec.pod_uid.clone();
        let attach = spec.awaits_attach;
        let options = ContainerOptions { attach, exact_output: attach, ..ContainerOptions::default() };
        let (state, streams) = self.engine.start_with(spec, &images, options).await.map_err(port_error)?;
        if let Some(streams) = streams {
            self.kept.insert(&pod_uid, &state.id, session(streams));
        }
        Ok(state.map_time(timestamp))
    }

    async fn update(&self, pod_uid: &str, id: Option<&str>, limits: ports::Resources) -> Result<(), PortError> {
        self.engine.update(pod_uid, id, limits).await.map_err(port_error)
    }

    async fn signal(&self, pod_uid: &str, id: &str, signal: i32) -> Result<(), PortError> {
        self.engine.signal(pod_uid, id, signal).await.map_err(port_error)
    }

    async fn kill(&self, pod_uid: &str, id: &str) -> Result<(), PortError> {
        self.engine.kill(pod_uid, id).await.map_err(port_error)
    }

    async fn remove_container(&self, pod_uid: &str, id: &str) -> Result<(), PortError> {
        self.engine.remove_container(pod_uid, id).await.map_err(port_error)
    }

    async fn list(&self) -> Result<Vec<PodState>, PortError> {
        Ok(self.engine.list().await.map_err(port_error)?.into_iter().map(|pod| pod.map_time(timestamp)).collect())
    }

    fn events(&self) -> mpsc::UnboundedReceiver<RuntimeEvent> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut events = self.engine.events();
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                if sender.send(event.map_time(timestamp)).is_err() {
                    return;
                }
            }
        });
        receiver
    }

    async fn exec(&self, pod_uid: &str, id: &str, spec: ExecSpec) -> Result<Session, PortError> {
        self.engine.exec(pod_uid, id, spec).await.map(session).map_err(port_error)
    }

    async fn exec_as(&self, pod_uid: &str, id: &str, spec: ExecSpec, user: User) -> Result<Session, PortError> {
        self.engine.exec_as(pod_uid, id, spec, user).await.map(session).map_err(port_error)
    }

    fn take_streams(&self, id: &str) -> Option<Session> {
        self.kept.take(id)
    }

    async fn attach(&self, pod_uid: &str, id: &str) -> Result<Session, PortError> {
        self.engine.attach(pod_uid, id).await.map(session).map_err(port_error)
    }

    async fn connect(&self, pod_uid: &str, port: u16) -> Result<TcpStream, PortError> {
        self.engine.connect(pod_uid, port).await.map_err(port_error)
    }

    async fn reopen_log(&self, pod_uid: &str, id: &str) -> Result<(), PortError> {
        self.engine.reopen_log(pod_uid, id).await.map_err(port_error)
    }

    async fn usage(&self, pod_uid: &str) -> Result<PodUsage, PortError> {
        self.engine.usage(pod_uid).await.map_err(port_error)
    }

    async fn machine(&self) -> Result<MachineUsage, PortError> {
        self.engine.machine().await.map_err(port_error)
    }

    fn image_volume_dirs(&self, id: &str) -> Vec<PathBuf> {
        self.engine.image_volume_dirs(id)
    }

    fn writable_layer(&self, id: &str) -> PathBuf {
        self.engine.writable_layer(id)
    }
}
