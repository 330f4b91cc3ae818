//! The class `local-volume`, with its snapshots, backups and moves.

mod application;
mod compose;
mod faults;
mod moves;
mod smoke;
mod upgrade;

use corten_e2e::cluster::{create_pod, get};

use super::*;

const CLASS: &str = "local-volume";

fn create(server: &Sandbox, object: &Value) -> Result<()> {
    server.kubectl(["-n", NAMESPACE, "create", "-f", "-"]).input(object.to_string()).run().map(drop)
}

fn claim(name: &str, class: &str, size: &str) -> Value {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": class, "resources": {"requests": {"storage": size}}});
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec})
}

/// Returns a claim that starts as a copy of a claim or a snapshot.
fn copy_of(name: &str, kind: &str, source: &str, size: &str) -> Value {
    let mut claim = claim(name, CLASS, size);
    let group = (kind == "VolumeSnapshot").then_some("snapshot.storage.k8s.io");
    claim["spec"]["dataSource"] = json!({"apiGroup": group, "kind": kind, "name": source});
    claim
}

fn snapshot(name: &str, claim: &str) -> Value {
    json!({"apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot", "metadata": {"name": name},
        "spec": {"source": {"persistentVolumeClaimName": claim}}})
}

/// Takes a snapshot. The first one may have to wait for the API.
fn take_snapshot(server: &Sandbox, name: &str, claim: &str) -> Result<()> {
    eventually("the snapshot API is served", TIMEOUT, || kubectl(server, &["get", "volumesnapshotclass", CLASS]))?;
    create(server, &snapshot(name, claim))?;
    expect(server, &format!("vs/{name}"), ".status.readyToUse", "true")
}

/// Waits until a field of an object contains a text.
fn expect(server: &Sandbox, object: &str, field: &str, expected: &str) -> Result<()> {
    eventually(&format!("{field} of {object} has {expected:?}"), 2 * TIMEOUT, || {
        let found = kubectl(server, &["get", object, &format!("-ojsonpath={{{field}}}")])?;
        ensure!(found.contains(expected), "{found:?}");
        Ok(())
    })
}

/// Waits until `corten why` says something about an object.
fn expect_why(server: &Sandbox, object: &str, expected: &str) -> Result<()> {
    eventually(&format!("`why {object}` says {expected:?}"), 3 * TIMEOUT, || {
        let why = server.inside([server.program()]).args(["why", object, "-n", NAMESPACE, "--kubeconfig"]);
        let report = why.args([server.kubeconfig()]).output()?.all();
        ensure!(report.contains(expected), "{report}");
        Ok(())
    })
}

/// Creates a pod that has the claim of the same name at `/data`, and prefers a node.
fn create_user(server: &Sandbox, name: &str, node: &str) -> Result<()> {
    let container = json!({"name": "main", "image": "busybox:latest", "imagePullPolicy": "IfNotPresent",
        "command": ["sleep", "3600"], "workingDir": "/data", "volumeMounts": [{"name": "v", "mountPath": "/data"}]});
    let preference =
        json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]});
    let preferred = json!([{"weight": 100, "preference": preference}]);
    let spec = json!({
        "containers": [container], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name}}],
        "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}},
        "terminationGracePeriodSeconds": 0,
    });
    create_pod(server, name, &spec)
}

/// Creates a claim and its pod, and waits until that runs.
fn start(server: &Sandbox, claim: &Value, node: &str) -> Result<()> {
    let name = claim["metadata"]["name"].as_str().context("no name")?;
    create(server, claim)?;
    create_user(server, name, node)?;
    expect(server, &format!("pod/{name}"), ".status.phase", "Running")
}

/// Waits until a node tells the scheduler that it can create images.
fn wait_for_support(server: &Sandbox, node: &str) -> Result<()> {
    expect(server, &format!("node/{node}"), r".metadata.annotations.corten\.dev/local-volume", "available")
}

fn run(server: &Sandbox, pod: &str, script: &str) -> Result<String> {
    Ok(exec_in(server, NAMESPACE, pod, &["sh", "-ec", script]).run()?.trim().to_owned())
}

fn delete(server: &Sandbox, objects: &str) -> Result<()> {
    server.kubectl(["-n", NAMESPACE, "delete"]).args(objects.split(' ')).timeout(2 * TIMEOUT).run().map(drop)
}

fn resize(server: &Sandbox, claim: &str, size: &str) -> Result<()> {
    let patch = json!({"spec": {"resources": {"requests": {"storage": size}}}}).to_string();
    kubectl(server, &["patch", "pvc", claim, "-p", &patch]).map(drop)
}

fn image_of(server: &Sandbox, host: &Sandbox, claim: &str) -> Result<PathBuf> {
    let volume = kubectl(server, &["get", "pvc", claim, "-ojsonpath={.spec.volumeName}"])?;
    Ok(host.data_dir().join(format!("agent/volumes/{volume}.img")))
}

fn names(server: &Sandbox, kind: &str) -> Result<Vec<String>> {
    let list = get(server, &[kind])?;
    let items = list["items"].as_array().context("no list")?.iter();
    Ok(items.filter_map(|item| Some(item["metadata"]["name"].as_str()?.to_owned())).collect())
}
