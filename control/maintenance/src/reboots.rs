//! Cordons, drains and uncordons, on the server that leads.

use std::sync::Arc;
use std::time::Duration;

use corten_admin_api::reboots::Step;
use corten_api::api::core::v1::{Node, PersistentVolume, Pod};
use corten_api::replication::LABEL_PREFIX;
use corten_api::status::Status;
use corten_apiserver::Identity;
use corten_client::Api;
use corten_jobs::{Job, Next, async_trait};
use corten_server::turns::is_restarting_for_options;
use corten_store::Changes;
use kube::ResourceExt;
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::json;

use crate::access::Maintenance;
use crate::plan::Record;
use crate::plan::reboots::{Observed, is_drained, only_copy};

/// Marks a node that is cordoned only for its reboot.
const CORDON_ANNOTATION: &str = "corten.dev/cordoned-for-reboot";
/// Evictions that a budget refuses are repeated.
const INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct Driver {
    pub(crate) maintenance: Arc<Maintenance>,
    pub(crate) changes: Changes,
}

#[async_trait]
impl Job for Driver {
    async fn pass(&mut self) -> anyhow::Result<Next> {
        Ok(if reconcile(&self.maintenance).await? { Next::After(INTERVAL) } else { Next::OnChange })
    }

    async fn changed(&mut self) {
        self.changes.next().await;
    }
}

/// Returns whether there is more to do.
async fn reconcile(maintenance: &Maintenance) -> Result<bool, Status> {
    maintenance.cx.nodes.synced().await;
    let marked = maintenance.cx.nodes.find(|node| node.annotations().contains_key(CORDON_ANNOTATION));
    if marked.is_empty() && maintenance.local()?.active_reboots().is_none() {
        return Ok(false);
    }
    let client = maintenance.cx.client(Identity::controller_manager())?;
    let (record, _) = maintenance.read().await?;
    let series = record.active_reboots();
    let cordoned = series.and_then(|series| series.node_in(&[Step::Draining, Step::Rebooting]));
    for node in marked.iter().filter(|node| node.metadata.name.as_deref() != cordoned) {
        set_cordon(&client, node, false).await?;
    }
    let Some(series) = series else { return Ok(true) };
    let mut undrained = None;
    if let Some(node) = series.node_in(&[Step::Draining]).and_then(|name| maintenance.cx.nodes.get("", name)) {
        let is_cordoned = node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let with_copy = ListParams::default().labels(&format!("{LABEL_PREFIX}{name}"));
        let volumes = Api::<PersistentVolume>::all(client.clone()).list(&with_copy).await.map_err(Status::internal)?;
        undrained = match (is_cordoned, volumes.iter().find_map(|volume| only_copy(volume, name))) {
            (true, Some(obstacle)) => Some(obstacle),
            (true, None) => evict(&client, name).await?,
            (false, _) => set_cordon(&client, &node, true).await.map(|()| Some("it is being cordoned".to_owned()))?,
        };
    }
    let advance = |record: &mut Record, machines: &[_]| {
        let now = maintenance.now();
        let is_upgrading = record.open_upgrade().is_some_and(|upgrade| upgrade.restarting(now).is_some());
        let observed = Observed {
            machines,
            has_external_etcd: maintenance.cx.has_external_etcd(),
            is_restarting: is_upgrading || is_restarting_for_options(&maintenance.cx.store.snapshot()),
            undrained: undrained.clone(),
            now,
        };
        // The evictions were those of this step.
        if let Some(current) = record.reboots.as_mut().filter(|current| *current == series) {
            current.advance(&observed);
        }
        Ok(())
    };
    maintenance.update(advance).await.map(|_| true)
}

async fn set_cordon(client: &kube::Client, node: &Node, is_cordoned: bool) -> Result<(), Status> {
    let annotations = json!({CORDON_ANNOTATION: is_cordoned.then_some("true")});
    let patch = Patch::Merge(json!({
        "metadata": {"resourceVersion": node.resource_version(), "annotations": annotations},
        "spec": {"unschedulable": is_cordoned.then_some(true)},
    }));
    let nodes = Api::<Node>::all(client.clone());
    nodes.patch(&node.name_any(), &PatchParams::default(), &patch).await.map(drop).map_err(Status::internal)
}

/// Evicts the pods of a node, and returns what keeps one there.
async fn evict(client: &kube::Client, node: &str) -> Result<Option<String>, Status> {
    let selection = ListParams::default().fields(&format!("spec.nodeName={node}"));
    let pods = Api::<Pod>::all(client.clone()).list(&selection).await.map_err(Status::internal)?;
    let (mut refused, mut stopping) = (None, None);
    for Pod { metadata, .. } in pods.into_iter().filter(is_drained) {
        let name = metadata.name.clone().unwrap_or_default();
        let namespace = metadata.namespace.unwrap_or_default();
        stopping.get_or_insert_with(|| format!("the pod {namespace}/{name} has not stopped"));
        if metadata.deletion_timestamp.is_some() {
            continue;
        }
        // A StatefulSet's replacement has the same name.
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name},
            "deleteOptions": {"preconditions": {"uid": metadata.uid}}});
        let request = http::Request::post(format!("/api/v1/namespaces/{namespace}/pods/{name}/eviction"));
        let request = request.header(http::header::CONTENT_TYPE, "application/json").body(eviction.to_string().into());
        match client.request_text(request.map_err(Status::internal)?).await {
            Err(kube::Error::Api(status)) if !matches!(status.code, 404 | 409) => {
                refused.get_or_insert(format!("the pod {namespace}/{name} stays: {}", status.message));
            }
            _ => {}
        }
    }
    Ok(refused.or(stopping))
}
