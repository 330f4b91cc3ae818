//! Publishes the proxy's state in annotations of its Node.

use corten_api::api::core::v1::Node;
use corten_api::well_known::{INGRESS_ERROR_ANNOTATION, INGRESS_PORTS_ANNOTATION};
use corten_client::{Api, Client, Informer};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::RETRY_DELAY;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) ports: Vec<u16>,
    pub(super) error: Option<String>,
}

pub(super) async fn publish(
    client: &Client,
    nodes: Informer<Node>,
    name: &str,
    reports: &watch::Sender<Option<Report>>,
) {
    let (mut receiver, sender, own_name) = (reports.subscribe(), reports.clone(), name.to_owned());
    nodes.on_change(move |_, node| {
        sender.send_if_modified(|_| node.is_some_and(|node| node.metadata.name.as_ref() == Some(&own_name)));
    });
    loop {
        let report = receiver.borrow_and_update().clone();
        if let Some(patch) = report.and_then(|report| plan(&*nodes.get("", name)?, &report)) {
            let api = Api::<Node>::all(client.clone());
            if let Err(error) = api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
                tracing::debug!(%error, "cannot publish the state of the ingress proxy");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        }
        let _ = receiver.changed().await;
    }
}

fn plan(node: &Node, report: &Report) -> Option<Value> {
    let ports = report.ports.iter().map(u16::to_string).reduce(|list, port| format!("{list},{port}"));
    let wanted = [(INGRESS_PORTS_ANNOTATION, ports), (INGRESS_ERROR_ANNOTATION, report.error.clone())];
    let is_current = wanted.iter().all(|(key, value)| node.annotations().get(*key) == value.as_ref());
    (!is_current).then(|| json!({"metadata": {"annotations": Value::from_iter(wanted)}}))
}
