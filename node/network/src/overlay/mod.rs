//! Pod traffic between nodes: one route to the pod CIDR of each other node, through a tunnel or directly.
//!
//! A node takes the gateway address of its pod CIDR, and uses it as the source of its own traffic to remote pods. Both
//! ends of every packet between nodes are therefore in the cluster CIDR, and replies take the same path.
//!
//! Everything derives from the Node objects. A node without peers has no link, table, socket or timer here.

mod check;
mod cut_off;
mod entries;
mod kernel;
mod link;
mod liveness;
mod nodes;
mod paths;
mod ping;
mod plan;
mod problems;
mod routes;
mod table;
mod underlay;
pub(crate) mod wireguard;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::Node;
use corten_api::node_network::UNREACHABLE_PEERS_ANNOTATION;
use corten_base::{Backoff, blocking};
use corten_client::Informers;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use self::check::Checks;
use self::kernel::{Applied, Kernel, Notifications};
use self::nodes::Nodes;
use self::plan::{Desired, Mesh, Plan};
pub(crate) use self::routes::NODE_TABLE;
pub(crate) use self::table::{NODE_MARK, remove_tables};
use self::wireguard::Wireguard;
use crate::netlink::Socket;
use crate::problems::{RETRY_DELAY, Source};
use crate::state::State;
use crate::{Config, IpFamily, Overlay};

const MAX_RETRY_DELAY: Duration = Duration::from_secs(8);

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
    let mut wireguard = Wireguard::default();
    loop {
        let silent: Vec<String> = unreachable.borrow_and_update().iter().map(|node| node.name.clone()).collect();
        let local = nodes.lock().local.clone();
        let has_peers = !nodes.lock().others.is_empty();
        wireguard.publish_key(state, local.as_ref(), has_peers).await?;
        let Plan { desired, access, ready, mut problems } = plan::plan(config, &nodes.lock(), &silent);
        if config.overlay != Overlay::Wireguard || matches!(desired, Desired::Alone) {
            wireguard.stop(config).await;
        }
        if let Some(access) = access.map(Arc::new) {
            state.firewall.peers.send_if_modified(|known| known.replace(Arc::clone(&access)) != Some(access));
        }
        // Subscribe before reading the kernel's state, so that no change is missed.
        if !matches!(desired, Desired::Connected(_)) {
            notifications = None;
        } else if notifications.is_none() {
            notifications = Some(Notifications::open(config, services_port, &mut kernel)?);
        }
        let (shared_config, path_mtus) = (config.clone(), checks.path_mtus());
        let mut result;
        (result, kernel) = blocking(move || (kernel.reconcile(&shared_config, &desired, &path_mtus), kernel)).await?;
        if let Ok(Applied { mesh: Some(mesh), backend: Some(backend), addresses, needs_new_checks, .. }) = &mut result {
            match wireguard.configure(config, *backend, mesh, addresses).await {
                Ok(is_new_device) => *needs_new_checks |= is_new_device,
                Err(error) => result = Err(problems::wireguard_failed(config.overlay_port, &error)),
            }
        }
        tracing::debug!(succeeded = result.is_ok(), "synced overlay");
        let retry = result.is_err().then(|| backoff.next_delay());
        let mut applied = result.inspect(|_| backoff.reset()).unwrap_or_else(Applied::failed);
        // After a failure the previous routes may well be in place.
        if retry.is_none() {
            meshes.send_replace(applied.mesh.take());
        }
        applied.targets.iter_mut().for_each(|target| target.is_unreachable = silent.contains(&target.name));
        if applied.needs_new_checks {
            checks = Checks::default();
        }
        checks.set_targets(&applied.targets);
        problems.extend(applied.problems.iter().cloned());
        problems.extend(problems::unreachable(config, &checks.unreachable()));
        problems.extend(problems::without_ipv6(config.overlay, &checks.without_ipv6()));
        problems.extend(state.missing_ipv6.clone());
        state.problems.report(Source::Overlay, problems);
        publish_reachability(state, &nodes.lock(), ready, &checks);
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
            () = wireguard.exited() => {}
            _ = unreachable.changed() => {}
        }
    }
}

/// Tells the other nodes which of the `ready` ones this one cannot reach, and finds out whether it is cut off.
fn publish_reachability(state: &State, nodes: &Nodes, ready: Vec<String>, checks: &Checks) {
    let usable = checks.not_failing();
    let failed = ready.into_iter().filter(|name| !usable.contains(name.as_str()));
    let failed: Vec<String> = failed.take(cut_off::MAX_REPORTED).collect();
    state.annotate(UNREACHABLE_PEERS_ANNOTATION, Some(failed.join(",")).filter(|list| !list.is_empty()));
    let peers = cut_off::from(&state.config.node_name, &failed, nodes);
    state.cut_off_from.send_if_modified(|known| std::mem::replace(known, peers.clone()) != peers);
}

/// With WireGuard, keeps pod traffic off the default route and another mode's link until the nodes are known. Blocks.
pub(crate) fn block_plain_text(config: &Config) -> io::Result<()> {
    if config.overlay != Overlay::Wireguard {
        return Ok(());
    }
    let socket = Socket::route()?;
    if config.is_dual_stack() {
        crate::ipv6::enable_loopback()?;
    }
    let blackholes = config.cluster_ranges.iter().map(|range| routes::Entry::Blackhole { to: *range });
    routes::write(&socket, &[].into(), &blackholes.collect())?;
    link::remove(&socket, &[Overlay::Vxlan, Overlay::HostGw])
}

/// Removes the link, the routes and the table. Idempotent. Blocks.
pub(crate) fn purge() -> io::Result<()> {
    let socket = Socket::route()?;
    // The table goes last, after the port is closed.
    link::remove(&socket, &Overlay::ALL)?;
    routes::write(
        &socket,
        &routes::read(&socket, &crate::routing::all_routes(&socket, &IpFamily::ALL)?, None, &[])?,
        &[].into(),
    )?;
    remove_tables(&IpFamily::ALL)
}
