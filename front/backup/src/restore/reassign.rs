//! Rewrites the objects of a snapshot, so that one machine takes the place of others.

use std::collections::BTreeSet;

use corten_api::well_known::{HOSTNAME_LABEL, SELECTED_NODE_ANNOTATION};
use serde_json::{Value, json};

use crate::json::{self, annotation, is_compose, name, text};
use crate::objects::{BIND_RECORD, CLAIMS, Edit, NODES, Objects, PODS, VOLUMES};
use crate::views::{BindLocation, Claim, Pod, Workload};

/// `gone` are the nodes that `node` replaces. The volumes in `lost` stay assigned to them.
pub(super) fn edits(objects: &Objects, gone: &BTreeSet<&str>, node: &str, lost: &BTreeSet<&str>) -> Vec<Edit> {
    let hostname_of =
        |node: &str| objects.get(NODES, node).map_or_else(|| node.to_owned(), |node| json::hostname(&node).to_owned());
    let hostname = hostname_of(node);
    let hostnames: BTreeSet<String> = gone.iter().map(|node| hostname_of(node)).collect();
    let mut edits = Vec::new();
    // The function returns whether the object stays.
    let mut edit = |resource: &str, change: &dyn Fn(&mut Value) -> bool| {
        for (key, before) in objects.entries(resource) {
            let mut object = before.clone();
            let after = change(&mut object).then_some(object);
            if after.as_ref() != Some(&before) {
                edits.push((key.clone(), after));
            }
        }
    };
    for resource in [NODES, "csinodes", "leases/kube-node-lease"] {
        edit(resource, &|object| !gone.contains(name(object)));
    }
    edit(VOLUMES, &|volume| {
        let holder = json::data_node(volume).unwrap_or_default();
        if (holder == node || gone.contains(holder)) && !lost.contains(name(volume)) {
            json::assign(volume, node, &hostname);
            json::forget_copies(volume);
        }
        true
    });
    edit(CLAIMS, &|claim| {
        if gone.contains(annotation(claim, SELECTED_NODE_ANNOTATION))
            && !lost.contains(Claim(claim).volume_name().unwrap_or_default())
        {
            json::set_annotation(claim, SELECTED_NODE_ANNOTATION, node);
        }
        true
    });
    for resource in ["deployments", "replicasets", "jobs", "cronjobs", "configmaps"] {
        edit(resource, &|object| {
            repin(object, &hostnames, &hostname);
            true
        });
    }
    edit(PODS, &|pod| {
        let is_bound = gone.contains(json::node_of(pod));
        let is_pinned = is_compose(pod) && hostnames.contains(Pod(pod).pinned_hostname());
        json::is_finished(pod) || !(is_bound || is_pinned) || json::unbind_pod(pod)
    });
    edits
}

/// Ties a compose service, or the record of a removed one, to the node that has its bind mounts now.
pub(super) fn repin(object: &mut Value, from: &BTreeSet<String>, to: &str) {
    if is_compose(object) {
        if from.contains(Workload(object).pod().pinned_hostname()) {
            let is_scheduled = object["spec"].get("jobTemplate").is_some();
            let owner = if is_scheduled { &mut object["spec"]["jobTemplate"] } else { object };
            owner["spec"]["template"]["spec"]["nodeSelector"][HOSTNAME_LABEL] = json!(to);
        }
    } else if name(object) == BIND_RECORD {
        for entry in
            object.get_mut("data").and_then(Value::as_object_mut).into_iter().flat_map(|data| data.values_mut())
        {
            let mut location: Value = serde_json::from_str(text(entry)).unwrap_or_default();
            if from.contains(BindLocation(&location).node()) {
                BindLocation::set_node(&mut location, to);
                *entry = json!(location.to_string());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_restored_follows_to_the_new_node() {
        let volume = |name: &str, node: &str| {
            let annotations = json!({"pv.kubernetes.io/provisioned-by": "corten.dev/local-path"});
            json!({"kind": VOLUMES, "metadata": {"name": name, "annotations": annotations, "labels": {"corten.dev/node": node}}})
        };
        let pod = |name: &str, owners: Value, phase: &str| json!({"kind": PODS, "metadata": {"name": name, "ownerReferences": owners}, "spec": {"nodeName": "a"}, "status": {"phase": phase}});
        let pinned = |name: &str, manager: &str| {
            json!({"kind": "deployments", "metadata": {"name": name, "labels": {"app.kubernetes.io/managed-by": manager}},
                "spec": {"template": {"spec": {"nodeSelector": {HOSTNAME_LABEL: "a.example"}}}}})
        };
        let objects = Objects::from_json(json!([
            {"kind": NODES, "metadata": {"name": "a", "labels": {HOSTNAME_LABEL: "a.example"}}}, {"kind": NODES, "metadata": {"name": "b"}},
            volume("restored", "a"), volume("lost", "a"), volume("other", "b"),
            pod("bare", json!([]), "Running"), pod("done", json!([]), "Succeeded"), pod("owned", json!([{"controller": true}]), "Running"),
            pinned("compose", "corten-compose"), pinned("own-host-path", "Helm"),
        ]));
        let edits = edits(&objects, &["a"].into(), "new", &["lost"].into());
        let describe = |(key, object): &Edit| {
            format!(
                "{} {}",
                String::from_utf8_lossy(key),
                object.as_ref().map_or("deleted".into(), |object| object["spec"].to_string())
            )
        };
        assert_eq!(
            edits.iter().map(describe).collect::<Vec<_>>(),
            [
                "/registry/minions/a deleted",
                r#"/registry/persistentvolumes/restored {"nodeAffinity":{"required":{"nodeSelectorTerms":[{"matchExpressions":[{"key":"kubernetes.io/hostname","operator":"In","values":["new"]}]}]}}}"#,
                r#"/registry/deployments/compose {"template":{"spec":{"nodeSelector":{"kubernetes.io/hostname":"new"}}}}"#,
                "/registry/pods/bare {}",
                "/registry/pods/owned deleted",
            ]
        );
    }
}
