//! A temporary pod that chooses the node of new volumes, by mounting all that must be on the same one.
//!
//! Unless the nodes are known to fill empty volumes from the image, it does that too, with the image's `sh` and `cp`.

use std::collections::BTreeSet;

use anyhow::bail;
use corten_api::api::core::v1::ContainerStateTerminated;
use corten_api::well_known::SELECTED_NODE_ANNOTATION;
use serde_json::json;

use super::progress;
use crate::cluster::{Cluster, Watcher, refusals};
use crate::json::{clean, container_mut};
use crate::names;
use crate::object::{Kind, Object, pods, text};
use crate::translate::{Manifests, Placement, Target, Workload};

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
pub(in crate::commands) async fn fill(
    cluster: &Cluster,
    manifests: &Manifests,
    target: &Target,
    workload: &Workload,
    live: Option<&Object>,
) -> anyhow::Result<()> {
    let image = target.images.get(&workload.name);
    let is_new = |claim: &str| live.is_none_or(|live| pods::claims(live).all(|mounted| mounted != claim));
    let fills: Vec<_> = workload
        .fills
        .iter()
        .filter(|_| !target.has_pod_options())
        .filter(|fill| is_new(&fill.claim) && image.is_none_or(|image| image.may_contain(&fill.path)))
        .collect();
    let (template, group) = (workload.object.template_json(), &workload.volume_group);
    let is_shared = (target.has_other_nodes || target.nodes.is_empty()) && group.services.len() > 1;
    let members = manifests
        .workloads
        .iter()
        .filter(|other| other.name == workload.name || (is_shared && group.services.contains(&other.name)));
    let claims: BTreeSet<&str> = members.flat_map(|member| pods::claims(&member.object)).collect();
    let unplaced = if is_shared { count_unplaced(cluster, &claims).await? } else { 0 };
    if fills.is_empty() && unplaced == 0 {
        return Ok(());
    }
    let mut command = ["sh", "-c", SCRIPT, "sh"].map(str::to_owned).to_vec();
    command.extend(fills.iter().flat_map(|fill| [fill.path.replace('$', "$$"), format!("/.volumes/{}", fill.claim)]));
    let container = &template["spec"]["containers"][0];
    let mut pod = json!({
        "spec": {
            "restartPolicy": "Never",
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "imagePullSecrets": template["spec"]["imagePullSecrets"],
            "nodeSelector": template["spec"]["nodeSelector"],
            "affinity": {"nodeAffinity": template["spec"]["affinity"]["nodeAffinity"]},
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
    });
    if let Some(node) = target.node.as_ref().filter(|_| unplaced > 0) {
        // A volume that already has a node decides.
        let limit = if unplaced == claims.len() { Placement::Required } else { Placement::Preferred };
        group.placement.min(limit).apply(node, &mut pod["spec"]);
    }
    let pod = cluster.object(Kind::Pod, &names::dns_label(&format!("{}-fill-volumes", workload.id)), clean(pod))?;
    // An interrupted `up` may have left one.
    cluster.remove(&pod).await?;
    match cluster.apply(&pod).await {
        // Only if they are required, because the node may have no room for a second pod of that size.
        Err(error) if refusals::is_for_resources(&format!("{error:#}")) => {
            cluster.apply(&pod.edited(|pod| container_mut(pod)["resources"] = container["resources"].clone())?).await?
        }
        result => result?,
    };
    let outcome = wait(cluster, pod.name()).await;
    cluster.remove(&pod).await?;
    let state = outcome.map_err(|error| error.context(format!("cannot fill the volumes of {}", workload.name)))?;
    if fills.is_empty() {
        return Ok(());
    }
    let code = state.exit_code;
    if code == 127 || text(&state.reason) == "StartError" {
        let paths: Vec<&str> = fills.iter().map(|fill| fill.path.as_str()).collect();
        eprintln!(
            "warning: {}: the image lacks sh, ls or cp, so only a node with Corten's own runtime copies {} to its volume",
            workload.name,
            paths.join(", ")
        );
    } else if code != 0 {
        bail!("cannot fill the volumes of {}: {}", workload.name, text(&state.message).trim());
    }
    Ok(())
}

/// Returns how many of the claims have no node yet.
async fn count_unplaced(cluster: &Cluster, claims: &BTreeSet<&str>) -> anyhow::Result<usize> {
    let mut count = 0;
    for claim in claims {
        let has_node = |claim: Object| {
            !claim.annotation(SELECTED_NODE_ANNOTATION).is_empty() || !text(&claim.claim_spec().volume_name).is_empty()
        };
        count += usize::from(!cluster.get(Kind::Claim, claim).await?.is_some_and(has_node));
    }
    Ok(count)
}

/// Returns the termination state of the pod's container.
pub(super) async fn wait(cluster: &Cluster, pod: &str) -> anyhow::Result<ContainerStateTerminated> {
    let mut watcher = Watcher::start(cluster, &[Kind::Pod]).await?;
    let start = tokio::time::Instant::now();
    let has_exited = |watcher: &Watcher| {
        let Some(live) = watcher.get(Kind::Pod, pod) else { bail!("the pod {pod} was deleted") };
        match (pods::termination(live), progress::start_failure(live, start.elapsed())) {
            (None, Some(reason)) => bail!(reason),
            (state, _) => Ok(state.cloned()),
        }
    };
    watcher.until(has_exited).await
}
