//! Temporary pods that run nothing: a node pulls a service's image for them, or creates a volume.

use anyhow::Context;
use corten_api::well_known::HOSTNAME_LABEL;
use serde_json::{Value, json};

use super::fill;
use crate::cluster::Cluster;
use crate::json::clean;
use crate::names;
use crate::object::{Kind, pods};
use crate::translate::{Target, Workload};

/// A program that no image has, so that nothing of the service runs.
const NO_PROGRAM: &str = "/.corten-check-image";

/// Returns the ID of the image that a new pod of the service would run.
pub(in crate::commands) async fn image_id(cluster: &Cluster, workload: &Workload) -> anyhow::Result<String> {
    run(cluster, workload, |_| {}).await.with_context(|| format!("a node cannot get the image of {}", workload.name))
}

/// Has this node mount a claim, which creates its volume here.
pub(super) async fn mount_here(
    cluster: &Cluster,
    target: &Target,
    workload: &Workload,
    claim: &str,
) -> anyhow::Result<()> {
    let mount = |spec: &mut Value| {
        spec["nodeSelector"] = json!({HOSTNAME_LABEL: target.node});
        spec["volumes"] = json!([{"name": "volume", "persistentVolumeClaim": {"claimName": claim}}]);
        spec["containers"][0]["volumeMounts"] = json!([{"name": "volume", "mountPath": "/.volume"}]);
    };
    run(cluster, workload, mount).await.map(drop).with_context(|| format!("cannot create the volume {claim}"))
}

/// Runs a pod with the service's image but no program, and returns the ID of that image.
async fn run(cluster: &Cluster, workload: &Workload, change: impl FnOnce(&mut Value)) -> anyhow::Result<String> {
    let spec = &workload.object.template_json()["spec"];
    let container = &spec["containers"][0];
    let mut context = spec["securityContext"].clone();
    // They may need the service's pod options.
    context["sysctls"].take();
    let mut spec = json!({
        "restartPolicy": "Never",
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "nodeSelector": spec["nodeSelector"],
        "imagePullSecrets": spec["imagePullSecrets"],
        "securityContext": context,
        "containers": [{
            "name": "check",
            "image": container["image"],
            "imagePullPolicy": container["imagePullPolicy"],
            "command": [NO_PROGRAM],
            "resources": container["resources"],
            "securityContext": container["securityContext"],
        }],
    });
    change(&mut spec);
    let name = names::dns_label(&format!("{}-check-image", workload.id));
    let pod = cluster.object(Kind::Pod, &name, clean(json!({"spec": spec})))?;
    // An interrupted command may have left one.
    cluster.remove(&pod).await?;
    cluster.apply(&pod).await?;
    let outcome = fill::wait(cluster, &name).await;
    let ended = cluster.get(Kind::Pod, &name).await?;
    cluster.remove(&pod).await?;
    outcome.map(|_| ended.as_ref().map_or("", pods::image_id).to_owned())
}
