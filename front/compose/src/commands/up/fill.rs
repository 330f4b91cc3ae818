//! Fills empty volumes from the image, as Docker does, by running the image's `sh` and `cp` in a temporary pod.

use anyhow::bail;
use serde_json::{Value, json};

use super::progress;
use crate::cluster::{Cluster, Kind, Watcher, pods};
use crate::images::LocalImage;
use crate::json::{clean, name, number, text};
use crate::translate::{Workload, names};

/// Takes pairs of source and volume. The marker makes the next run complete a copy that was cut short.
const SCRIPT: &str = r#"set -e
while [ $# -gt 0 ]; do
  content=`ls -A "$2"`
  if [ -d "$1" ] && { [ -z "$content" ] || [ -e "$2/.corten-filling" ]; }; then
    : > "$2/.corten-filling"
    cp -a "$1/." "$2/"
    rm "$2/.corten-filling"
  fi
  shift 2
done"#;

/// Fills the claims that the service's `live` workload does not mount yet.
pub(super) async fn fill(
    cluster: &Cluster,
    workload: &Workload,
    live: Option<&Value>,
    image: Option<&LocalImage>,
) -> anyhow::Result<()> {
    let is_new =
        |claim: &str| live.is_none_or(|live| pods::claims(&live["spec"]["template"]).all(|mounted| mounted != claim));
    let fills: Vec<_> = workload
        .fills
        .iter()
        .filter(|fill| is_new(&fill.claim) && image.is_none_or(|image| image.may_contain(&fill.path)))
        .collect();
    if fills.is_empty() {
        return Ok(());
    }
    let template = &workload.object["spec"]["template"];
    // All claims, so that the pod runs on the node that has them.
    let claims: Vec<&str> = pods::claims(template).collect();
    let mut command = ["sh", "-c", SCRIPT, "sh"].map(str::to_owned).to_vec();
    command.extend(fills.iter().flat_map(|fill| [fill.path.replace('$', "$$"), format!("/.volumes/{}", fill.claim)]));
    let container = &template["spec"]["containers"][0];
    let pod = clean(json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": names::dns_label(&format!("{}-fill-volumes", workload.id)),
            "labels": {names::MANAGED_BY: names::MANAGER, names::PROJECT: cluster.project},
        },
        "spec": {
            "restartPolicy": "Never",
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "nodeSelector": template["spec"]["nodeSelector"],
            "affinity": template["spec"]["affinity"],
            "containers": [{
                "name": "fill",
                "image": container["image"],
                "imagePullPolicy": container["imagePullPolicy"],
                "command": command,
                "terminationMessagePolicy": "FallbackToLogsOnError",
                "securityContext": {"runAsUser": 0, "runAsGroup": 0},
                "volumeMounts": claims.iter().map(|claim| json!({"name": claim, "mountPath": format!("/.volumes/{claim}")})).collect::<Vec<_>>(),
            }],
            "volumes": claims.iter().map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}})).collect::<Vec<_>>(),
        },
    }));
    // An interrupted `up` may have left one.
    remove(cluster, &pod).await?;
    cluster.apply(&pod).await?;
    let outcome = wait(cluster, name(&pod)).await;
    remove(cluster, &pod).await?;
    let state = outcome.map_err(|error| error.context(format!("cannot fill the volumes of {}", workload.name)))?;
    let code = number(&state["exitCode"]);
    if code == 127 || state["reason"] == "StartError" {
        let paths: Vec<&str> = fills.iter().map(|fill| fill.path.as_str()).collect();
        eprintln!(
            "warning: {}: cannot copy {} from the image to its volume: the image lacks sh, ls or cp",
            workload.name,
            paths.join(", ")
        );
    } else if code != 0 {
        bail!("cannot fill the volumes of {}: {}", workload.name, text(&state["message"]).trim());
    }
    Ok(())
}

async fn remove(cluster: &Cluster, pod: &Value) -> anyhow::Result<()> {
    cluster.delete(pod).await?;
    cluster.wait_until_gone(Kind::Pod, |other| name(other) == name(pod)).await
}

/// Returns the termination state of the pod's container.
async fn wait(cluster: &Cluster, pod: &str) -> anyhow::Result<Value> {
    let mut watcher = Watcher::start(cluster, &[Kind::Pod]).await?;
    let start = tokio::time::Instant::now();
    loop {
        let Some(live) = watcher.get(Kind::Pod, pod) else { bail!("the pod {pod} was deleted") };
        if let Some(state) = pods::termination(live) {
            return Ok(state.clone());
        }
        if let Some(reason) = progress::start_failure(live, start.elapsed()) {
            bail!(reason);
        }
        tokio::time::timeout(progress::RECHECK, watcher.changed()).await.unwrap_or(Ok(()))?;
    }
}
