//! The commands of docs/operations/upgrade.md, starting from the first release.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use corten_e2e::cluster::{TIMEOUT, get, kubectl};
use corten_e2e::manual::Page;
use corten_e2e::releases;
use corten_e2e::servers::{Api, block_on, leader};
use corten_testkit::{Lan, Program, Sandbox};
use http::Method;
use serde_json::{Value, json};

use crate::objects::{CONFIG_MAPS, config_maps, confine, create_config_maps, start_pod};

fn start_released(sandbox: &Sandbox, released: &Path) -> Result<()> {
    // The release executes its shim from the run directory.
    Program::new(["mount", "-o", "remount,exec"]).args(sandbox.run_dir().parent()).run()?;
    let up = sandbox.inside([released]).args(["up", "--detach", "--node-name", sandbox.node_name()]);
    let up = up.args(["--cgroup-root", &format!("/{}", sandbox.name()), "--kubeconfig"]).args([sandbox.kubeconfig()]);
    up.args(["--data-dir".into(), sandbox.data_dir(), "--run-dir".into(), sandbox.run_dir()]).run().map(drop)
}

fn manual(lan: &Lan, released: &Path) -> Result<()> {
    let (server, worker) = (lan.server(), &lan.hosts[3]);
    let mut page = Page::load("operations/upgrade.md")?;
    confine(&mut page, server, server)?;
    server
        .inside([released])
        .args(["image", "import"])
        .args([server.image("v1"), "--data-dir".into(), server.data_dir()])
        .run()?;
    start_released(server, released)?;
    kubectl(server, &["create", "namespace", "demo"])?;
    create_config_maps(server, "old", 2, 10)?;
    page.run(server, "-czf")?;
    create_config_maps(server, "discarded", 1, 10)?;
    page.run(server, "-xzf")?;
    start_released(server, released)?;
    assert_eq!((config_maps(server, "old")?.len(), config_maps(server, "discarded")?.len()), (2, 0));

    let root = start_pod(server, "survivor", &[])?;
    page.run(server, "-czf")?;
    page.run(server, "before-upgrade.snapshot")?;
    lan.hosts[1..3].iter().try_for_each(|host| lan.join_server(host).map(drop))?;
    lan.join(worker)?;
    for host in &lan.hosts[..3] {
        leader(&lan.hosts[..3])?;
        confine(&mut page, host, host)?;
        page.run(host, "corten member list")?;
    }
    confine(&mut page, worker, worker)?;
    // The only block that has not run.
    page.run(worker, "corten up --detach")?;
    assert_eq!(config_maps(&lan.hosts[2], "old")?.len(), 2);
    assert!(root.join("testbox").exists(), "the container has the same process");
    page.finish()
}

#[test]
fn the_manual_upgrades_servers_and_workers() {
    let Some((released, lan)) = releases::binary(releases::FIRST).zip(Lan::new(4)) else { return };
    manual(&lan, &released).unwrap();
}

#[test]
#[ignore = "overwrites the fixture of control/store/tests/store/format1.rs"]
fn write_format_1_fixture() -> Result<()> {
    let Some((released, sandbox)) = releases::binary(releases::FIRST).zip(Sandbox::new()) else { return Ok(()) };
    start_released(&sandbox, &released)?;
    kubectl(&sandbox, &["create", "namespace", "demo"])?;
    kubectl(&sandbox, &["create", "secret", "generic", "early", "--from-literal=value=in a checkpoint"])?;
    create_config_maps(&sandbox, "early", 3, 10)?;
    // Enough for several checkpoints and for the first log segment to be deleted.
    block_on(&sandbox, async || {
        let api = Api::new(&sandbox, TIMEOUT).await?;
        for number in 0..120 {
            let value = format!("{number}{}", "x".repeat(900_000));
            let object = json!({"metadata": {"name": "early-000"}, "data": {"value": value}});
            api.call(Method::PUT, &format!("{CONFIG_MAPS}/early-000"), &object).await?;
        }
        Ok(())
    })?;
    kubectl(&sandbox, &["delete", "configmap", "early-000"])?;
    kubectl(&sandbox, &["label", "configmap", "early-001", "changed=yes"])?;
    kubectl(&sandbox, &["create", "secret", "generic", "late", "--from-literal=value=in the log"])?;
    let objects = get(&sandbox, &["configmaps,secrets,serviceaccounts", "--show-managed-fields"])?["items"].take();
    sandbox.kill()?;
    let objects: &Vec<Value> = objects.as_array().context("no items")?;
    fs::write(sandbox.data_dir().join("objects.json"), serde_json::to_vec(objects)?)?;
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../control/store/tests/store/format1.tar.zst");
    let mut archive = tar::Builder::new(zstd::Encoder::new(fs::File::create(fixture)?, 12)?);
    archive.mode(tar::HeaderMode::Deterministic);
    archive.append_dir_all("store", sandbox.data_dir().join("store"))?;
    archive.append_path_with_name(sandbox.data_dir().join("objects.json"), "objects.json")?;
    archive.into_inner()?.finish()?;
    Ok(())
}
