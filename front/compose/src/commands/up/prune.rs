//! Deletes the objects that a project no longer needs. Claims are never pruned.

use serde_json::Value;

use super::credentials;
use crate::cluster::{Cluster, Kind, pods};
use crate::commands::{live, release};
use crate::images::Registries;
use crate::json::{label, name};
use crate::translate::{Manifests, names};

/// Removes the workloads of services that are no longer wanted, with their Services and policies.
pub(in crate::commands) async fn remove_orphans(cluster: &Cluster, orphans: &[&Value]) -> anyhow::Result<()> {
    if orphans.is_empty() {
        return Ok(());
    }
    let left = cluster.delete_workloads(orphans).await?;
    for object in cluster.list(&live::NETWORK_KINDS).await? {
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

/// Deletes the Services, policies, Secrets, ConfigMaps and registry credentials that neither the manifests nor any
/// revision of a workload uses.
pub(in crate::commands) async fn prune(
    cluster: &Cluster,
    registries: &dyn Registries,
    manifests: &Manifests,
) -> anyhow::Result<()> {
    let owners = cluster.list(&[Kind::Deployment, Kind::ReplicaSet, Kind::Job]).await?;
    let pods = cluster.list(&[Kind::Pod]).await?;
    let workloads = owners.iter().filter(|owner| live::is_workload(owner));
    let current: Vec<&Value> = workloads.map(|workload| &workload["spec"]["template"]).chain(&pods).collect();
    credentials::prune(cluster, registries, &current).await?;
    let released = release::mounted(cluster).await?;
    let templates: Vec<&Value> = owners.iter().map(|owner| &owner["spec"]["template"]).collect();
    for object in cluster.list(&[Kind::Ingress, Kind::Service, Kind::Policy, Kind::Secret, Kind::ConfigMap]).await? {
        let is_used = match (label(&object, names::SERVICE), Kind::of(&object)) {
            ("", Kind::Policy) => {
                let selector = object["spec"]["podSelector"]["matchLabels"].as_object();
                selector.into_iter().flatten().any(|(key, _)| pods.iter().any(|pod| !label(pod, key).is_empty()))
            }
            ("", Kind::Secret)
                if name(&object) == cluster.scope.record(credentials::NAME) || release::is_record(&object) =>
            {
                true
            }
            ("", kind) => {
                let is_object = |file: (Kind, &str)| file == (kind, name(&object));
                released.iter().any(|(kind, name)| is_object((*kind, name)))
                    || templates.iter().copied().chain(&pods).flat_map(pods::files).any(is_object)
            }
            // The object of a service that this command did not select, or whose pod was left behind.
            (service, _) => {
                manifests.workloads.iter().all(|workload| workload.id != service)
                    && (protects(&object, &pods) || owners.iter().any(|owner| label(owner, names::SERVICE) == service))
            }
        };
        if !is_wanted(manifests, &object) && !is_used {
            cluster.delete(&object).await?;
        }
    }
    Ok(())
}

pub(super) fn is_wanted(manifests: &Manifests, object: &Value) -> bool {
    manifests.objects().any(|wanted| wanted["kind"] == object["kind"] && name(wanted) == name(object))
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
