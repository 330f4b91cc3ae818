//! Deletes the objects that a project no longer needs. Claims are never pruned.

use super::credentials;
use crate::cluster::Cluster;
use crate::commands::{live, release};
use crate::images::Registries;
use crate::names;
use crate::object::{Kind, Object, pods};
use crate::translate::Manifests;

/// Removes the workloads of services that are no longer wanted, with their Services and policies.
pub(in crate::commands) async fn remove_orphans(cluster: &Cluster, orphans: &[&Object]) -> anyhow::Result<()> {
    if orphans.is_empty() {
        return Ok(());
    }
    let left = cluster.delete_workloads(orphans).await?;
    for object in cluster.list(&live::NETWORK_KINDS).await? {
        if orphans.iter().any(|orphan| orphan.name() == object.label(names::SERVICE)) && !protects(&object, &left) {
            cluster.delete(&object).await?;
        }
    }
    orphans.iter().for_each(|orphan| eprintln!("{}: removed", orphan.name()));
    Ok(())
}

/// Whether an object is the policy of one of these pods. A pod on a node that is cut off may still run.
fn protects(object: &Object, pods: &[Object]) -> bool {
    let service = object.label(names::SERVICE);
    object.kind() == Kind::Policy && pods.iter().any(|pod| pod.label(names::SERVICE) == service)
}

/// Deletes the Services, policies, Secrets, ConfigMaps and registry credentials that neither the manifests nor any
/// revision of a workload uses.
pub(in crate::commands) async fn prune(
    cluster: &Cluster,
    registries: &dyn Registries,
    manifests: &Manifests,
) -> anyhow::Result<()> {
    let owners = cluster.list(&[&Kind::WORKLOADS[..], &[Kind::ReplicaSet]].concat()).await?;
    let pods = cluster.list(&[Kind::Pod]).await?;
    let workloads = owners.iter().filter(|owner| owner.is_workload());
    let current: Vec<&Object> = workloads.chain(&pods).collect();
    credentials::prune(cluster, registries, &current).await?;
    let released = release::mounted(cluster).await?;

    for object in cluster.list(&[Kind::Ingress, Kind::Service, Kind::Policy, Kind::Secret, Kind::ConfigMap]).await? {
        let is_used = match (object.label(names::SERVICE), object.kind()) {
            _ if is_superseded(manifests, &object) => false,
            ("", Kind::Policy) => {
                let selector =
                    object.policy_spec().pod_selector.as_ref().and_then(|selector| selector.match_labels.as_ref());
                selector.into_iter().flatten().any(|(key, _)| pods.iter().any(|pod| !pod.label(key).is_empty()))
            }
            ("", Kind::Secret)
                if object.name() == cluster.scope.record(credentials::NAME) || release::is_record(&object) =>
            {
                true
            }
            ("", kind) => {
                let is_object = |file: (Kind, &str)| file == (kind, object.name());
                released.iter().any(|(kind, name)| is_object((*kind, name)))
                    || owners.iter().chain(&pods).flat_map(pods::files).any(is_object)
            }
            // The object of a service that this command did not select, or whose pod was left behind.
            (service, _) => {
                manifests.workloads.iter().all(|workload| workload.id != service)
                    && (protects(&object, &pods) || owners.iter().any(|owner| owner.label(names::SERVICE) == service))
            }
        };
        if !is_wanted(manifests, &object) && !is_used {
            cluster.delete(&object).await?;
        }
    }
    Ok(())
}

/// Deletes the Ingresses that hold a route of another service, as after a rename. The proxy prefers the older one.
pub(in crate::commands) async fn release_routes(cluster: &Cluster, manifests: &Manifests) -> anyhow::Result<()> {
    for ingress in cluster.list(&[Kind::Ingress]).await?.iter().filter(|it| is_superseded(manifests, it)) {
        cluster.delete(ingress).await?;
    }
    Ok(())
}

/// Returns whether an object is an Ingress that is not wanted, and has a route of one that is.
pub(in crate::commands) fn is_superseded(manifests: &Manifests, object: &Object) -> bool {
    let is_taken = |route| manifests.objects().flat_map(Object::ingress_paths).any(|wanted| wanted == route);
    object.ingress_paths().any(is_taken) && !is_wanted(manifests, object)
}

pub(super) fn is_wanted(manifests: &Manifests, object: &Object) -> bool {
    manifests.objects().any(|wanted| wanted.kind() == object.kind() && wanted.name() == object.name())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_policy_stays_while_a_pod_of_its_service_is_left() {
        let object = |kind, service| {
            Object::new(json!({"kind": kind, "metadata": {"labels": {(names::SERVICE): service}}})).unwrap()
        };
        let left = [object("Pod", "web")];
        assert!(protects(&object("NetworkPolicy", "web"), &left));
        assert!(!protects(&object("NetworkPolicy", "db"), &left));
        assert!(!protects(&object("Service", "web"), &left));
    }
}
