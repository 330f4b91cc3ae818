//! Volumes of a CSI driver that runs in a pod: staging, publishing, expansion, survival of a restart and teardown, and
//! the effect on pods when the driver fails, hangs or is removed.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::PATIENCE;
use corten_e2e::disk::Disk;
use corten_testkit::{Sandbox, eventually};
use serde_json::{Value, json};

const DRIVER: &str = "folders.example";

#[test]
fn volumes_come_from_a_driver_and_go_back_to_it() {
    let Some(sandbox) = Sandbox::new() else { return };
    let bench = Bench { state: sandbox.folder().join("state"), sandbox };
    if let Err(error) = tell(&bench) {
        panic!("{error:?}\n{}", bench.calls());
    }
}

struct Bench {
    sandbox: Sandbox,
    /// The driver's state directory.
    state: PathBuf,
}

impl Bench {
    fn apply(&self, object: &Value) -> Result<()> {
        let apply = || self.sandbox.kubectl(["apply", "-f", "-"]).input(object.to_string()).run();
        eventually("the object is admitted", PATIENCE, apply).map(drop)
    }

    fn kubectl(&self, words: &str) -> Result<String> {
        self.sandbox.kubectl(words.split_whitespace()).run()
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
        eventually("the driver is registered", PATIENCE, || {
            let drivers = &self.get("csinode/node-1")?["spec"]["drivers"];
            let own = json!([{"name": DRIVER, "nodeID": "the-node", "topologyKeys": [format!("{DRIVER}/zone")],
                "allocatable": {"count": 7}}]);
            ensure!(*drivers == own, "{drivers}");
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
        eventually(&format!("{pod} is {phase}"), PATIENCE, || {
            self.attach()?;
            let status = &self.get(&format!("pod/{pod}"))?["status"];
            ensure!(status["phase"] == phase, "{status}");
            Ok(())
        })
    }

    /// Waits until a pod's events contain `expected`.
    fn is_told(&self, pod: &str, words: &str) -> Result<()> {
        eventually(&format!("{pod} has the event {words:?}"), PATIENCE, || {
            let shown = "-o jsonpath={.items[*].message}{.items[*].reason}";
            let events = self.kubectl(&format!("get events --field-selector involvedObject.name={pod} {shown}"))?;
            ensure!(events.contains(words), "{events}");
            Ok(())
        })
    }

    /// Simulates the external-attacher.
    fn attach(&self) -> Result<()> {
        let all = self.get("volumeattachments")?;
        let waiting = all["items"].as_array().into_iter().flatten().filter(|own| own["status"]["attached"] != true);
        for name in waiting.filter_map(|own| own["metadata"]["name"].as_str()) {
            let status = json!({"status": {"attached": true, "attachmentMetadata": {"from": "attacher"}}}).to_string();
            let patch = ["patch", "volumeattachment", name, "--subresource=status", "--type=merge", "-p", &status];
            self.sandbox.kubectl(patch).run()?;
        }
        Ok(())
    }

    /// Returns the CSI mount points under the sandbox directory.
    fn mounts(&self) -> Vec<String> {
        let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let own = self.sandbox.folder().display().to_string();
        let places = table.lines().filter_map(|line| line.split(' ').nth(4));
        places.filter(|place| place.starts_with(&own) && place.contains("csi/")).map(str::to_owned).collect()
    }
}

fn tell(bench: &Bench) -> Result<()> {
    fs::create_dir(&bench.state)?;
    bench.sandbox.import("v1")?;
    bench.sandbox.start()?;
    bench.apply(
        &json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "metadata": {"name": DRIVER}, "spec": {
        "podInfoOnMount": true, "fsGroupPolicy": "File", "volumeLifecycleModes": ["Persistent", "Ephemeral"]}}),
    )?;
    bench.apply(&json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "grows"},
        "provisioner": DRIVER, "allowVolumeExpansion": true}))?;
    bench.start_driver()?;
    let zone = &bench.get("node/node-1")?["metadata"]["labels"][format!("{DRIVER}/zone")];
    ensure!(zone == "test", "{zone}");

    lasting(bench)?;
    disks(bench)?;
    inline(bench)?;
    trouble(bench)?;
    ensure!(bench.mounts().is_empty(), "{:?}", bench.mounts());
    bench.sandbox.corten("reset", ["--yes"]).run()?;
    let left = bench.sandbox.leftovers();
    ensure!(left.is_empty(), "{left:#?}");
    Ok(())
}

/// Data written by one pod is read by the next, also across a restart of corten. The volume is expanded while in use.
fn lasting(bench: &Bench) -> Result<()> {
    let claim = json!({"persistentVolumeClaim": {"claimName": "lasting"}});
    bench.volume("lasting", "Filesystem", json!({"csi": {"driver": DRIVER, "volumeHandle": "one"}}))?;
    bench.pod("writer", &["write", "/data/kept", "hello"], claim.clone())?;
    bench.phase("writer", "Succeeded")?;
    let calls = bench.calls();
    ensure!(calls.starts_with("stage one attacher\npublish one writer\n"), "{calls}");
    let group = std::os::unix::fs::MetadataExt::gid(&fs::metadata(bench.state.join("volumes/one"))?);
    ensure!(group == 2000, "{group}");
    bench.kubectl("delete pod writer")?;
    ensure!(bench.calls().ends_with("unpublish one \nunstage one \n"), "{}", bench.calls());

    bench.pod("reader", &["serve"], claim)?;
    bench.phase("reader", "Running")?;
    let read = || bench.kubectl("exec reader -- /testbox cat /data/kept");
    ensure!(read()? == "hello", "{}", read()?);
    bench.sandbox.kill()?;
    bench.sandbox.start()?;
    eventually("the data is readable after a restart", PATIENCE, read)?;
    eventually("volume stats are reported", PATIENCE, || {
        let metrics = bench.kubectl("get --raw /api/v1/nodes/node-1/proxy/metrics")?;
        let left = r#"kubelet_volume_stats_available_bytes{namespace="default",persistentvolumeclaim="lasting"}"#;
        ensure!(metrics.contains(left), "{metrics}");
        Ok(())
    })?;
    ensure!(bench.calls().matches("publish one reader").count() == 1, "{}", bench.calls());

    // Simulates the external-resizer after the claim's request is raised.
    let patch = |words: &[&str], patch: Value| {
        let patch = patch.to_string();
        bench.sandbox.kubectl(["patch"]).args(words).args(["--type=merge", "-p", &patch]).run()
    };
    patch(&["pvc", "lasting"], json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}}))?;
    patch(&["pv", "lasting"], json!({"spec": {"capacity": {"storage": "2Gi"}}}))?;
    let pending = json!([{"type": "FileSystemResizePending", "status": "True"}]);
    patch(&["pvc", "lasting", "--subresource=status"], json!({"status": {"conditions": pending}}))?;
    eventually("the claim is expanded", PATIENCE, || {
        let status = &bench.get("pvc/lasting")?["status"];
        ensure!(status["capacity"]["storage"] == "2Gi" && status["conditions"][0].is_null(), "{status}");
        Ok(())
    })?;
    ensure!(bench.calls().contains("expand one 2147483648"), "{}", bench.calls());
    bench.is_told("reader", "FileSystemResizeSuccessful")?;
    bench.kubectl("delete pod reader")?;
    ensure!(bench.mounts().is_empty(), "{:?}", bench.mounts());
    Ok(())
}

/// Raw block volumes, both local and from the driver, are passed through to the pod.
fn disks(bench: &Bench) -> Result<()> {
    let (local, driven) = (Disk::new(&bench.state.join("local.disk"))?, Disk::new(&bench.state.join("driven.disk"))?);
    let here = json!({"required": {"nodeSelectorTerms": [
        {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["node-1"]}]}]}});
    bench.volume("local", "Block", json!({"local": {"path": local.device}, "nodeAffinity": here}))?;
    let attributes = json!({"device": driven.device});
    let source = json!({"driver": DRIVER, "volumeHandle": "two", "volumeAttributes": attributes});
    bench.volume("driven", "Block", json!({"csi": source}))?;
    for (name, disk) in [("local", &local), ("driven", &driven)] {
        let claim = json!({"persistentVolumeClaim": {"claimName": name}});
        bench.pod(&format!("to-{name}"), &["write", "/dev/data", name], claim)?;
        bench.phase(&format!("to-{name}"), "Succeeded")?;
        disk.begins_with(name)?;
        bench.kubectl(&format!("delete pod to-{name}"))?;
    }
    Ok(())
}

/// An inline ephemeral volume is deleted with its pod.
fn inline(bench: &Bench) -> Result<()> {
    bench.pod("inline", &["serve"], json!({"csi": {"driver": DRIVER}}))?;
    bench.phase("inline", "Running")?;
    bench.kubectl("exec inline -- /testbox write /data/file x")?;
    let volumes = || Ok::<_, anyhow::Error>(fs::read_dir(bench.state.join("volumes"))?.count());
    ensure!(volumes()? == 2, "{}", volumes()?);
    bench.kubectl("delete pod inline")?;
    ensure!(volumes()? == 1, "{}", volumes()?);
    Ok(())
}

/// Driver failures are reported as pod events and do not affect other pods.
fn trouble(bench: &Bench) -> Result<()> {
    let volume = json!({"csi": {"driver": DRIVER}});
    fs::write(bench.state.join("fail"), "the disks are on fire")?;
    bench.pod("refused", &["serve"], volume.clone())?;
    let words = "NodePublishVolume failed: rpc error: code = Internal desc = the disks are on fire";
    bench.is_told("refused", words)?;
    fs::remove_file(bench.state.join("fail"))?;
    bench.phase("refused", "Running")?;
    bench.kubectl("delete pod refused")?;

    fs::write(bench.state.join("hang"), "")?;
    bench.pod("stuck", &["serve"], volume.clone())?;
    bench.is_told("stuck", "still waiting for NodePublishVolume after 10s")?;
    bench.pod("other", &["exit", "0"], json!({"emptyDir": {}}))?;
    bench.phase("other", "Succeeded")?;
    bench.kubectl("delete pod stuck other --wait=false")?;
    fs::remove_file(bench.state.join("hang"))?;
    bench.kubectl("wait --for=delete pod/stuck pod/other --timeout=60s")?;

    bench.pod("orphan", &["serve"], volume.clone())?;
    bench.phase("orphan", "Running")?;
    bench.kubectl("delete pod driver")?;
    eventually("the driver is unregistered", PATIENCE, || {
        let drivers = &bench.get("csinode/node-1")?["spec"]["drivers"];
        ensure!(drivers.as_array().is_none_or(Vec::is_empty), "{drivers}");
        Ok(())
    })?;
    bench.pod("early", &["serve"], volume)?;
    let gone = format!("driver name {DRIVER} not found in the list of registered CSI drivers");
    bench.is_told("early", &gone)?;
    // The pod stays until the driver is back to unpublish its volume.
    bench.kubectl("delete pod orphan --wait=false")?;
    bench.is_told("orphan", &gone)?;
    ensure!(bench.mounts().len() == 1, "{:?}", bench.mounts());
    bench.start_driver()?;
    bench.phase("early", "Running")?;
    bench.kubectl("wait --for=delete pod/orphan --timeout=60s")?;
    bench.kubectl("delete pod early")?;
    bench.kubectl("delete pod driver")?;
    Ok(())
}
