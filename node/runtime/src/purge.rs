//! Removes all pods and runtime state, with or without a running engine.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use corten_shim::{Reply, Request};
use futures::future::join_all;
use tokio::time::timeout;

use crate::cgroup::Cgroups;
use crate::process::Init;
use crate::shim::{Connection, SHORT_TIMEOUT, call_with_short_timeout};
use crate::state_dirs;
use crate::types::{EngineConfig, Error, Result};

/// Limit on the grace period. A purge is the last resort, after the agent has had its chance to stop the pods.
const MAX_GRACE: Duration = Duration::from_secs(10);

/// Sends every container its stop signal, kills those that outlast the grace period, and removes every cgroup and file
/// of the runtime. Idempotent.
pub async fn purge(config: &EngineConfig) -> Result<()> {
    let failed = |what: &'static str| Error::io("RuntimeError", what);
    join_all(pods_in(config).iter().map(|dir| stop(config, dir))).await;
    let cgroups = Cgroups::find(&config.cgroup_root).map_err(failed("cannot find the cgroups"))?;
    corten_base::blocking(move || cgroups.remove_all()).await?.map_err(failed("cannot remove the cgroups"))?;
    // Engines with shim protocol 3 and older kept the shim program in `shim`.
    for dir in [config.run_dir.join("pods"), config.run_dir.join("shim"), config.data_dir.join("containers")] {
        corten_base::remove_tree(&dir)
            .map_err(Error::io("RuntimeError", format!("cannot remove {}", dir.display())))?;
    }
    Ok(())
}

pub(crate) fn pods_in(config: &EngineConfig) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(config.run_dir.join("pods")).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

/// Counts the pods with running containers, with or without an engine.
pub async fn running_pods(config: &EngineConfig) -> usize {
    let runs = async |dir: &PathBuf| match running(dir).await {
        Some(ids) => !ids.is_empty(),
        None => !processes(config, dir).is_empty(),
    };
    join_all(pods_in(config).iter().map(runs)).await.into_iter().filter(|runs| *runs).count()
}

/// Ids of a pod's running containers; `None` if its shim is gone or unresponsive.
async fn running(dir: &Path) -> Option<BTreeSet<String>> {
    let Ok(Reply::Pod(pod)) = call_with_short_timeout(dir, &Request::List).await else { return None };
    Some(pod.containers.into_iter().filter(|container| container.pid.is_some()).map(|container| container.id).collect())
}

/// Returns the IDs and init processes of a pod's running containers, according to their cgroups.
fn processes(config: &EngineConfig, dir: &Path) -> Vec<(String, Init)> {
    let (Ok(cgroups), Some(pod)) = (Cgroups::find(&config.cgroup_root), state_dirs::spec_in(dir)) else {
        return Vec::new();
    };
    let parent = cgroups.pod(&pod.qos, &pod.uid);
    let find = |id: String| Init::find(&cgroups, &parent.join(&id)).map(|init| (id, init));
    state_dirs::claimed_in(dir).into_iter().filter_map(find).collect()
}

async fn stop(config: &EngineConfig, dir: &Path) {
    let grace = state_dirs::spec_in(dir).map_or(Duration::ZERO, |spec| spec.grace).min(MAX_GRACE);
    if stop_through_shim(dir, grace).await.is_none() {
        let processes = processes(config, dir);
        processes.iter().for_each(|(id, init)| init.signal(stop_signal(dir, id)));
        let _ = timeout(grace, join_all(processes.iter().map(|(_, init)| init.exited()))).await;
    }
}

/// `None` if the shim is gone or unresponsive.
async fn stop_through_shim(dir: &Path, grace: Duration) -> Option<()> {
    // Watched before they are listed, so that no exit in between is missed.
    let mut watch = Connection::open(dir).await.ok()?;
    watch.call_with_timeout(SHORT_TIMEOUT, &Request::Watch).await.ok()?;
    let mut left = running(dir).await?;
    for id in &left {
        call_with_short_timeout(dir, &Request::Signal { id: id.clone(), signal: stop_signal(dir, id) }).await.ok()?;
    }
    let exits = async {
        while !left.is_empty() {
            if let Reply::Exited { id, .. } = watch.receive().await.ok()? {
                left.remove(&id);
            }
        }
        Some(())
    };
    timeout(grace, exits).await.unwrap_or(Some(()))?;
    let _ = call_with_short_timeout(dir, &Request::Stop).await;
    Some(())
}

fn stop_signal(dir: &Path, id: &str) -> i32 {
    state_dirs::record_in(dir, id).map_or(libc::SIGTERM, |record| record.stop_signal)
}
