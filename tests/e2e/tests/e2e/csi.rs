//! Volumes of a CSI driver that runs in a pod: staging, publishing, expansion, survival of a restart and teardown, and
//! the effect on pods when the driver fails, hangs or is removed.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::TIMEOUT;
use corten_e2e::disk::LoopDevice;
use corten_testkit::{Sandbox, eventually};
use serde_json::{Value, json};

const DRIVER: &str = "csi.example";

#[test]
fn csi_volume_lifecycle() {
    let Some(sandbox) = Sandbox::new() else { return };
    let fixture = Fixture { state: sandbox.dir().join("state"), sandbox };
    if let Err(error) = run_scenario(&fixture) {
        panic!("{error:?}\n{}", fixture.calls());
    }
}

struct Fixture {
    sandbox: Sandbox,
    /// The driver's state directory.
    state: PathBuf,
}

impl Fixture {
    fn apply(&self, object: &Value) -> Result<()> {
        let apply = || self.sandbox.kubectl(["apply", "-f", "-"]).input(object.to_string()).run();
        eventually("the object is admitted", TIMEOUT, apply).map(drop)
    }

    fn kubectl(&self, args: &str) -> Result<String> {
        self.sandbox.kubectl(args.split_whitespace()).run()
    }

    fn get(&self, what: &str) -> Result<Value> {
        serde_json::from_str(&self.kubectl(&format!("get {what} -o json"))?).context("kubectl printed no JSON")
    }

    /// Returns the driver's call log.
    fn calls(&self) -> String {
        fs::read_to_string(self.state.join("calls")).unwrap_or_default()
    }

    fn start_driver(&self) -> Result<()> {
        let host = |name: &str, path: &Path| json!({"name": name, "hostPath": {"path": path}});
        let binary = Path::new(env!("CARGO_BIN_EXE_csi_driver"));
        let mount = |name: &str, path: &str| json!({"name": name, "mountPath": path});
        self.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "driver"}, "spec": {
            "terminationGracePeriodSeconds": 5,
            "containers": [{
                "name": "driver", "image": "localhost/testbox:v1",
                "command": ["/csi-driver", "--name", DRIVER, "--state", "/state"],
                "securityContext": {"privileged": true},
                "volumeMounts": [
                    {"name": "kubelet", "mountPath": "/var/lib/kubelet", "mountPropagation": "Bidirectional"},
                    mount("binary", "/csi-driver"), mount("state", "/state"), mount("lib", "/lib"), mount("lib64", "/lib64"),
                ],
            }],
            "volumes": [
                host("kubelet", Path::new("/var/lib/kubelet")), host("binary", binary), host("state", &self.state),
                host("lib", Path::new("/lib")), host("lib64", Path::new("/lib64")),
            ],
        }}))?;
        eventually("the driver is registered", TIMEOUT, || {
            let drivers = &self.get("csinode/node-1")?["spec"]["drivers"];
            let expected = json!([{"name": DRIVER, "nodeID": "the-node", "topologyKeys": [format!("{DRIVER}/zone")],
                "allocatable": {"count": 7}}]);
            ensure!(*drivers == expected, "{drivers}");
            Ok(())
        })
    }

    /// Creates a PersistentVolume and a claim bound to it.
    fn volume(&self, name: &str, mode: &str, source: Value) -> Result<()> {
        let size = json!({"storage": "1Gi"});
        let mut spec = json!({"accessModes": ["ReadWriteOnce"], "capacity": size, "volumeMode": mode,
            "storageClassName": "grows", "claimRef": {"namespace": "default", "name": name}});
        for (key, value) in source.as_object().into_iter().flatten() {
            spec[key] = value.clone();
        }
        self.apply(&json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}))?;
        self.apply(&json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": {
            "accessModes": ["ReadWriteOnce"], "resources": {"requests": size}, "volumeMode": mode,
            "storageClassName": "grows", "volumeName": name}}))
    }

    /// Creates a pod with one volume at /data.
    fn pod(&self, name: &str, args: &[&str], volume: Value) -> Result<()> {
        let mut volume = volume;
        volume["name"] = "data".into();
        let is_disk = args.contains(&"/dev/data");
        let mut container = json!({"name": "c", "image": "localhost/testbox:v1", "args": args});
        if is_disk {
            container["volumeDevices"] = json!([{"name": "data", "devicePath": "/dev/data"}]);
        } else {
            let part = json!({"name": "data", "mountPath": "/part", "subPath": "part"});
            container["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}, part]);
        }
        self.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
            "restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "containers": [container],
            "securityContext": {"fsGroup": 2000}, "volumes": [volume],
        }}))
    }

    fn phase(&self, pod: &str, phase: &str) -> Result<()> {
        eventually(&format!("{pod} is {phase}"), TIMEOUT, || {
            self.attach()?;
            let status = &self.get(&format!("pod/{pod}"))?["status"];
            ensure!(status["phase"] == phase, "{status}");
            Ok(())
        })
    }

    /// Waits until a pod's events contain `expected`.
    fn wait_for_event(&self, pod: &str, expected: &str) -> Result<()> {
        eventually(&format!("{pod} has the event {expected:?}"), TIMEOUT, || {
            let shown = "-o jsonpath={.items[*].message}{.items[*].reason}";
            let events = self.kubectl(&format!("get events --field-selector involvedObject.name={pod} {shown}"))?;
            ensure!(events.contains(expected), "{events}");
            Ok(())
        })
    }

    /// Simulates the external-attacher.
    fn attach(&self) -> Result<()> {
        let all = self.get("volumeattachments")?;
        let waiting =
            all["items"].as_array().into_iter().flatten().filter(|attachment| attachment["status"]["attached"] != true);
        for name in waiting.filter_map(|attachment| attachment["metadata"]["name"].as_str()) {
            let status = json!({"status": {"attached": true, "attachmentMetadata": {"from": "attacher"}}}).to_string();
            let patch = ["patch", "volumeattachment", name, "--subresource=status", "--type=merge", "-p", &status];
            self.sandbox.kubectl(patch).run()?;
        }
        Ok(())
    }

    /// Returns the CSI mount points under the sandbox directory.
    fn mounts(&self) -> Vec<String> {
        let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let root = self.sandbox.dir().display().to_string();
        let mount_points = table.lines().filter_map(|line| line.split(' ').nth(4));
        mount_points.filter(|path| path.starts_with(&root) && path.contains("csi/")).map(str::to_owned).collect()
    }
}

fn run_scenario(fixture: &Fixture) -> Result<()> {
    fs::create_dir(&fixture.state)?;
    fixture.sandbox.import("v1")?;
    fixture.sandbox.start()?;
    fixture.apply(
        &json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "metadata": {"name": DRIVER}, "spec": {
        "podInfoOnMount": true, "fsGroupPolicy": "File", "volumeLifecycleModes": ["Persistent", "Ephemeral"]}}),
    )?;
    fixture.apply(&json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "grows"},
        "provisioner": DRIVER, "allowVolumeExpansion": true}))?;
    fixture.start_driver()?;
    let zone = &fixture.get("node/node-1")?["metadata"]["labels"][format!("{DRIVER}/zone")];
    ensure!(zone == "test", "{zone}");

    persistent_volume(fixture)?;
    block_volumes(fixture)?;
    inline_volume(fixture)?;
    driver_failures(fixture)?;
    ensure!(fixture.mounts().is_empty(), "{:?}", fixture.mounts());
    fixture.sandbox.corten("reset", ["--yes"]).run()?;
    let left = fixture.sandbox.leftovers();
    ensure!(left.is_empty(), "{left:#?}");
    Ok(())
}

/// Data written by one pod is read by the next, also across a restart of corten. The volume is expanded while in use.
fn persistent_volume(fixture: &Fixture) -> Result<()> {
    let claim = json!({"persistentVolumeClaim": {"claimName": "lasting"}});
    fixture.volume("lasting", "Filesystem", json!({"csi": {"driver": DRIVER, "volumeHandle": "one"}}))?;
    fixture.pod("writer", &["write", "/data/kept", "hello"], claim.clone())?;
    fixture.phase("writer", "Succeeded")?;
    let calls = fixture.calls();
    ensure!(calls.starts_with("stage one attacher\npublish one writer\n"), "{calls}");
    let group = std::os::unix::fs::MetadataExt::gid(&fs::metadata(fixture.state.join("volumes/one"))?);
    ensure!(group == 2000, "{group}");
    fixture.kubectl("delete pod writer")?;
    // As upstream, the API server deletes a finished pod without waiting for its node.
    eventually("the volume is released", TIMEOUT, || {
        ensure!(fixture.calls().ends_with("unpublish one \nunstage one \n"), "{}", fixture.calls());
        Ok(())
    })?;

    fixture.pod("reader", &["serve"], claim)?;
    fixture.phase("reader", "Running")?;
    let read = || fixture.kubectl("exec reader -- /testbox cat /data/kept");
    ensure!(read()? == "hello", "{}", read()?);
    fixture.sandbox.kill()?;
    fixture.sandbox.start()?;
    eventually("the data is readable after a restart", TIMEOUT, read)?;
    eventually("volume stats are reported", TIMEOUT, || {
        let metrics = fixture.kubectl("get --raw /api/v1/nodes/node-1/proxy/metrics")?;
        let available = r#"kubelet_volume_stats_available_bytes{namespace="default",persistentvolumeclaim="lasting"}"#;
        ensure!(metrics.contains(available), "{metrics}");
        Ok(())
    })?;
    ensure!(fixture.calls().matches("publish one reader").count() == 1, "{}", fixture.calls());

    // Simulates the external-resizer after the claim's request is raised.
    let patch = |args: &[&str], patch: Value| {
        let patch = patch.to_string();
        fixture.sandbox.kubectl(["patch"]).args(args).args(["--type=merge", "-p", &patch]).run()
    };
    patch(&["pvc", "lasting"], json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}}))?;
    patch(&["pv", "lasting"], json!({"spec": {"capacity": {"storage": "2Gi"}}}))?;
    let pending = json!([{"type": "FileSystemResizePending", "status": "True"}]);
    patch(&["pvc", "lasting", "--subresource=status"], json!({"status": {"conditions": pending}}))?;
    eventually("the claim is expanded", TIMEOUT, || {
        let status = &fixture.get("pvc/lasting")?["status"];
        ensure!(status["capacity"]["storage"] == "2Gi" && status["conditions"][0].is_null(), "{status}");
        Ok(())
    })?;
    ensure!(fixture.calls().contains("expand one 2147483648"), "{}", fixture.calls());
    fixture.wait_for_event("reader", "FileSystemResizeSuccessful")?;
    fixture.kubectl("delete pod reader")?;
    ensure!(fixture.mounts().is_empty(), "{:?}", fixture.mounts());
    Ok(())
}

/// Raw block volumes, both local and from the driver, are passed through to the pod.
fn block_volumes(fixture: &Fixture) -> Result<()> {
    let (local, driven) =
        (LoopDevice::new(&fixture.state.join("local.disk"))?, LoopDevice::new(&fixture.state.join("driven.disk"))?);
    let here = json!({"required": {"nodeSelectorTerms": [
        {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["node-1"]}]}]}});
    fixture.volume("local", "Block", json!({"local": {"path": local.device}, "nodeAffinity": here}))?;
    let attributes = json!({"device": driven.device});
    let source = json!({"driver": DRIVER, "volumeHandle": "two", "volumeAttributes": attributes});
    fixture.volume("driven", "Block", json!({"csi": source}))?;
    for (name, disk) in [("local", &local), ("driven", &driven)] {
        let claim = json!({"persistentVolumeClaim": {"claimName": name}});
        fixture.pod(&format!("to-{name}"), &["write", "/dev/data", name], claim)?;
        fixture.phase(&format!("to-{name}"), "Succeeded")?;
        disk.ensure_starts_with(name)?;
        fixture.kubectl(&format!("delete pod to-{name}"))?;
    }
    Ok(())
}

/// An inline ephemeral volume is deleted with its pod.
fn inline_volume(fixture: &Fixture) -> Result<()> {
    fixture.pod("inline", &["serve"], json!({"csi": {"driver": DRIVER}}))?;
    fixture.phase("inline", "Running")?;
    fixture.kubectl("exec inline -- /testbox write /data/file x")?;
    let volumes = || Ok::<_, anyhow::Error>(fs::read_dir(fixture.state.join("volumes"))?.count());
    ensure!(volumes()? == 2, "{}", volumes()?);
    fixture.kubectl("delete pod inline")?;
    ensure!(volumes()? == 1, "{}", volumes()?);
    Ok(())
}

/// Driver failures are reported as pod events and do not affect other pods.
fn driver_failures(fixture: &Fixture) -> Result<()> {
    let volume = json!({"csi": {"driver": DRIVER}});
    fs::write(fixture.state.join("fail"), "the disks are on fire")?;
    fixture.pod("refused", &["serve"], volume.clone())?;
    let message = "NodePublishVolume failed: rpc error: code = Internal desc = the disks are on fire";
    fixture.wait_for_event("refused", message)?;
    fs::remove_file(fixture.state.join("fail"))?;
    fixture.phase("refused", "Running")?;
    fixture.kubectl("delete pod refused")?;

    fs::write(fixture.state.join("hang"), "")?;
    fixture.pod("stuck", &["serve"], volume.clone())?;
    fixture.wait_for_event("stuck", "still waiting for NodePublishVolume after 10s")?;
    fixture.pod("other", &["exit", "0"], json!({"emptyDir": {}}))?;
    fixture.phase("other", "Succeeded")?;
    fixture.kubectl("delete pod stuck other --wait=false")?;
    fs::remove_file(fixture.state.join("hang"))?;
    fixture.kubectl("wait --for=delete pod/stuck pod/other --timeout=60s")?;

    fixture.pod("orphan", &["serve"], volume.clone())?;
    fixture.phase("orphan", "Running")?;
    fixture.kubectl("delete pod driver")?;
    eventually("the driver is unregistered", TIMEOUT, || {
        let drivers = &fixture.get("csinode/node-1")?["spec"]["drivers"];
        ensure!(drivers.as_array().is_none_or(Vec::is_empty), "{drivers}");
        Ok(())
    })?;
    fixture.pod("early", &["serve"], volume)?;
    let not_registered = format!("driver name {DRIVER} not found in the list of registered CSI drivers");
    fixture.wait_for_event("early", &not_registered)?;
    // The pod stays until the driver is back to unpublish its volume.
    fixture.kubectl("delete pod orphan --wait=false")?;
    fixture.wait_for_event("orphan", &not_registered)?;
    ensure!(fixture.mounts().len() == 1, "{:?}", fixture.mounts());
    fixture.start_driver()?;
    fixture.phase("early", "Running")?;
    fixture.kubectl("wait --for=delete pod/orphan --timeout=60s")?;
    fixture.kubectl("delete pod early")?;
    fixture.kubectl("delete pod driver")?;
    Ok(())
}
