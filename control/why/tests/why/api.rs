//! An API that serves the objects of a case.

use corten_why::{Report, Subject, diagnose};
use jiff::{SignedDuration, Timestamp};
use kube::client::Body;
use serde_json::{Value, json};

/// The group, kind and plural of each resource. Those of the core group come first.
const KINDS: &str = "/Pod/pods /Node/nodes /Namespace/namespaces /Service/services /Event/events /Secret/secrets \
    /ConfigMap/configmaps /PersistentVolumeClaim/persistentvolumeclaims apps/Deployment/deployments \
    apps/ReplicaSet/replicasets apps/StatefulSet/statefulsets batch/Job/jobs batch/CronJob/cronjobs \
    networking.k8s.io/NetworkPolicy/networkpolicies networking.k8s.io/Ingress/ingresses example.com/Widget/widgets \
    rbac.authorization.k8s.io/RoleBinding/rolebindings rbac.authorization.k8s.io/Role/roles \
    autoscaling/HorizontalPodAutoscaler/horizontalpodautoscalers \
    snapshot.storage.k8s.io/VolumeSnapshot/volumesnapshots";

fn now() -> Timestamp {
    Timestamp::from_second(1_800_000_000).expect("a time")
}

fn kinds() -> impl Iterator<Item = Vec<&'static str>> {
    KINDS.split_whitespace().map(|kind| kind.split('/').collect())
}

fn is_namespaced(kind: &str) -> bool {
    kind != "Node" && kind != "Namespace"
}

pub(crate) fn object(text: &str) -> Value {
    let [kind, name, yaml] = text.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{text}") };
    let ago = |seconds: i64| (now() - SignedDuration::from_secs(seconds)).to_string();
    let mut parts = yaml.split('$');
    let mut yaml = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_digit());
        yaml += &format!("\"{}\"{rest}", ago(part[..part.len() - rest.len()].parse().expect("seconds")));
    }
    let mut object: Value = serde_saphyr::from_str(&format!("{{{yaml}}}")).expect("YAML");
    let mut metadata = json!({"name": name, "uid": name, "creationTimestamp": ago(3600)});
    metadata["namespace"] = if is_namespaced(kind) { "demo" } else { "" }.into();
    metadata["ownerReferences"] = object.get("owner").map(|uid| json!([{"uid": uid}])).into();
    for (field, value) in object["metadata"].as_object().into_iter().flatten() {
        metadata[field] = value.clone();
    }
    (object["kind"], object["metadata"]) = (kind.into(), metadata);
    object
}

/// Responds to discovery, `get` and `list`. A `Forbidden` object makes the resource of its name unreadable.
/// A pod may have a field `log`, and a `Sockets` object has the sockets of all pods.
fn respond(objects: &[Value], uri: &http::Uri) -> (u16, Value) {
    let path = uri.path();
    if path == "/api" || path == "/apis" {
        let groups = kinds().filter(|kind| kind[0].is_empty() == (path == "/api")).map(|kind| {
            let scope = if is_namespaced(kind[1]) { "Namespaced" } else { "Cluster" };
            let resource =
                json!({"resource": kind[2], "responseKind": {"kind": kind[1]}, "scope": scope, "verbs": ["list"]});
            json!({"metadata": {"name": kind[0]}, "versions": [{"version": "v1", "resources": [resource]}]})
        });
        return (200, json!({"items": groups.collect::<Vec<_>>()}));
    }
    let rest = path
        .split_once("/v1/")
        .expect("a resource")
        .1
        .trim_start_matches("namespaces/demo/")
        .trim_start_matches("namespaces/default/")
        .trim_start_matches("namespaces/kube-system/");
    let parts: Vec<&str> = rest.split('/').collect();
    if objects.iter().any(|object| object["kind"] == "Forbidden" && object["metadata"]["name"] == parts[0]) {
        return (403, json!({"message": "forbidden"}));
    }
    let kind = kinds().find(|kind| kind[2] == parts[0]).expect("a kind")[1];
    let wants_normal = uri.query().is_some_and(|query| query.contains("type%3DNormal"));
    let mut all =
        objects.iter().filter(|object| object["kind"] == kind && (object["type"] == "Normal") == wants_normal);
    match parts[1..] {
        [] => {
            let number = |name: &str| uri.query()?.split('&').find_map(|pair| pair.strip_prefix(name)?.parse().ok());
            let (start, limit) = (number("continue=").unwrap_or(0), number("limit=").expect("a limit"));
            let items: Vec<_> = all.by_ref().skip(start).take(limit).collect();
            (200, json!({"metadata": {"continue": all.next().map(|_| (start + limit).to_string())}, "items": items}))
        }
        [name] => {
            all.find(|object| object["metadata"]["name"] == name).map_or((404, json!({})), |it| (200, it.clone()))
        }
        [name, "log"] if uri.query() != Some("sockets=true") => all
            .find(|pod| pod["metadata"]["name"] == name)
            .and_then(|pod| pod.get("log"))
            .map_or((404, json!({})), |log| (200, log.clone())),
        [_, "log"] => {
            objects.iter().find(|it| it["kind"] == "Sockets").map_or((404, json!({})), |it| (200, it.clone()))
        }
        _ => (404, json!({})),
    }
}

pub(crate) async fn examine<T: AsRef<str>>(objects: &[T]) -> Report {
    examine_values(objects.iter().map(|text| object(text.as_ref())).collect()).await
}

pub(crate) async fn examine_values(objects: Vec<Value>) -> Report {
    let kind = kinds().find(|kind| objects[0]["kind"] == kind[1]).expect("a kind");
    let subject = Subject::One {
        group: kind[0].to_owned(),
        resource: kind[2].to_owned(),
        namespace: objects[0]["metadata"]["namespace"].as_str().filter(|it| !it.is_empty()).map(str::to_owned),
        name: objects[0]["metadata"]["name"].as_str().expect("a name").to_owned(),
    };
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let (code, body) = respond(&objects, request.uri());
        let body = body.as_str().map_or_else(|| body.to_string(), str::to_owned);
        std::future::ready(http::Response::builder().status(code).body(Body::from(body.into_bytes())))
    });
    diagnose(kube::Client::new(service, "demo"), subject, now()).await.expect("a report")
}
