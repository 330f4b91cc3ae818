//! Random user requests.

use std::fmt;

use corten_base::Random;
use corten_client::Client;
use serde_json::{Value, json};

use crate::world::{Object, World};

/// Collection path of each kind.
const PATHS: [(&str, &str); 8] = [
    ("ConfigMap", "/api/v1/namespaces/default/configmaps"),
    ("Pod", "/api/v1/namespaces/default/pods"),
    ("Deployment", "/apis/apps/v1/namespaces/default/deployments"),
    ("ReplicaSet", "/apis/apps/v1/namespaces/default/replicasets"),
    ("StatefulSet", "/apis/apps/v1/namespaces/default/statefulsets"),
    ("DaemonSet", "/apis/apps/v1/namespaces/default/daemonsets"),
    ("Job", "/apis/batch/v1/namespaces/default/jobs"),
    ("PodDisruptionBudget", "/apis/policy/v1/namespaces/default/poddisruptionbudgets"),
];
/// Kinds that the workload modifies.
const MODIFIED_KINDS: [&str; 4] = ["Deployment", "StatefulSet", "DaemonSet", "Job"];
/// `app` label that makes a pod stop matching its owner's selector.
const STRAY: &str = "stray";

/// An API request.
#[derive(Clone)]
pub(crate) struct ApiRequest {
    method: &'static str,
    path: String,
    body: Value,
}

impl fmt::Display for ApiRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.method, self.path, self.body)
    }
}

/// Picks a random element.
pub(crate) fn one_of<'a, T>(random: &Random, all: &'a [T]) -> Option<&'a T> {
    all.get(random.below(all.len()))
}

fn path(kind: &str) -> &'static str {
    PATHS.iter().find(|(candidate, _)| *candidate == kind).map_or("", |(_, path)| path)
}

fn create(object: Value) -> ApiRequest {
    let kind = object["kind"].as_str().unwrap_or_default();
    ApiRequest { method: "POST", path: path(kind).to_owned(), body: object }
}

fn patch(object: &Object, change: Value) -> ApiRequest {
    ApiRequest { method: "PATCH", path: format!("{}/{}", path(&object.kind), object.metadata.name), body: change }
}

fn delete(random: &Random, object: &Object) -> ApiRequest {
    let policy = ["Background", "Background", "Foreground", "Orphan"][random.below(4)];
    let body = json!({"propagationPolicy": policy});
    ApiRequest { method: "DELETE", path: format!("{}/{}", path(&object.kind), object.metadata.name), body }
}

impl ApiRequest {
    /// Picks a random request that fits the current objects.
    pub(crate) fn choose(random: &Random, world: &World) -> Self {
        let objects = |kinds: &[&str]| -> Vec<&Object> {
            let ours = world.objects.values().filter(|object| object.metadata.namespace == "default");
            ours.filter(|object| kinds.contains(&&*object.kind) && !object.is_terminating()).collect()
        };
        let pods = objects(&["Pod"]);
        match random.below(20) {
            0..=3 => deployment(random),
            4 => stateful_set(random),
            5 => daemon_set(random),
            6 | 7 => job(random),
            8 => budget(random),
            9 => {
                let owners = objects(&["ConfigMap", "Deployment", "Job"]);
                config_map(random, one_of(random, &owners).copied())
            }
            10 if world.profile.pods_are_lost => {
                one_of(random, &pods).map_or_else(|| job(random), |pod| delete(random, pod))
            }
            11 if world.profile.pods_are_lost => one_of(random, &pods).map_or_else(
                || job(random),
                |pod| {
                    // The owner releases the pod and creates a replacement.
                    patch(pod, json!({"metadata": {"labels": {"app": STRAY}}}))
                },
            ),
            12 | 13 if world.profile.pods_are_lost => {
                one_of(random, &pods).map_or_else(|| budget(random), |pod| evict(pod))
            }
            14 => {
                let mut all = objects(&["Deployment", "StatefulSet", "DaemonSet", "Job", "ConfigMap"]);
                if world.profile.pods_are_lost {
                    all.extend(objects(&["ReplicaSet"]));
                }
                one_of(random, &all).map_or_else(|| deployment(random), |object| delete(random, object))
            }
            _ => one_of(random, &objects(&MODIFIED_KINDS))
                .map_or_else(|| deployment(random), |object| change(random, object)),
        }
    }

    /// Returns the requests that remove all obstacles to convergence.
    pub(crate) fn resume(world: &World) -> Vec<Self> {
        let (paused, suspended) = (json!({"spec": {"paused": false}}), json!({"spec": {"suspend": false}}));
        let patch_all =
            |kind, body: &Value| world.of_kind(kind).map(|object| patch(object, body.clone())).collect::<Vec<_>>();
        // A StatefulSet cannot replace a released pod while that pod holds the name, as upstream.
        let strays = world.of_kind("Pod").filter(|pod| pod.metadata.labels.get("app").is_some_and(|app| app == STRAY));
        let strays = strays.map(|pod| Self { method: "DELETE", ..patch(pod, json!({})) });
        [patch_all("Deployment", &paused), patch_all("Job", &suspended), strays.collect()].concat()
    }

    /// Sends the request. Returns a summary of the response and whether it is a server or transport error.
    pub(crate) async fn send(&self, client: &Client) -> (String, bool) {
        let kind = if self.method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        let request = http::Request::builder().method(self.method).uri(&self.path).header("content-type", kind);
        let Ok(request) = request.body(self.body.to_string().into_bytes()) else {
            return ("invalid request".to_owned(), true);
        };
        match client.request::<Value>(request).await {
            Ok(_) => ("done".to_owned(), false),
            Err(kube::Error::Api(status)) => (format!("{}: {}", status.code, status.message), status.code >= 500),
            Err(error) => (error.to_string(), true),
        }
    }
}

fn change(random: &Random, object: &Object) -> ApiRequest {
    let scales = ["Deployment", "StatefulSet"].contains(&&*object.kind);
    match (&*object.kind, random.below(4)) {
        ("Job", _) => patch(object, json!({"spec": {"suspend": random.below(2) == 0}})),
        ("Deployment", 0) => patch(object, json!({"spec": {"paused": !object.spec.paused}})),
        (_, 1) if scales => patch(object, json!({"spec": {"replicas": random.below(6)}})),
        // Few versions, so that some are rollbacks.
        _ => {
            let version = random.below(4).to_string();
            patch(object, json!({"spec": {"template": {"metadata": {"annotations": {"version": version}}}}}))
        }
    }
}

fn evict(pod: &Object) -> ApiRequest {
    let name = &pod.metadata.name;
    let body = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
    ApiRequest { method: "POST", path: format!("{}/{name}/eviction", path("Pod")), body }
}

/// Returns a pod template. corten-hollow's runtime interprets `command`.
fn template(app: &str, command: &[&str]) -> Value {
    json!({"metadata": {"labels": {"app": app}}, "spec": {
        "terminationGracePeriodSeconds": 3, "automountServiceAccountToken": false,
        "containers": [{"name": "c", "image": "app:1", "command": command}],
    }})
}

fn server(random: &Random, app: &str) -> Value {
    let commands: [&[&str]; 4] = [&["serve"], &["serve"], &["slow", "2"], &["stubborn"]];
    template(app, commands[random.below(commands.len())])
}

fn deployment(random: &Random) -> ApiRequest {
    let name = format!("web-{}", random.below(3));
    let (surge, unavailable) =
        [(json!(1), json!(0)), (json!(0), json!(1)), (json!("25%"), json!("25%")), (json!(2), json!("50%"))]
            [random.below(4)]
        .clone();
    let strategy = match random.below(5) {
        0 => json!({"type": "Recreate"}),
        _ => json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}}),
    };
    create(json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": {
        "replicas": 1 + random.below(5), "selector": {"matchLabels": {"app": name}}, "strategy": strategy,
        "template": server(random, &name),
    }}))
}

fn stateful_set(random: &Random) -> ApiRequest {
    let name = format!("db-{}", random.below(2));
    let management = ["OrderedReady", "Parallel"][random.below(2)];
    create(json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": {
        "replicas": 1 + random.below(4), "selector": {"matchLabels": {"app": name}}, "serviceName": name,
        "podManagementPolicy": management, "template": server(random, &name),
    }}))
}

fn daemon_set(random: &Random) -> ApiRequest {
    let rolling = [json!({"maxSurge": 0, "maxUnavailable": 1}), json!({"maxSurge": 1, "maxUnavailable": 0})];
    let strategy = json!({"type": "RollingUpdate", "rollingUpdate": rolling[random.below(2)]});
    create(json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "agent"}, "spec": {
        "selector": {"matchLabels": {"app": "agent"}}, "updateStrategy": strategy, "template": server(random, "agent"),
    }}))
}

fn job(random: &Random) -> ApiRequest {
    let name = format!("job-{}", random.below(4));
    let code = if random.below(4) == 0 { "1" } else { "0" };
    let seconds = random.below(9).to_string();
    let mut template = template(&name, &["exit", code, "after", &seconds]);
    template["spec"]["restartPolicy"] = ["Never", "OnFailure"][random.below(2)].into();
    let mode = ["NonIndexed", "Indexed"][random.below(2)];
    create(json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name}, "spec": {
        "completions": 1 + random.below(4), "parallelism": 1 + random.below(3), "backoffLimit": random.below(3),
        "completionMode": mode, "template": template,
    }}))
}

fn budget(random: &Random) -> ApiRequest {
    let app = ["web-0", "web-1", "web-2", "db-0", "db-1"][random.below(5)];
    create(json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": app}, "spec": {
        "minAvailable": 1 + random.below(3), "selector": {"matchLabels": {"app": app}},
    }}))
}

fn config_map(random: &Random, owner: Option<&Object>) -> ApiRequest {
    let owners: Vec<Value> = owner
        .into_iter()
        .map(|owner| {
            let group = match &*owner.kind {
                "ConfigMap" => "v1",
                "Job" => "batch/v1",
                _ => "apps/v1",
            };
            json!({"apiVersion": group, "kind": owner.kind, "name": owner.metadata.name, "uid": owner.metadata.uid,
                "blockOwnerDeletion": random.below(2) == 0})
        })
        .collect();
    let name = format!("map-{}", random.suffix(4));
    create(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "ownerReferences": owners}}))
}
