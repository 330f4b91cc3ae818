//! Built, imported and pushed images outlive the machines that received them.

mod imports;
mod isolation;
mod registry;
mod replacement;
mod smoke;
mod upgrade;
mod workers;

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{create_pod, get, kubectl};
use corten_e2e::servers::member;
use corten_testkit::{Lan, Program, Sandbox, eventually};
use serde_json::json;

use crate::objects::corten;

/// Covers the time for which the copies on an absent server still count.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Runs a test with this many machines, none of them started, and panics if it fails.
fn check(hosts: usize, test: impl FnOnce(&mut Lan) -> Result<()>) {
    let Some(mut lan) = Lan::new(hosts) else { return };
    if let Err(error) = test(&mut lan) {
        panic!("{error:?}");
    }
}

/// Starts `count` servers, and creates the namespace.
fn start(lan: &Lan, count: usize) -> Result<()> {
    lan.start_servers(count, &[])?;
    kubectl(lan.server(), &["create", "namespace", "demo"]).map(drop)
}

/// Imports a version of the test application under a name.
fn import(host: &Sandbox, version: &str, name: &str) -> Result<()> {
    corten(host, &format!("image import --name {name}")).args([host.image(version)]).run().map(drop)
}

/// Creates a Deployment without pods, so that only the cluster's policy moves its image.
fn name_in_workload(server: &Sandbox, deployment: &str, image: &str) -> Result<()> {
    kubectl(server, &["create", "deployment", deployment, "--replicas=0", "--image", image]).map(drop)
}

/// Returns the name of `demo/NAME:TAG` at a server's address.
fn at(server: &Sandbox, name: &str) -> String {
    format!("{}:6443/demo/{name}", server.address())
}

/// Pushes a version of the test application to a server from outside the cluster, and returns its name there.
fn push(lan: &Lan, server: &Sandbox, version: &str, name: &str) -> Result<String> {
    let image = at(server, name);
    let pki = server.data_dir().join("pki");
    let tls =
        json!({"ca_file": pki.join("ca.crt"), "cert_file": pki.join("admin.crt"), "key_file": pki.join("admin.key")});
    let file = lan.outside.dir().join("registries.yaml");
    fs::write(&file, json!({"configs": {"*": {"tls": tls}}}).to_string())?;
    import(&lan.outside, version, &image)?;
    corten(&lan.outside, &format!("image push --quiet {image}")).args(["--private-registry"]).args([file]).run()?;
    Ok(image)
}

/// An administrator's request to a server's registry. `path` starts after `/v2/`.
fn curl(lan: &Lan, server: &Sandbox, method: &str, path: &str) -> Program {
    let mut curl = lan.outside.inside(["curl", "-sS", "--fail-with-body", "--noproxy", "*", "-X", method]);
    for (option, file) in [("--cacert", "ca.crt"), ("--cert", "admin.crt"), ("--key", "admin.key")] {
        curl = curl.args([option]).args([server.data_dir().join("pki").join(file)]);
    }
    curl.args([format!("{}/v2/{path}", server.url())])
}

/// Returns the machines that are up and have an image.
fn holders(server: &Sandbox, image: &str) -> Result<Vec<String>> {
    let text = server.kubectl(["get", "--raw", &format!("/corten/v1/image-holders?key={image}")]).run()?;
    let found: BTreeMap<String, BTreeMap<String, bool>> = serde_json::from_str(&text)?;
    let holders: BTreeMap<_, _> = found.into_values().flatten().filter(|(_, is_up)| *is_up).collect();
    Ok(holders.into_keys().collect())
}

/// Waits until each image has at least two holders.
fn wait_for_copies(server: &Sandbox, images: &[&str]) -> Result<()> {
    images.iter().try_for_each(|image| {
        eventually(&format!("{image} has two copies"), TIMEOUT, || {
            let holders = holders(server, image)?;
            ensure!(holders.len() >= 2, "{holders:?}");
            Ok(())
        })
    })
}

/// Powers a server off, and removes it through another one. Returns the command's output.
fn remove(host: &Sandbox, survivor: &Sandbox) -> Result<String> {
    host.power_off()?;
    eventually("the survivors have a leader", TIMEOUT, || kubectl(survivor, &["get", "serviceaccounts"]))?;
    let output = member(survivor, &["remove", host.node_name()]).output()?;
    ensure!(output.code == 0, "{}", output.all());
    Ok(output.stderr)
}

/// Creates a pod that pulls an image on a machine, and prints its environment.
fn create(server: &Sandbox, name: &str, host: &Sandbox, image: &str) -> Result<()> {
    let container =
        json!({"name": "main", "image": image, "imagePullPolicy": "Always", "command": ["/testbox", "env"]});
    create_pod(
        server,
        name,
        &json!({"nodeName": host.node_name(), "restartPolicy": "Never", "containers": [container]}),
    )
}

/// Runs an image on a machine, and checks its version.
fn run(server: &Sandbox, name: &str, host: &Sandbox, image: &str, version: &str) -> Result<()> {
    create(server, name, host, image)?;
    expect_status(server, name, "Succeeded")?;
    let output = kubectl(server, &["logs", name])?;
    ensure!(output.contains(&format!("TESTBOX_VERSION={version}\n")), "{name}: {output}");
    Ok(())
}

fn expect_status(server: &Sandbox, pod: &str, phrase: &str) -> Result<()> {
    let check = || {
        let status = get(server, &["pod", pod])?["status"].to_string();
        ensure!(status.contains(phrase), "no {phrase:?} in {status}");
        Ok(())
    };
    eventually("the pod's status", TIMEOUT, check).context(pod.to_owned())
}

/// Checks that a pod's pull fails because its image is lost, and that `corten why` says so.
fn expect_lost(server: &Sandbox, pod: &str) -> Result<()> {
    expect_status(server, pod, "no machine of the cluster has this image any more")?;
    let why = server.inside([server.program()]).args(["why", "-n", "demo", &format!("pod/{pod}")]);
    let text = why.env("KUBECONFIG", server.kubeconfig()).output()?.all();
    ensure!(text.contains("[ImageLost]") && !text.contains("Check DNS"), "{text}");
    Ok(())
}
