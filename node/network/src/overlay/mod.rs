//! Pod traffic between nodes: one route to the pod CIDR of each other node, through a VXLAN tunnel or directly.
//!
//! A node takes the gateway address of its pod CIDR, and uses it as the source of its own traffic to remote pods. Both
//! ends of every packet between nodes are therefore in the cluster CIDR, and replies take the same path.
//!
//! Everything derives from the Node objects. A node without peers has no link, table, socket or timer here.

mod check;
mod kernel;
mod link;
mod liveness;
pub(crate) mod nodes;
mod ping;
mod plan;
mod problems;
mod routes;
mod table;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::Node;
use corten_base::{Backoff, blocking};
use corten_client::Informers;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use self::check::Checks;
use self::kernel::{Applied, Kernel, Notifications};
pub use self::liveness::UnreachableNode;
use self::nodes::Nodes;
use self::plan::{Desired, Mesh, Plan};
use crate::problems::Source;
use crate::reconcile::{RETRY_DELAY, State};

/// The IANA port of VXLAN.
pub const VXLAN_PORT: u16 = 4789;

const MAX_RETRY_DELAY: Duration = Duration::from_secs(8);

/// How pod traffic travels between nodes. All nodes of a cluster must agree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Overlay {
    /// Encapsulated in UDP, across any routed network.
    #[default]
    Vxlan,
    /// Routed directly, which requires all nodes to be on one link.
    HostGw,
}

impl Overlay {
    /// The number of bytes that are added to a packet.
    pub(crate) fn overhead(self) -> u32 {
        match self {
            Self::Vxlan => 20 + 8 + 8 + 14, // IP, UDP, VXLAN and the inner Ethernet header
            Self::HostGw => 0,
        }
    }
}

/// Reconciles after each change of the nodes or the kernel's state. Changes nothing until the nodes are known. Returns
/// only if it cannot subscribe to changes. `services_port` identifies the nftables changes of the service rules.
pub(crate) async fn run(state: &Arc<State>, informers: &Informers, services_port: u32) -> io::Result<()> {
    let (meshes, latest) = watch::channel(None);
    tokio::select! {
        biased;
        Err(error) = liveness::run(state, latest) => Err(error),
        result = reconcile(state, informers, services_port, &meshes) => result,
    }
}

async fn reconcile(
    state: &Arc<State>,
    informers: &Informers,
    services_port: u32,
    meshes: &watch::Sender<Option<Mesh>>,
) -> io::Result<()> {
    let mut unreachable = state.unreachable.subscribe();
    let (config, informer) = (&state.config, informers.get::<Node>());
    let shared = Arc::new((Mutex::new(Nodes::default()), Notify::new()));
    let (listener, name) = (Arc::clone(&shared), config.node_name.clone());
    informer.on_change(move |before, after| {
        if listener.0.lock().update(&name, before, after) {
            listener.1.notify_one();
        }
    });
    informer.synced().await;
    let (nodes, nodes_changed) = &*shared;
    let (mut kernel, mut notifications, mut checks) = (Kernel::default(), None, Checks::default());
    let mut backoff = Backoff::new(RETRY_DELAY, 2, MAX_RETRY_DELAY);
    loop {
        let Plan { desired, access, mut problems } = plan::plan(config, &nodes.lock());
        if let Some(access) = access.map(Arc::new) {
            state.firewall.peers.send_if_modified(|known| known.replace(Arc::clone(&access)) != Some(access));
        }
        // Subscribe before reading the kernel's state, so that no change is missed.
        if !matches!(desired, Desired::Connected(_)) {
            notifications = None;
        } else if notifications.is_none() {
            notifications = Some(Notifications::open(services_port, &mut kernel)?);
        }
        let (shared_config, path_mtus) = (config.clone(), checks.path_mtus());
        let result;
        (result, kernel) = blocking(move || (kernel.reconcile(&shared_config, &desired, &path_mtus), kernel)).await?;
        tracing::debug!(succeeded = result.is_ok(), "synced overlay");
        let retry = result.is_err().then(|| backoff.next_delay());
        let mut applied = result.inspect(|_| backoff.reset()).unwrap_or_else(Applied::failed);
        // After a failure the previous routes may well be in place.
        if retry.is_none() {
            meshes.send_replace(applied.mesh.take());
        }
        for node in unreachable.borrow_and_update().iter() {
            applied.targets.iter_mut().for_each(|target| target.is_unreachable |= target.name == node.name);
        }
        if applied.is_mtu_corrected {
            checks = Checks::default();
        }
        checks.set_targets(&applied.targets);
        problems.extend(applied.problems.iter().cloned());
        problems.extend(problems::unreachable(config, &checks.unreachable()));
        state.problems.report(Source::Overlay, problems);
        let kernel_changed = async {
            match &mut notifications {
                Some(notifications) => notifications.changed(config, &mut kernel, retry.is_some()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = kernel_changed => {}
            () = async { tokio::time::sleep(retry.unwrap_or_default()).await }, if retry.is_some() => {}
            () = nodes_changed.notified() => {}
            () = checks.changed() => {}
            _ = unreachable.changed() => {}
        }
    }
}

/// Removes the link, the routes and the table. Idempotent. Blocks.
pub(crate) fn purge() -> io::Result<()> {
    // The kernel deletes the routes with their source address. The table goes last, after the port is closed.
    link::remove_all()?;
    table::remove()
}
