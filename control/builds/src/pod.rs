//! The pod of a remote build, which subjects it to the admission, quota, scheduling and policies of its namespace.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use corten_api::Typed;
use corten_api::api::core::v1::{Node, Pod};
use corten_api::node_network::{internal_ips, kubelet_endpoint};
use corten_api::pod_options::NODE_LABEL;
use corten_api::status::Status;
use corten_build_api::POD_IMAGE;
use corten_client::{Api, Client, error_message};
use futures::TryStreamExt;
use kube::ResourceExt;
use kube::api::{DeleteParams, ListParams, PostParams, Preconditions, WatchEvent};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

const LABEL: &str = "corten.dev/build";
const ARCHITECTURE_LABEL: &str = "kubernetes.io/arch";
const CONTAINER: &str = "build";
const START_TIMEOUT: Duration = Duration::from_secs(30);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_PROBES: usize = 4;
const MAX_BUILD_SECONDS: u32 = 4 * 60 * 60;

/// The user's requirements for the pod.
#[derive(Default)]
pub(crate) struct Requirements {
    pub(crate) architecture: Option<String>,
    /// Quantities by resource name.
    pub(crate) limits: BTreeMap<String, String>,
}

pub(crate) struct BuildPod {
    client: Client,
    namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
}

impl BuildPod {
    /// Creates the pod as `user`. All other requests use `system`, so that they outlast the user's access.
    pub(crate) async fn create(
        user: Client,
        system: Client,
        namespace: &str,
        requirements: &Requirements,
    ) -> Result<Self, Status> {
        let selector = ListParams::default().labels(&format!("{NODE_LABEL}=true"));
        let nodes = Api::<Node>::all(system.clone()).list(&selector).await.map_err(status)?;
        if nodes.is_empty() {
            return Err(Status::bad_request("no node can build: one must have this release and the built-in runtime"));
        }
        let preferred = first_responding(&ranked(&nodes, namespace, requirements.architecture.as_deref())).await;
        let pod = Pod::from_json(manifest(preferred, requirements).to_string().as_bytes()).map_err(Status::internal)?;
        let pod =
            Api::<Pod>::namespaced(user, namespace).create(&PostParams::default(), &pod).await.map_err(|error| {
                let mut refusal = status(error);
                refusal.message =
                    format!("cannot create the build's pod: {}{}", refusal.message, hint(&refusal.message));
                refusal
            })?;
        Ok(Self {
            client: system,
            namespace: namespace.to_owned(),
            name: pod.name_any(),
            uid: pod.uid().unwrap_or_default(),
        })
    }

    /// Waits until the pod is ready for the connection, and returns its node.
    pub(crate) async fn started(&self) -> anyhow::Result<Node> {
        let mut changes = corten_client::changes::<Pod>(&self.client, &self.namespace, &self.name).await?;
        let mut reason = "it has no node".to_owned();
        let running = async {
            while let Some(WatchEvent::Added(pod) | WatchEvent::Modified(pod)) = changes.try_next().await? {
                match progress(&pod.to_value()?) {
                    Progress::Running(node) => return Ok(node),
                    Progress::Waiting(why) => reason = why,
                    Progress::Failed(why) => bail!("the build's pod cannot start: {why}"),
                }
            }
            bail!("the build's pod was deleted")
        };
        let node = tokio::time::timeout(START_TIMEOUT, running).await;
        let node =
            node.map_err(|_| anyhow!("the build's pod did not start in {} s: {reason}", START_TIMEOUT.as_secs()))??;
        Api::all(self.client.clone()).get(&node).await.with_context(|| format!("cannot read node {node}"))
    }

    pub(crate) async fn delete(&self) {
        let preconditions = Some(Preconditions { uid: Some(self.uid.clone()), resource_version: None });
        let params = DeleteParams { preconditions, ..DeleteParams::default() };
        // Its node deletes it too.
        let _ = Api::<Pod>::namespaced(self.client.clone(), &self.namespace).delete(&self.name, &params).await;
    }
}

pub(crate) fn status(error: kube::Error) -> Status {
    match error {
        kube::Error::Api(refusal) => Status::failure(refusal.code, "BuildRefused", refusal.message),
        other => Status::internal(error_message(&other)),
    }
}

fn hint(message: &str) -> &'static str {
    if message.contains("violates PodSecurity") {
        "\nhint: RUN steps are root in their containers, so build in a namespace with the level baseline"
    } else if message.contains("quota") {
        "\nhint: a build counts as a pod; set its size with CORTEN_BUILD_CPUS and CORTEN_BUILD_MEMORY, or a LimitRange"
    } else {
        ""
    }
}

fn manifest(preferred_node: Option<&str>, requirements: &Requirements) -> Value {
    let preference = |node| json!({"weight": 100, "preference": {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}});
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"generateName": "corten-build-", "labels": {LABEL: "true"}},
        "spec": {
            "containers": [{"name": CONTAINER, "image": POD_IMAGE, "resources": {"limits": requirements.limits}}],
            "hostname": "buildkitsandbox",
            "restartPolicy": "Never",
            "activeDeadlineSeconds": MAX_BUILD_SECONDS,
            // The next build gets the quota at once.
            "terminationGracePeriodSeconds": 0,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "dnsConfig": {"options": [{"name": "ndots", "value": "1"}]},
            "nodeSelector": {NODE_LABEL: "true"},
            "tolerations": [{"key": LABEL, "operator": "Exists"}],
            "affinity": {"nodeAffinity": {
                "preferredDuringSchedulingIgnoredDuringExecution": Vec::from_iter(preferred_node.map(preference)),
            }},
        },
    })
}

/// A failed node has no taint for its first seconds.
async fn first_responding<'a>(nodes: &[&'a Node]) -> Option<&'a str> {
    for node in nodes.iter().take(MAX_PROBES) {
        let endpoints = Vec::from_iter(internal_ips(node).filter_map(|address| kubelet_endpoint(node, &[address])));
        if let Ok(Ok(_)) = tokio::time::timeout(PROBE_TIMEOUT, tokio::net::TcpStream::connect(&endpoints[..])).await {
            return node.metadata.name.as_deref();
        }
    }
    None
}

/// Returns the nodes in the same order for each build of a namespace, so that the first has its cache.
fn ranked<'a>(nodes: &'a [Node], namespace: &str, architecture: Option<&str>) -> Vec<&'a Node> {
    let accepts_builds = |node: &&Node| {
        let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
        taints.all(|taint| taint.key == LABEL || taint.effect == "PreferNoSchedule")
    };
    let rank = |node: &&Node| {
        let label = |key: &str| node.labels().get(key).map(String::as_str);
        let hash: [u8; 32] = Sha256::digest(format!("{namespace}/{}", node.name_any())).into();
        (label(ARCHITECTURE_LABEL) == architecture, label(LABEL) == Some("true"), hash)
    };
    let mut nodes = Vec::from_iter(nodes.iter().filter(accepts_builds));
    nodes.sort_by_cached_key(|node| std::cmp::Reverse(rank(node)));
    nodes
}

enum Progress {
    Running(String),
    Waiting(String),
    Failed(String),
}

fn progress(pod: &Value) -> Progress {
    let status = &pod["status"];
    let item = |list: &str, key: &str, value: &str| {
        status[list].as_array().and_then(|items| items.iter().find(|item| item[key] == value)).unwrap_or(&Value::Null)
    };
    let Some(node) = pod["spec"]["nodeName"].as_str() else {
        let message = item("conditions", "type", "PodScheduled")["message"].as_str();
        return Progress::Waiting(message.unwrap_or("it has no node").to_owned());
    };
    let state = &item("containerStatuses", "name", CONTAINER)["state"];
    let message = status["message"].as_str().or(state["waiting"]["message"].as_str());
    let message = format!("node {node}: {}", message.unwrap_or("see `kubectl get events`"));
    if state["running"].is_object() {
        Progress::Running(node.to_owned())
    } else if status["phase"] == "Failed" || state["waiting"]["reason"] == "CreateContainerConfigError" {
        Progress::Failed(message)
    } else {
        Progress::Waiting(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, labels: Value, taint: Option<&str>) -> Node {
        let taints = Vec::from_iter(taint.map(|key| json!({"key": key, "effect": "NoSchedule"})));
        let node = json!({"metadata": {"name": name, "labels": labels}, "spec": {"taints": taints}});
        Node::from_json(node.to_string().as_bytes()).unwrap()
    }

    fn preferred_node<'a>(nodes: &'a [Node], namespace: &str, architecture: Option<&str>) -> Option<&'a str> {
        ranked(nodes, namespace, architecture)[0].metadata.name.as_deref()
    }

    #[test]
    fn a_namespace_keeps_its_node_unless_another_suits_better() {
        let amd64 = json!({ARCHITECTURE_LABEL: "amd64"});
        let mut nodes = Vec::from(["a", "b", "c"].map(|name| node(name, amd64.clone(), None)));
        let first = preferred_node(&nodes, "shop", None).unwrap().to_owned();
        nodes.remove(nodes.iter().position(|node| node.name_any() != first).unwrap());
        assert_eq!(preferred_node(&nodes, "shop", None), Some(&*first));
        let builder = json!({ARCHITECTURE_LABEL: "amd64", LABEL: "true"});
        nodes.push(node("down", builder.clone(), Some("node.kubernetes.io/unreachable")));
        assert_eq!(preferred_node(&nodes, "shop", None), Some(&*first));
        nodes.extend([node("builder", builder, Some(LABEL)), node("arm", json!({ARCHITECTURE_LABEL: "arm64"}), None)]);
        assert_eq!(preferred_node(&nodes, "shop", None), Some("builder"));
        assert_eq!(preferred_node(&nodes, "shop", Some("arm64")), Some("arm"));
    }
}
