//! Deletes the objects that a project no longer needs. Claims are never pruned.

use serde_json::Value;

use crate::cluster::{Cluster, Kind};
use crate::json::{items, label, name};
use crate::translate::{Manifests, names};

/// Removes the workloads of services that are no longer defined, with their Services and policies.
pub(super) async fn remove_orphans(cluster: &Cluster, orphans: &[&Value]) -> anyhow::Result<()> {
    if orphans.is_empty() {
        return Ok(());
    }
    let left = cluster.delete_workloads(orphans).await?;
    for object in cluster.list(&[Kind::Ingress, Kind::Service, Kind::Policy]).await? {
        if orphans.iter().any(|orphan| name(orphan) == label(&object, names::SERVICE)) && !protects(&object, &left) {
            cluster.delete(&object).await?;
        }
    }
    orphans.iter().for_each(|orphan| eprintln!("{}: removed", name(orphan)));
    Ok(())
}

/// Whether an object is the policy of one of these pods. A pod on a node that is cut off may still run.
fn protects(object: &Value, pods: &[Value]) -> bool {
    let service = label(object, names::SERVICE);
    Kind::of(object) == Kind::Policy && pods.iter().any(|pod| label(pod, names::SERVICE) == service)
}

/// Deletes the Services, policies, Secrets and ConfigMaps that neither the file nor any revision of a workload uses.
pub(super) async fn prune(cluster: &Cluster, manifests: &Manifests) -> anyhow::Result<()> {
    let owners = cluster.list(&[Kind::Deployment, Kind::ReplicaSet, Kind::Job]).await?;
    let pods = cluster.list(&[Kind::Pod]).await?;
    let templates: Vec<&Value> = owners.iter().map(|owner| &owner["spec"]["template"]).collect();
    for object in cluster.list(&[Kind::Ingress, Kind::Service, Kind::Policy, Kind::Secret, Kind::ConfigMap]).await? {
        let is_wanted =
            manifests.objects().any(|wanted| wanted["kind"] == object["kind"] && name(wanted) == name(&object));
        let is_used = match (label(&object, names::SERVICE), Kind::of(&object)) {
            ("", Kind::Policy) => {
                let selector = object["spec"]["podSelector"]["matchLabels"].as_object();
                selector.into_iter().flatten().any(|(key, _)| pods.iter().any(|pod| !label(pod, key).is_empty()))
            }
            ("", _) => templates.iter().copied().chain(&pods).any(|pod| mounts(pod, name(&object))),
            // The object of a service that this command did not select, or whose pod was left behind.
            (service, _) => {
                manifests.workloads.iter().all(|workload| workload.id != service)
                    && (protects(&object, &pods) || owners.iter().any(|owner| label(owner, names::SERVICE) == service))
            }
        };
        if !is_wanted && !is_used {
            cluster.delete(&object).await?;
        }
    }
    Ok(())
}

fn mounts(pod: &Value, object: &str) -> bool {
    items(&pod["spec"]["volumes"])
        .iter()
        .any(|volume| volume["secret"]["secretName"] == object || volume["configMap"]["name"] == object)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_policy_stays_while_a_pod_of_its_service_is_left() {
        let object = |kind, service| json!({"kind": kind, "metadata": {"labels": {(names::SERVICE): service}}});
        let left = [object("Pod", "web")];
        assert!(protects(&object("NetworkPolicy", "web"), &left));
        assert!(!protects(&object("NetworkPolicy", "db"), &left));
        assert!(!protects(&object("Service", "web"), &left));
    }
}
