//! Helpers of the tests of backup, repair, encryption and a full disk.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{NAMESPACE, TIMEOUT, create_pod, get, kubectl, processes};
use corten_e2e::manual::Page;
use corten_e2e::servers::{Api, block_on};
use corten_testkit::{Program, Sandbox};
use http::Method;
use serde_json::{Value, json};

pub(crate) const CONFIG_MAPS: &str = "/api/v1/namespaces/demo/configmaps";

/// Runs a test, and panics while the sandbox exists, which prints its log.
pub(crate) fn in_sandbox(test: impl FnOnce(&Sandbox) -> Result<()>) {
    let Some(sandbox) = Sandbox::new() else { return };
    test(&sandbox).unwrap_or_else(|error| panic!("{error:?}"));
}

/// `corten` with these words and the sandbox's data directory.
pub(crate) fn corten(sandbox: &Sandbox, words: &str) -> Program {
    sandbox.inside([sandbox.program()]).args(words.split(' ')).args(["--data-dir"]).args([sandbox.data_dir()])
}

/// Starts a cluster that has the namespace of the tests.
pub(crate) fn start(sandbox: &Sandbox, options: &[&str]) -> Result<()> {
    sandbox.up().args(["--detach"]).args(options).timeout(3 * TIMEOUT).run()?;
    kubectl(sandbox, &["create", "namespace", NAMESPACE]).map(drop)
}

/// Starts a pod that sleeps, with each volume mounted at its name, and the Secret `password`, if any, in its
/// environment. Returns the container's root directory.
pub(crate) fn start_pod(sandbox: &Sandbox, name: &str, volumes: &[Value]) -> Result<PathBuf> {
    let mount =
        |volume: &Value| json!({"name": volume["name"], "mountPath": format!("/{}", volume["name"].as_str().unwrap())});
    let mounts: Vec<Value> = volumes.iter().map(mount).collect();
    let container = json!({"name": "main", "image": "localhost/testbox:v1", "command": ["/testbox", "sleep"],
        "volumeMounts": mounts, "envFrom": [{"secretRef": {"name": "password", "optional": true}}]});
    create_pod(
        sandbox,
        name,
        &json!({"containers": [container], "volumes": volumes, "terminationGracePeriodSeconds": 1}),
    )?;
    kubectl(sandbox, &["wait", "--for=condition=Ready", "pod", name, "--timeout=30s"])?;
    let pod = get(sandbox, &["pod", name])?;
    let id = pod["status"]["containerStatuses"][0]["containerID"].as_str().and_then(|id| id.rsplit('/').next());
    let pid = *processes(id.context("no container ID")?)?.first().context("no process")?;
    Ok(format!("/proc/{pid}/root").into())
}

/// Creates the ConfigMaps `PREFIX-000` and so on, one after the other, with a value of this size.
pub(crate) fn create_config_maps(sandbox: &Sandbox, prefix: &str, count: usize, bytes: usize) -> Result<()> {
    block_on(sandbox, async || {
        let api = Api::new(sandbox, TIMEOUT).await?;
        for number in 0..count {
            let object =
                json!({"metadata": {"name": format!("{prefix}-{number:03}")}, "data": {"value": "x".repeat(bytes)}});
            api.call(Method::POST, CONFIG_MAPS, &object).await?;
        }
        Ok(())
    })
}

/// Returns the sorted names of the ConfigMaps that start with `prefix`.
pub(crate) fn config_maps(sandbox: &Sandbox, prefix: &str) -> Result<Vec<String>> {
    let table = kubectl(sandbox, &["get", "configmaps", "--no-headers"])?;
    Ok(table
        .lines()
        .filter_map(|line| line.split(' ').next())
        .filter(|name| name.starts_with(prefix))
        .map(str::to_owned)
        .collect())
}

/// Returns the content of the regular files below `dir` that are on its file system.
pub(crate) fn files(dir: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let (device, mut found) = (fs::metadata(dir)?.dev(), BTreeMap::new());
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let Some(metadata) = fs::symlink_metadata(&path).ok().filter(|metadata| metadata.dev() == device) else {
            continue;
        };
        if metadata.is_dir() {
            found.extend(files(&path)?);
        } else if metadata.is_file() && !path.ends_with("LOCK") && !path.ends_with("corten.lock") {
            found.extend(fs::read(&path).map(|content| (path, content)));
        }
    }
    Ok(found)
}

/// Fails unless the program fails with this text and leaves the data directory as it is.
pub(crate) fn refuses(sandbox: &Sandbox, program: &Program, text: &str) -> Result<()> {
    let before = files(&sandbox.data_dir())?;
    let error = program.fail()?;
    ensure!(error.contains(text), "expected {text:?} in: {error}");
    let after = files(&sandbox.data_dir())?;
    let changed: Vec<_> =
        before.keys().chain(after.keys()).filter(|path| before.get(*path) != after.get(*path)).collect();
    ensure!(changed.is_empty(), "{changed:?} changed despite: {error}");
    Ok(())
}

/// Directs a page's paths to a sandbox, and its backup directory to that of `backup_host`.
pub(crate) fn confine(page: &mut Page, sandbox: &Sandbox, backup_host: &Sandbox) -> Result<()> {
    let text = |path: PathBuf| path.display().to_string();
    fs::create_dir_all(backup_host.dir().join("backup"))?;
    page.replace("/var/lib/corten", &text(sandbox.data_dir()));
    page.replace("/run/corten/corten.pid", "run/corten/corten.pid");
    page.replace("/etc/corten", &text(sandbox.dir()));
    page.replace("/mnt/backup", &text(backup_host.dir().join("backup")));
    Ok(())
}

/// Gives a new machine the disk with the volumes of a stopped one.
pub(crate) fn copy_volumes(old: &Sandbox, new: &Sandbox) -> Result<()> {
    let [from, to] = [old.data_dir().join("agent/volumes"), new.data_dir().join("agent")];
    fs::create_dir_all(&to)?;
    Program::new(["cp", "-a"]).args([from, to]).run().map(drop)
}
