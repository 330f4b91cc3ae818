//! Joins the networks that projects share, by labelling their namespaces.

use anyhow::bail;
use corten_api::networks;
use kube::api::ListParams;
use serde_json::json;

use crate::cluster::Cluster;
use crate::names;
use crate::object::{Kind, Object};
use crate::translate::{Manifests, Network, Scope};

/// Labels the project's namespace for each shared network, and that of the project that owns an external one.
pub(super) async fn join(cluster: &Cluster, manifests: &Manifests) -> anyhow::Result<()> {
    let params = ListParams::default();
    let (own, listed) =
        tokio::join!(cluster.get(Kind::Namespace, &cluster.namespace), cluster.search(Kind::Namespace, None, &params));
    let Some(own) = own? else { return Ok(()) };
    // A user who is confined to a namespace sees no others.
    let listed = listed.ok();
    let others: Vec<&Object> =
        listed.iter().flat_map(|(all, _)| all).filter(|it| it.name() != cluster.namespace).collect();
    for network in manifests.networks.iter().filter(|network| network.id != names::APPS_NETWORK) {
        let key = networks::label(&network.id);
        let is_member = |namespace: &Object| namespace.label(&key) == "true";
        let mut is_shared = others.iter().any(|other| is_member(other));
        // In another namespace, such as one for staging, the project must not join its own production.
        if !network.is_named && (!is_shared || cluster.scope.is_shared()) {
            continue;
        }
        let patch = json!({"metadata": {"labels": {&key: "true"}}});
        if !is_member(&own)
            && let Err(error) = cluster.merge(&own, &patch).await
        {
            let message = format!(
                "cannot share the network {}: ask an administrator to run `kubectl label namespace {} {key}=true` ({error:#})",
                network.id, cluster.namespace
            );
            if network.is_external {
                bail!(message);
            }
            eprintln!("warning: {message}");
        }
        for other in others.iter().filter(|other| network.is_external && !is_member(other)) {
            if owns(cluster, other, network).await? {
                cluster.merge(other, &patch).await?;
                is_shared = true;
            }
        }
        if network.is_external && !is_shared && listed.is_some() {
            eprintln!(
                "warning: no other project is on the external network {} yet; `docker` containers cannot join it",
                network.id
            );
        }
    }
    Ok(())
}

/// Whether a network has the default name of one of a namespace's project. Only an administrator can give a namespace
/// a project, so its users cannot claim other networks.
async fn owns(cluster: &Cluster, namespace: &Object, network: &Network) -> anyhow::Result<bool> {
    let project = namespace.label(names::PROJECT);
    let Some(key) = network.id.strip_prefix(&format!("{project}_")).filter(|_| !project.is_empty()) else {
        return Ok(false);
    };
    Ok(Cluster::new(cluster.api.clone(), Scope::new(project, None))
        .get(Kind::Policy, &names::network_policy(key))
        .await?
        .is_some())
}
