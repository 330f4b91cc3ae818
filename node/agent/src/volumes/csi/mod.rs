//! CSI volume manager.
//!
//! ```text
//! plugins/kubernetes.io/csi/<driver>/<hash>/globalmount         staging path, shared by all pods
//! pods/<uid>/volumes/kubernetes.io~csi/<name>/mount             target path of one pod
//! pods/<uid>/volumes/kubernetes.io~csi/<name>/vol_data.json     volume record, needed for teardown
//! plugins/kubernetes.io/csi/volumeDevices/{staging/<name>,publish/<name>/<uid>}    both paths for block volumes
//! ```
//! `set_up` stages and publishes a volume, `maintenance` expands and republishes it while the pod runs, and `tear_down`
//! unpublishes and unstages it. A driver may be slow, unresponsive or gone at any time: callers time out, and in-flight
//! calls continue.
//!
//! Behaviour: pkg/volume/csi of Kubernetes v1.36 and the CSI v1 specification.
//! Invariant: the files above are the only record of which volumes are mounted for which pods. They are written before
//! the driver is asked to stage or publish, and removed only after teardown succeeds.

mod attachments;
mod driver;
mod maintenance;
mod node_info;
mod paths;
mod policy;
mod record;
mod request;
mod set_up;
mod tear_down;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use corten_api::api::storage::v1::CSIDriver;
use corten_base::{Backoff, Clock, KeyedMutex};
use corten_client::{Api, Recorder, error_message};
use kube::ResourceExt;
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, watch};
use tokio::time::Instant;

use crate::plugins::{Handler, Plugin};
use crate::sources::Sources;
use crate::volumes::tokens::Tokens;
use attachments::Attachments;
use driver::{Driver, Drivers};
use node_info::NodeInfoManager;
use paths::VolumePaths;
use policy::DriverPolicy;

pub(super) use paths::PLUGIN;
pub(super) use request::CsiVolume;
pub(super) use set_up::check_published;

/// How long to retry API server writes before a driver's registration fails.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(30);

/// CSI volume manager of a node.
pub(crate) struct Csi {
    /// The agent's data directory, which drivers see as `/var/lib/kubelet`.
    data_dir: PathBuf,
    sources: Arc<Sources>,
    recorder: Arc<Recorder>,
    clock: Clock,
    drivers: Drivers,
    info: NodeInfoManager,
    attachments: Attachments,
    /// Allows one call per volume at a time, as drivers expect.
    locks: KeyedMutex,
    /// Service account tokens requested by drivers, by pod UID.
    tokens: Mutex<HashMap<String, Arc<tokio::sync::Mutex<Tokens>>>>,
}

impl Csi {
    pub(super) fn new(data_dir: &Path, sources: Arc<Sources>, recorder: Arc<Recorder>, clock: Clock) -> Arc<Self> {
        Arc::new(Self {
            data_dir: data_dir.to_owned(),
            info: NodeInfoManager::new(Arc::clone(&sources)),
            attachments: Attachments::new(Arc::clone(&sources)),
            sources,
            recorder,
            clock,
            drivers: Drivers::default(),
            locks: KeyedMutex::default(),
            tokens: Mutex::default(),
        })
    }

    /// Keeps this node's driver info and volumes in use up to date in the API server, until the future is dropped.
    pub(crate) async fn run(&self) {
        let records = record::list_all(&self.data_dir).unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read which volumes are in use");
            Vec::new()
        });
        let records = records.into_iter().filter_map(|(dir, volume)| volume.ok().map(|volume| (dir, volume)));
        tokio::join!(self.attachments.run(records.collect()), self.reinstall_on_node_recreation());
    }

    /// Reinstalls the drivers' node info whenever the Node is deleted and recreated.
    async fn reinstall_on_node_recreation(&self) {
        let uid = watch::Sender::new(None);
        let (mut uids, node_name) = (uid.subscribe(), self.sources.node_name().to_owned());
        self.sources.nodes().on_change(move |_, new| {
            if let Some(node) = new.filter(|node| node.name_any() == node_name) {
                uid.send_if_modified(|current| {
                    *current != node.uid() && std::mem::replace(current, node.uid()).is_some()
                });
            }
        });
        while uids.changed().await.is_ok() {
            for driver in self.drivers.all() {
                if let Err(why) = self.install_driver(&driver).await {
                    tracing::warn!(driver = driver.name(), why, "cannot install CSI driver info on the recreated Node");
                }
            }
        }
    }

    /// Publishes a driver's node info. Retries, because the API server may be briefly unreachable, for example at node
    /// startup.
    async fn install_driver(&self, driver: &Driver) -> Result<(), String> {
        let info = driver.node_info().await?;
        let mut backoff = Backoff::new(Duration::from_millis(100), 2, Duration::from_secs(5));
        let start = Instant::now();
        loop {
            match self.info.install(driver.name(), info.clone()).await {
                Err(_) if start.elapsed() < REGISTRATION_TIMEOUT => tokio::time::sleep(backoff.next_delay()).await,
                result => return result,
            }
        }
    }

    /// Returns the target path of a volume for a pod.
    pub(super) fn target(&self, uid: &str, volume: &CsiVolume) -> PathBuf {
        VolumePaths::new(&self.data_dir, uid, &volume.record).target
    }

    /// Fetches a driver's policy from its CSIDriver object.
    async fn policy(&self, driver: &str) -> Result<DriverPolicy, String> {
        let api: Api<CSIDriver> = Api::all(self.sources.client().clone());
        let found = api.get_opt(driver).await.map_err(|error| error_message(&error))?;
        Ok(DriverPolicy::new(driver, found.map(|found| found.spec)))
    }
}

#[async_trait]
impl Handler for Csi {
    fn kind(&self) -> &'static str {
        "CSIPlugin"
    }

    async fn register(&self, plugin: &Plugin) -> Result<(), String> {
        let driver = Driver::connect(plugin).await?;
        self.install_driver(&driver).await?;
        self.drivers.add(driver);
        // Wake the pods that may be waiting for this driver.
        self.sources.notify_volumes(None);
        Ok(())
    }

    async fn deregister(&self, plugin: &Plugin) {
        if self.drivers.remove(plugin)
            && let Err(why) = self.info.uninstall(&plugin.name).await
        {
            tracing::warn!(driver = plugin.name, why, "cannot remove CSI driver info from the node");
        }
    }
}

/// Lock on one volume, shared by all steps of an operation.
type VolumeGuard = Arc<OwnedMutexGuard<()>>;
