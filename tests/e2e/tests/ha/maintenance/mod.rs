//! `corten upgrade` and `corten node reboot`.

mod application;
mod faults;
mod reboots;
mod smoke;
mod ssh;
mod upgrade;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use corten_e2e::cluster::{TIMEOUT, kubectl};
use corten_e2e::publisher::Publisher;
use corten_testkit::{Lan, Program, Sandbox, eventually};
use serde_json::Value;

use crate::objects::corten;

/// A release that ends as soon as the node starts it.
const CRASH: &str = "kill -SEGV $$";

/// Runs a test on a started cluster.
fn on_cluster(servers: usize, workers: usize, options: &[&str], test: impl FnOnce(&Lan, &Publisher) -> Result<()>) {
    let Some(mut lan) = Lan::new(servers + workers) else { return };
    let run = || {
        let publisher = Publisher::new(&lan.outside.dir().join("releases"))?;
        publisher.start(&mut lan, servers, options)?;
        kubectl(lan.server(), &["create", "namespace", "demo"])?;
        test(&lan, &publisher)
    };
    run().unwrap_or_else(|error| panic!("{error:?}"));
}

fn upgrade(server: &Sandbox, words: &str) -> Program {
    corten(server, format!("upgrade {words}").trim_end()).timeout(8 * TIMEOUT)
}

fn upgrade_to(server: &Sandbox, release: &Path) -> Program {
    upgrade(server, "").args([release])
}

fn status(server: &Sandbox) -> Result<Value> {
    Ok(serde_json::from_str(&upgrade(server, "status -o json").output()?.stdout)?)
}

/// Waits until a node has this state in the upgrade.
fn wait_for_state(server: &Sandbox, node: &Sandbox, state: &str) -> Result<()> {
    eventually(&format!("{} is {state}", node.node_name()), 6 * TIMEOUT, || {
        let status = status(server)?;
        let mut nodes = status["upgrade"]["nodes"].as_array().into_iter().flatten();
        ensure!(nodes.any(|it| it["name"] == node.node_name() && it["state"] == state), "{status}");
        Ok(())
    })
}

fn mentions(text: &str, parts: &[&str]) -> Result<()> {
    ensure!(parts.iter().all(|part| text.contains(part)), "expected {parts:?} in: {text}");
    Ok(())
}

/// Checks which binary the cluster processes of these machines run. Two builds differ in size.
fn ensure_runs<'a>(hosts: impl IntoIterator<Item = &'a Sandbox>, binary: &Path) -> Result<()> {
    for host in hosts {
        let running = PathBuf::from(format!("/proc/{}/exe", host.pid()?));
        let is_same = fs::metadata(&running)?.len() == fs::metadata(binary)?.len();
        ensure!(is_same, "{} runs {:?}, and not {binary:?}", host.node_name(), fs::read_link(running)?);
    }
    Ok(())
}

/// Waits until the machines have nothing of an upgrade on their disks.
fn wait_until_clean(hosts: &[Sandbox]) -> Result<()> {
    eventually("the files of the upgrade are gone", TIMEOUT, || {
        let paths = hosts
            .iter()
            .flat_map(|host| [host.data_dir().join("corten-upgrade"), host.dir().join("bin/.corten-upgrade")]);
        let left = Vec::from_iter(paths.filter(|path| path.exists()));
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    })
}

fn containers(server: &Sandbox) -> Result<String> {
    kubectl(server, &["get", "pods", "-A", "-ojsonpath={..containerID}"])
}
