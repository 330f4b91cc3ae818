//! Has a node pull a service's image in a temporary pod, when the command cannot ask the registry itself.

use serde_json::json;

use super::fill;
use crate::cluster::{Cluster, Kind, pods};
use crate::json::{clean, text};
use crate::translate::{Workload, names};

/// A program that no image has, so that nothing of the service runs.
const NO_PROGRAM: &str = "/.corten-check-image";

/// Returns the ID of the image that a new pod of the service would run.
pub(in crate::commands) async fn image_id(cluster: &Cluster, workload: &Workload) -> anyhow::Result<String> {
    let spec = &workload.object["spec"]["template"]["spec"];
    let container = &spec["containers"][0];
    let spec = json!({
        "restartPolicy": "Never",
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "nodeSelector": spec["nodeSelector"],
        "imagePullSecrets": spec["imagePullSecrets"],
        "securityContext": spec["securityContext"],
        "containers": [{
            "name": "check",
            "image": container["image"],
            "imagePullPolicy": container["imagePullPolicy"],
            "command": [NO_PROGRAM],
            "resources": container["resources"],
            "securityContext": container["securityContext"],
        }],
    });
    let name = names::dns_label(&format!("{}-check-image", workload.id));
    let pod = clean(cluster.object(Kind::Pod, &name, json!({"spec": spec})));
    // An interrupted command may have left one.
    fill::remove(cluster, &pod).await?;
    cluster.apply(&pod).await?;
    let outcome = fill::wait(cluster, &name).await;
    let ended = cluster.get(Kind::Pod, &name).await?.unwrap_or_default();
    fill::remove(cluster, &pod).await?;
    outcome.map_err(|error| error.context(format!("a node cannot get the image of {}", workload.name)))?;
    Ok(text(&pods::status(&ended)["imageID"]).to_owned())
}
