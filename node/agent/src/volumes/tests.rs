//! Tests of pod volume setup in temporary directories, against a fake API server.

use std::fs;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::Pod;
use corten_base::{Clock, Random};
use corten_client::Informers;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::testing::{self, FakeApi};

struct Fixture {
    api: FakeApi,
    volumes: Volumes,
    dir: TempDir,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        // Unmount everything, even after a failed test.
        let _ = tree::remove(&self.dir.path().join("pods"));
    }
}

fn fixture() -> Fixture {
    let api = FakeApi::default();
    let dir = tempfile::tempdir().expect("a directory");
    let informers = Informers::new(api.client(), CancellationToken::new());
    let sources = Sources::new(&informers, informers.get(), "n1");
    let node = Arc::new(NodeInfo::example());
    let recorder = Recorder::new(api.client(), "kubelet", None);
    let volumes = Volumes::new(dir.path(), node, sources, recorder, Clock::system(), Random::seeded(1));
    Fixture { api, volumes, dir }
}

/// Returns a pod whose main container has `mounts`. Its init container uses every volume.
fn pod(volumes: Value, mounts: Value) -> Arc<Pod> {
    let mount = |volume: &Value| json!({"name": volume["name"], "mountPath": "/used"});
    let init =
        json!({"name": "init", "volumeMounts": Vec::from_iter(volumes.as_array().into_iter().flatten().map(mount))});
    Arc::new(testing::pod(json!({
        "metadata": {"name": "web", "namespace": "demo", "uid": "u1", "labels": {"app": "web"}},
        "spec": {"initContainers": [init], "containers": [{"name": "main", "volumeMounts": mounts}], "volumes": volumes},
    })))
}

fn without_init_containers(pod: &Pod) -> Pod {
    let mut pod = pod.clone();
    pod.spec.as_mut().expect("a spec").init_containers = None;
    pod
}

fn ips() -> Vec<IpAddr> {
    vec!["10.42.0.5".parse().expect("an address")]
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path.as_ref()).unwrap_or_else(|error| format!("{}: {error}", path.as_ref().display()))
}

/// Waits until a file has the given content.
async fn wait_for_content(path: &Path, text: &str) {
    let wait = async {
        while read(path) != text {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(5), wait).await.unwrap_or_else(|_| panic!("{}", read(path)));
}

fn mounts(pod_volumes: &PodVolumes, pod: &Pod) -> Vec<String> {
    let container = &pod.spec.as_ref().expect("a spec").containers[0];
    let images = BTreeMap::from([("files".to_owned(), "sha256:1".to_owned())]);
    let mounts = pod_volumes.mounts(container, &[], &images, 0).expect("mounts");
    let show = |mount: &crate::ports::Mount| {
        let source = mount.source.strip_prefix(&pod_volumes.dir).unwrap_or(&mount.source);
        format!("{} <- {}{}", mount.target.display(), source.display(), if mount.read_only { " ro" } else { "" })
    };
    mounts.iter().map(show).collect()
}

#[tokio::test]
async fn files_follow_their_objects() {
    let bench = fixture();
    bench.api.put("configmaps", "demo", "cfg", json!({"data": {"mode": "fast"}}));
    let volumes = json!([
        {"name": "cfg", "configMap": {"name": "cfg"}},
        {"name": "info", "downwardAPI": {"items": [{"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}},
            {"path": "memory", "resourceFieldRef": {"containerName": "main", "resource": "limits.memory"}}]}},
        {"name": "scratch", "emptyDir": {}},
    ]);
    let pod = pod(
        volumes,
        json!([{"name": "cfg", "mountPath": "/cfg"}, {"name": "scratch", "mountPath": "tmp", "readOnly": true}]),
    );
    let pod_volumes = bench.volumes.mount(&pod, &ips()).await.expect("mounted");
    let base = pod_volumes.dir.join("volumes");
    let (file, labels) =
        (base.join("kubernetes.io~configmap/cfg/mode"), base.join("kubernetes.io~downward-api/info/labels"));
    assert_eq!((read(&file), read(&labels)), ("fast".to_owned(), "app=\"web\"".to_owned()));
    assert_eq!(
        mounts(&pod_volumes, &pod),
        [
            "/cfg <- volumes/kubernetes.io~configmap/cfg ro",
            "/tmp <- volumes/kubernetes.io~empty-dir/scratch ro",
            "/etc/hosts <- etc-hosts",
            "/etc/hostname <- hostname",
            "/etc/resolv.conf <- resolv.conf",
            "/dev/termination-log <- containers/main/0.termination-log",
        ]
    );
    assert!(read(pod_volumes.dir.join("etc-hosts")).contains("10.42.0.5\tweb\n"));
    bench.api.put("configmaps", "demo", "cfg", json!({"data": {"mode": "slow"}}));
    wait_for_content(&file, "slow").await;
    let mut renamed = (*pod).clone();
    renamed.metadata.labels = Some([("app".to_owned(), "new".to_owned())].into());
    pod_volumes.pod_changed(&Arc::new(renamed.clone()));
    wait_for_content(&labels, "app=\"new\"").await;
    let resized = json!({"name": "main", "resources": {"limits": {"memory": "64Mi"}}});
    renamed.spec.as_mut().expect("a spec").containers = vec![serde_json::from_value(resized).expect("a container")];
    pod_volumes.pod_changed(&Arc::new(renamed));
    wait_for_content(&labels.with_file_name("memory"), "67108864").await;
    // As upstream, a deleted object leaves its last files in place.
    bench.api.delete("configmaps", "demo", "cfg");
    bench.api.put("configmaps", "demo", "cfg", json!({"data": {"mode": "again"}}));
    wait_for_content(&file, "again").await;
    // A restarted agent leaves up-to-date files unchanged.
    let scratch = base.join("kubernetes.io~empty-dir/scratch");
    fs::write(scratch.join("kept"), "x").expect("written");
    let target = fs::read_link(file.with_file_name("..data")).expect("a link");
    drop(pod_volumes);
    let pod_volumes = bench.volumes.mount(&pod, &ips()).await.expect("mounted");
    assert_eq!(fs::read_link(file.with_file_name("..data")).expect("a link"), target);
    assert!(scratch.join("kept").exists());
    assert_eq!(fs::metadata(&scratch).expect("a directory").mode() & 0o7777, 0o777);
    assert_eq!(bench.volumes.pod_uids_on_disk().await.expect("pods"), ["u1"]);
    drop(pod_volumes);
    bench.volumes.unmount("u1").await.expect("removed");
    bench.volumes.unmount("u1").await.expect("nothing to do");
    assert!(bench.volumes.pod_uids_on_disk().await.expect("pods").is_empty());
    assert!(bench.volumes.unmount("").await.is_err());
}

#[tokio::test]
async fn generated_files_are_not_mounted_below_bidirectional_mounts() {
    let bench = fixture();
    for (propagation, generated) in [("Bidirectional", false), ("HostToContainer", true), ("None", true)] {
        let volume_mounts = json!([{"name": "etc", "mountPath": "/etc/", "mountPropagation": propagation}]);
        let pod = pod(json!([{"name": "etc", "hostPath": {"path": "/etc"}}]), volume_mounts);
        let pod_volumes = bench.volumes.mount(&pod, &ips()).await.expect("mounted");
        let mounts = mounts(&pod_volumes, &pod);
        let below = mounts.iter().filter(|mount| mount.starts_with("/etc/") && !mount.starts_with("/etc/ ")).count();
        assert_eq!(below, if generated { 3 } else { 0 }, "{propagation}: {mounts:?}");
        assert!(mounts.iter().any(|mount| mount.starts_with("/dev/termination-log ")), "{mounts:?}");
        drop(pod_volumes);
        bench.volumes.unmount("u1").await.expect("removed");
    }
}

#[tokio::test]
async fn tokens_are_renewed() {
    let bench = fixture();
    bench.api.put("serviceaccounts", "demo", "default", json!({}));
    bench.api.put("configmaps", "demo", "kube-root-ca.crt", json!({"data": {"ca.crt": "PEM"}}));
    bench.api.set_token_seconds(2);
    let volumes = json!([{"name": "api", "projected": {"sources": [
        {},
        {"serviceAccountToken": {"path": "token", "expirationSeconds": 3607}},
        {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": {"fieldPath": "metadata.namespace"}}]}}]}}]);
    let pod = pod(volumes, json!([]));
    let pod_volumes = bench.volumes.mount(&pod, &ips()).await.expect("mounted");
    let dir = pod_volumes.dir.join("volumes/kubernetes.io~projected/api");
    assert_eq!(
        (read(dir.join("token")), read(dir.join("ca.crt")), read(dir.join("namespace"))),
        ("token-1".to_owned(), "PEM".to_owned(), "demo".to_owned())
    );
    bench.api.set_token_seconds(3600);
    wait_for_content(&dir.join("token"), "token-2").await;
    assert_eq!(bench.api.tokens(), 2);
}

#[tokio::test]
async fn setup_errors_name_the_volume_and_cause() {
    let bench = fixture();
    for (volume, expected) in [
        (
            json!({"name": "v", "configMap": {"name": "none"}}),
            r#"MountVolume.SetUp failed for volume "v" : configmap "none" not found"#,
        ),
        (
            json!({"name": "v", "secret": {"secretName": "none"}}),
            r#"MountVolume.SetUp failed for volume "v" : secret "none" not found"#,
        ),
        (
            json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}}),
            r#"Unable to attach or mount volumes: unmounted volumes=[v]: error processing PVC demo/c: persistentvolumeclaim "c" not found"#,
        ),
        (json!({"name": "v", "rbd": {"image": "i"}}), r#"volume "v": rbd volumes are not supported yet"#),
        (
            json!({"name": "v", "nfs": {"server": "-o", "path": "/"}}),
            r#"MountVolume.SetUp failed for volume "v" : invalid NFS server "-o" or path "/""#,
        ),
        (
            json!({"name": "v", "hostPath": {"path": "/dev/null", "type": "Directory"}}),
            r#"MountVolume.SetUp failed for volume "v" : hostPath type check failed: /dev/null is not a directory"#,
        ),
        (
            json!({"name": "v", "projected": {"sources": [{"serviceAccountToken": {"path": "t"}}]}}),
            r#"MountVolume.SetUp failed for volume "v" : failed to fetch token: serviceaccounts "default" not found"#,
        ),
    ] {
        let mounts = json!([{"name": "v", "mountPath": "/v"}]);
        let used = pod(json!([volume]), mounts);
        let result = bench.volumes.mount(&used, &ips()).await;
        assert_eq!(result.err().map(|error| error.to_string()).as_deref(), Some(expected));
        let unused = Arc::new(without_init_containers(&pod(json!([volume]), json!([]))));
        let pod_volumes = bench.volumes.mount(&unused, &ips()).await.expect("an unused volume is not set up");
        assert!(!pod_volumes.lacks_volume_of(&unused) && pod_volumes.lacks_volume_of(&used));
    }
    let optional = json!([{"name": "v", "configMap": {"name": "none", "optional": true}}]);
    assert!(bench.volumes.mount(&pod(optional, json!([])), &ips()).await.is_ok());
}

#[tokio::test]
async fn a_claim_is_mounted_once_it_is_bound() {
    let bench = fixture();
    let dir = local_path_dir(bench.dir.path()).join("pv");
    let claim = |phase: &str| json!({"spec": {"volumeName": "pv"}, "status": {"phase": phase}});
    bench.api.put("persistentvolumeclaims", "demo", "data", claim("Pending"));
    let annotations = json!({"pv.kubernetes.io/provisioned-by": "corten.dev/local-path",
        "corten.dev/local-path-state": "pending"});
    let spec = json!({"local": {"path": dir}, "claimRef": {"name": "data", "namespace": "demo", "uid": "uid-data"}});
    bench.api.put("persistentvolumes", "", "pv", json!({"metadata": {"annotations": annotations}, "spec": spec}));
    let named = json!({"claimName": "data", "readOnly": true});
    let pod = pod(json!([{"name": "v", "persistentVolumeClaim": named}]), json!([{"name": "v", "mountPath": "/data"}]));
    let used = bench.volumes.sources.watch_pod(&pod);
    let failure = bench.volumes.mount(&pod, &ips()).await.err().expect("it is not bound");
    assert!(failure.to_string().ends_with("error processing PVC demo/data: PVC is not bound"), "{failure}");
    let mut changes = used.changes();
    bench.api.put("persistentvolumeclaims", "demo", "data", claim("Bound"));
    // The worker is notified, so it need not wait for its backoff.
    changes.next().await;
    let pod_volumes = bench.volumes.mount(&pod, &ips()).await.expect("mounted");
    let shown = mounts(&pod_volumes, &pod);
    assert!(shown.contains(&format!("/data <- {} ro", dir.display())), "{shown:?}");
    fs::write(dir.join("kept"), "x").expect("written");
    let stats = pod_volumes.fs_stats().await;
    std::assert_matches!(&stats[..], [(name, disk)] if name == "v" && disk.size >= disk.available);
    drop(pod_volumes);
    bench.volumes.unmount("u1").await.expect("removed");
    assert_eq!(read(dir.join("kept")), "x");
}

#[tokio::test]
async fn persistent_volume_sources_map_to_plans() {
    let bench = fixture();
    let (pod, data) = (pod(json!([]), json!([])), bench.dir.path());
    let find = |spec: Value, read_only: bool| {
        let annotations = json!({"pv.kubernetes.io/provisioned-by": "corten.dev/local-path"});
        let volume = json!({"metadata": {"name": "pv", "annotations": annotations}, "spec": spec});
        bench.volumes.plan_persistent_volume(&pod, &serde_json::from_value(volume).expect("a volume"), read_only)
    };
    let local = |path: &Path| {
        let is_provisioned = path.ends_with("pv");
        Ok(VolumePlan::Local { name: "pv".to_owned(), path: path.to_owned(), is_provisioned, read_only: false })
    };
    let host =
        |path: &Path| Ok(VolumePlan::HostPath { path: path.to_owned(), kind: "Directory".to_owned(), read_only: true });
    assert_eq!(find(json!({"hostPath": {"path": "/x", "type": "Directory"}}), true), host(Path::new("/x")));
    let plugins = json!({"hostPath": {"path": "/var/lib/kubelet/plugins", "type": "Directory"}});
    assert_eq!(find(plugins, true), host(&data.join("plugins")), "mapped to the agent's data directory");
    let (provisioned, other) = (data.join("volumes/pv"), data.join("volumes/other"));
    assert_eq!(find(json!({"local": {"path": provisioned}}), false), local(&provisioned));
    assert_eq!(find(json!({"local": {"path": "/old/agent/volumes/pv"}}), false), local(&provisioned));
    assert_eq!(find(json!({"local": {"path": other}}), false), local(&other));
    assert_eq!(find(json!({"local": {"path": "/disk"}}), false), local(Path::new("/disk")));
    let disk = Ok(VolumePlan::Block { path: "/dev/sdb".into(), read_only: true });
    assert_eq!(find(json!({"local": {"path": "/dev/sdb"}, "volumeMode": "Block"}), true), disk);
    assert!(find(json!({"hostPath": {"path": "/dev/sdb"}, "volumeMode": "Block"}), false).is_err());
    assert!(find(json!({"rbd": {"image": "i", "monitors": []}}), false).is_err());
    let csi_plan = find(json!({"csi": {"driver": "x.example", "volumeHandle": "h"}}), false).expect("a plan");
    let VolumePlan::Csi { path, .. } = csi_plan else { panic!("{csi_plan:?}") };
    assert_eq!(path, data.join("pods/u1/volumes/kubernetes.io~csi/pv/mount"));
}

#[tokio::test]
async fn memory_and_sub_paths_are_mounted_and_unmounted() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: needs root");
        return;
    }
    let bench = fixture();
    let precious = bench.dir.path().join("precious");
    fs::create_dir(&precious).expect("created");
    fs::write(precious.join("file"), "x").expect("written");
    bench.api.put("configmaps", "demo", "cfg", json!({"data": {"mode": "fast"}}));
    let volumes = json!([
        {"name": "memory", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}},
        {"name": "host", "hostPath": {"path": precious}},
        {"name": "cfg", "configMap": {"name": "cfg"}},
    ]);
    let volume_mounts = json!([
        {"name": "memory", "mountPath": "/m", "subPath": "deep/er"},
        {"name": "host", "mountPath": "/h", "subPath": "file"},
        {"name": "cfg", "mountPath": "/etc/app/mode", "subPath": "mode"},
    ]);
    let pod = pod(volumes, volume_mounts);
    let pod_volumes = bench.volumes.mount(&pod, &ips()).await.expect("mounted");
    let shown = mounts(&pod_volumes, &pod);
    assert!(shown.contains(&"/m <- volume-subpaths/memory/main/0".to_owned()), "{shown:?}");
    assert!(shown.contains(&"/h <- volume-subpaths/host/main/1".to_owned()), "{shown:?}");
    assert!(
        shown.iter().any(|line| line.starts_with("/etc/app/mode <- volumes/kubernetes.io~configmap/cfg/..2")),
        "{shown:?}"
    );
    let memory = pod_volumes.dir.join("volumes/kubernetes.io~empty-dir/memory");
    assert_eq!(rustix::fs::statfs(&memory).expect("a file system").f_blocks, 256);
    for dir in ["", "deep", "deep/er"] {
        assert_eq!(fs::metadata(memory.join(dir)).expect("a directory").mode() & 0o7777, 0o1777, "{dir}");
    }
    // Restart the container, then the agent.
    mounts(&pod_volumes, &pod);
    drop(pod_volumes);
    let pod_volumes = bench.volumes.mount(&pod, &ips()).await.expect("mounted");
    assert_eq!(tree::mounts_below(&pod_volumes.dir).expect("mounts").len(), 3);
    drop(pod_volumes);
    bench.volumes.unmount("u1").await.expect("removed");
    assert_eq!(read(precious.join("file")), "x");
}

/// A FUSE mount whose server never responds.
struct HungMount {
    server: Option<fs::File>,
    mount_point: PathBuf,
}

impl HungMount {
    fn on(mount_point: &Path) -> Self {
        let server = fs::File::options().read(true).write(true).open("/dev/fuse").expect("a server");
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", server.as_raw_fd());
        let options = std::ffi::CString::new(options).expect("no NUL");
        mount("silent", mount_point, "fuse", MountFlags::empty(), &*options).expect("mounted");
        Self { server: Some(server), mount_point: mount_point.to_owned() }
    }
}

impl Drop for HungMount {
    fn drop(&mut self) {
        // Closing the device fails all pending requests.
        self.server = None;
        let _ = rustix::mount::unmount(&self.mount_point, rustix::mount::UnmountFlags::DETACH);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unresponsive_storage_server_times_out() {
    if !rustix::process::geteuid().is_root() || !Path::new("/dev/fuse").exists() {
        eprintln!("skipped: needs root and FUSE");
        return;
    }
    let bench = fixture();
    let mount_point = bench.dir.path().join("served");
    fs::create_dir(&mount_point).expect("created");
    let volumes = json!([{"name": "v", "hostPath": {"path": mount_point}}]);
    let pod = pod(volumes, json!([{"name": "v", "mountPath": "/v", "subPath": "a"}]));
    let pod_volumes = Arc::new(bench.volumes.mount(&pod, &ips()).await.expect("mounted"));
    let get_mounts = |timeout, sub_path: Option<&str>| {
        let mut container = pod.spec.as_ref().expect("a spec").containers[0].clone();
        container.volume_mounts.as_mut().expect("mounts")[0].sub_path = sub_path.map(str::to_owned);
        pod_volumes.run_blocking(timeout, move |volumes| volumes.mounts(&container, &[], &BTreeMap::new(), 0))
    };
    let (short, long) = (Duration::from_millis(50), Duration::from_secs(30));
    let hung = HungMount::on(&mount_point);
    for sub_path in [None, Some("a")] {
        let late = get_mounts(short, sub_path).await.expect_err("the server does not respond");
        assert!(late.message.contains("is not responding"), "{late}");
    }
    drop(hung);
    get_mounts(long, Some("a")).await.expect("the directory below is there again");
    assert!(sub_path::bind_dir(&pod_volumes.dir).exists());

    // Work that finishes after the pod is closed leaves nothing behind.
    pod_volumes.close();
    let _ = get_mounts(long, Some("a")).await;
    assert!(!sub_path::bind_dir(&pod_volumes.dir).exists());
    bench.volumes.unmount("u1").await.expect("removed");
}

#[tokio::test]
async fn typical_pod_volumes_are_set_up_quickly() {
    let bench = fixture();
    bench.api.put("serviceaccounts", "demo", "default", json!({}));
    bench.api.put("configmaps", "demo", "cfg", json!({"data": {"mode": "fast"}}));
    let volumes = json!([{"name": "cfg", "configMap": {"name": "cfg"}},
        {"name": "api", "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}}]);
    let mut best = Duration::MAX;
    for _ in 0..20 {
        let start = tokio::time::Instant::now();
        let pod = pod(volumes.clone(), json!([{"name": "cfg", "mountPath": "/cfg"}]));
        let pod_volumes = bench.volumes.mount(&pod, &ips()).await.expect("mounted");
        mounts(&pod_volumes, &pod);
        best = best.min(start.elapsed());
        drop(pod_volumes);
        bench.volumes.unmount("u1").await.expect("removed");
    }
    // Use the fastest of several runs, so that a busy machine does not fail the test.
    assert!(best < Duration::from_millis(20), "{best:?}");
    eprintln!("prepared in {best:?}");
}

#[tokio::test]
async fn mounts_carry_read_only_and_propagation_options() {
    let bench = fixture();
    let volumes = json!([{"name": "files", "image": {"reference": "model:1"}}, {"name": "scratch", "emptyDir": {}}]);
    let volume_mounts = json!([
        {"name": "files", "mountPath": "/all"},
        {"name": "files", "mountPath": "/part", "subPath": "a/b"},
        {"name": "scratch", "mountPath": "/ro", "readOnly": true, "recursiveReadOnly": "IfPossible"},
        {"name": "scratch", "mountPath": "/top", "readOnly": true, "mountPropagation": "HostToContainer"},
        {"name": "scratch", "mountPath": "/both", "mountPropagation": "Bidirectional"},
    ]);
    let pod = pod(volumes, volume_mounts);
    let pod_volumes = bench.volumes.mount(&pod, &ips()).await.expect("mounted");
    let container = &pod.spec.as_ref().expect("a spec").containers[0];
    let images = BTreeMap::from([("files".to_owned(), "sha256:1".to_owned())]);
    let mounts = pod_volumes.mounts(container, &[], &images, 0).expect("mounts");
    let shown: Vec<String> = mounts
        .iter()
        .filter(|mount| !mount.target.starts_with("/etc") && !mount.target.starts_with("/dev"))
        .map(|mount| {
            let image = mount.image.as_ref().map(|image| format!(" {}:{}", image.id, image.path.display()));
            assert!(image.is_none() || mount.source.as_os_str().is_empty(), "no path of the machine: {mount:?}");
            let options = (mount.read_only, mount.recursive, mount.propagation);
            format!("{}{} {options:?}", mount.target.display(), image.unwrap_or_default())
        })
        .collect();
    assert_eq!(
        shown,
        [
            "/all sha256:1: (true, false, None)",
            "/part sha256:1:a/b (true, false, None)",
            "/ro (true, true, None)",
            "/top (true, false, HostToContainer)",
            "/both (false, false, Bidirectional)",
        ]
    );
    assert!(pod_volumes.mounts(container, &[], &BTreeMap::new(), 0).is_err(), "the image was not pulled");
}

#[tokio::test]
async fn a_host_path_without_a_type_is_created_only_for_a_container() {
    let bench = fixture();
    let [file, dir] = ["file", "dir"].map(|name| bench.dir.path().join(name));
    let volumes = json!([{"name": "f", "hostPath": {"path": file}}, {"name": "d", "hostPath": {"path": dir}}]);
    let pod = pod(volumes, json!([{"name": "f", "mountPath": "/f"}, {"name": "d", "mountPath": "/d"}]));
    let pod_volumes = bench.volumes.mount(&pod, &ips()).await.expect("mounted");
    fs::write(&file, "x").expect("an init container can create the file");
    mounts(&pod_volumes, &pod);
    assert!(file.is_file() && dir.is_dir());
}

#[tokio::test]
async fn memory_is_sized_by_the_node_and_dev_shm_follows_the_ipc_namespace() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: needs root");
        return;
    }
    let mut bench = fixture();
    bench.volumes.secrets_in_memory = true;
    let several = pod(json!([{"name": "v", "emptyDir": {"medium": "Memory"}}]), json!([]));
    let single = without_init_containers(&several);
    let mut host_ipc = single.clone();
    host_ipc.spec.as_mut().expect("a spec").host_ipc = Some(true);
    for (pod, expected) in [
        (Arc::new(single), None),
        (Arc::new(host_ipc), Some("/dev/shm <- /dev/shm")),
        (Arc::clone(&several), Some("/dev/shm <- shm")),
        // After a restart of the agent.
        (several, Some("/dev/shm <- shm")),
    ] {
        let pod_volumes = bench.volumes.mount(&pod, &ips()).await.expect("mounted");
        let shown = mounts(&pod_volumes, &pod);
        assert_eq!(shown.iter().map(String::as_str).find(|line| line.starts_with("/dev/shm")), expected);
    }
    let mebibytes = |mount: &PathBuf| rustix::fs::statvfs(mount).map(|fs| (fs.f_blocks * fs.f_frsize) >> 20);
    let mounted = tree::mounts_below(&bench.dir.path().join("pods")).expect("mounts");
    assert_eq!(Vec::from_iter(mounted.iter().map(mebibytes)), [Ok(4096), Ok(64)]);
}

#[tokio::test]
async fn fs_group_is_not_applied_again_to_a_volume_in_use() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: needs root");
        return;
    }
    let mut bench = fixture();
    bench.volumes.has_plugins = true;
    let disk = bench.dir.path().join("disk");
    let key = disk.join("key");
    fs::create_dir(&disk).expect("created");
    fs::write(&key, "x").expect("written");
    let claim = json!({"spec": {"volumeName": "pv"}, "status": {"phase": "Bound"}});
    bench.api.put("persistentvolumeclaims", "demo", "data", claim);
    let spec = json!({"local": {"path": disk}, "claimRef": {"name": "data", "namespace": "demo", "uid": "uid-data"}});
    bench.api.put("persistentvolumes", "", "pv", json!({"spec": spec}));
    let template = pod(json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]), json!([]));
    let mode_after_mount = async |uid: &str, group: i64| {
        fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).expect("set");
        let mut pod = Pod::clone(&template);
        pod.metadata.uid = Some(uid.to_owned());
        pod.spec.as_mut().expect("a spec").security_context = serde_json::from_value(json!({"fsGroup": group})).ok();
        bench.volumes.mount(&Arc::new(pod), &ips()).await.expect("mounted");
        fs::metadata(&key).expect("metadata").mode() & 0o777
    };
    assert_eq!(mode_after_mount("first", 26).await, 0o660);
    assert_eq!(mode_after_mount("first", 26).await, 0o600, "after a restart of the agent");
    assert_eq!(mode_after_mount("second", 26).await, 0o600);
    for uid in ["first", "second"] {
        bench.volumes.unmount(uid).await.expect("removed");
    }
    assert_eq!(mode_after_mount("replacement", 26).await, 0o660);
    assert_eq!(mode_after_mount("other-group", 27).await, 0o660);
}
