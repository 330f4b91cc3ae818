//! Changes to an existing container: limits, restart policy, name and networks.

use std::sync::Arc;

use serde_json::{Value, json};

use super::config::HostConfig;
use super::container::Container;
use super::{Containers, resources, validate};
use crate::error::{Error, Result};
use crate::http::{Request, Response, response};
use crate::networks::Change;

/// The fields of `HostConfig` that can be updated.
const UPDATABLE: [&str; 11] = [
    "BlkioWeight",
    "CpuPeriod",
    "CpuQuota",
    "CpuShares",
    "CpusetCpus",
    "CpusetMems",
    "Memory",
    "MemoryReservation",
    "MemorySwap",
    "NanoCpus",
    "PidsLimit",
];

pub(super) async fn handle(
    containers: &Arc<Containers>,
    container: Arc<Container>,
    mut request: Request,
) -> Result<Response> {
    let changes: HostConfig = request.json().await?;
    let _guard = container.lock().await?;
    let (record, engine) = (container.snapshot(), &containers.engine);
    let mut host = apply(&record.host_config, &changes)?;
    validate::resources(&mut host, engine.has_cgroup_v2())?;
    if let Some(run) = record.state.status.run() {
        let failed = |error| Error::internal(format!("Cannot update container {}: {error}", container.id));
        engine.update_from_oci(run, run, resources::to_oci(&host)?.to_string()).await.map_err(failed)?;
        engine.update(run, None, resources::of_pod(&host)).await.map_err(failed)?;
    }
    container.record.lock().host_config = host;
    container.save().await?;
    container.emit(&containers.events, "update", &[]);
    Ok(response::json(&json!({"Warnings": null})))
}

/// Returns `current` with the fields that are set in `changes`.
fn apply(current: &HostConfig, changes: &HostConfig) -> Result<HostConfig> {
    let (mut document, unset) = (json!(current), json!(HostConfig::default()));
    let Value::Object(fields) = json!(changes) else { return Ok(current.clone()) };
    for (name, value) in fields {
        if UPDATABLE.contains(&name.as_str()) || name == "RestartPolicy" {
            if value != unset[&name] {
                document[name] = value;
            }
        } else if validate::is_set(&value) && value != unset[&name] && value != json!(-1) {
            return Err(Error::unsupported(format_args!("updating {name}")));
        }
    }
    let host: HostConfig = serde_json::from_value(document).map_err(|error| Error::bad_request(error.to_string()))?;
    if changes.memory_swap == 0 && host.memory_swap > 0 && host.memory > host.memory_swap {
        return Err(Error::conflict(
            "Memory limit should be smaller than already set memoryswap limit, update the memoryswap at the same time",
        ));
    }
    for (changed, set, conflicts) in [
        ("CPU Quota", "NanoCPUs", changes.cpu_quota > 0 && current.nano_cpus > 0),
        ("CPU Period", "NanoCPUs", changes.cpu_period > 0 && current.nano_cpus > 0),
        ("Nano CPUs", "CPU Quota", changes.nano_cpus > 0 && current.cpu_quota > 0),
        ("Nano CPUs", "CPU Period", changes.nano_cpus > 0 && current.cpu_period > 0),
    ] {
        if conflicts {
            return Err(Error::conflict(format!(
                "Conflicting options: {changed} cannot be updated as {set} has already been set"
            )));
        }
    }
    if host.auto_remove && !["", "no"].contains(&host.restart_policy.name.as_str()) {
        return Err(Error::conflict(
            "Restart policy cannot be updated because AutoRemove is enabled for the container",
        ));
    }
    Ok(host)
}

pub(super) async fn rename(
    containers: &Arc<Containers>,
    container: Arc<Container>,
    request: Request,
) -> Result<Response> {
    let name = request.param("name").ok_or_else(|| Error::bad_request("Neither old nor new names may be empty"))?;
    let _guard = container.lock().await?;
    let mut record = container.snapshot();
    let name = containers.reserve_name(name, &container.id)?;
    let old_name = std::mem::replace(&mut record.name, name);
    if old_name == record.name {
        return Err(Error::bad_request("Renaming a container with the same name as its current name"));
    }
    let (netns, mut attachments) = (running_netns(&container), record.attachments.clone());
    containers.networks.rename(record.member(&container.dir, netns.as_deref()), &mut attachments);
    {
        let mut current = container.record.lock();
        (current.name, current.attachments) = (record.name, attachments);
    }
    containers.release_name(&old_name);
    container.save().await?;
    container.emit(&containers.events, "rename", &[("oldName", &format!("/{old_name}"))]);
    Ok(response::no_content())
}

/// Connects a container to a network, or disconnects it: `POST /networks/ID/connect` and `/disconnect`.
pub(crate) async fn change_network(containers: &Arc<Containers>, name: &str, change: Change) -> Result<()> {
    let container = containers.find(name)?;
    let _guard = container.lock().await?;
    let (record, netns) = (container.snapshot(), running_netns(&container));
    let mut attachments = record.attachments.clone();
    let changed =
        containers.networks.change(record.member(&container.dir, netns.as_deref()), &mut attachments, change).await;
    // A disconnection can fail after the link is gone.
    container.record.lock().attachments = attachments;
    changed.and(container.save().await)
}

fn running_netns(container: &Container) -> Option<std::path::PathBuf> {
    container.status().run()?;
    container.run.lock().netns.clone()
}
