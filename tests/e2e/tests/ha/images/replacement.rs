//! All servers are destroyed and replaced, one after another.

use std::fs;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{get, kubectl};
use corten_e2e::servers::leader;
use corten_testkit::{Sandbox, eventually};

use super::{TIMEOUT, check, import, push, remove, start, wait_for_copies};

const SERVICES: [&str; 3] = ["built", "pinned", "pushed"];

/// Builds an image that reports `version`. Returns its name by digest.
fn build(host: &Sandbox, name: &str, version: &str) -> Result<String> {
    let context = host.dir().join("context");
    fs::create_dir_all(&context)?;
    let dockerfile = format!("FROM localhost/base:1\nLABEL name={name}\nENV TESTBOX_VERSION={version}\n");
    fs::write(context.join("Dockerfile"), dockerfile)?;
    host.corten("build", ["--quiet", "-t", name]).args([context]).run()?;
    let list: Vec<serde_json::Value> = serde_json::from_str(&crate::objects::corten(host, "image ls -o json").run()?)?;
    let image = list.iter().find(|image| image["tags"][0] == name).context("the image is not listed")?;
    Ok(image["digests"][0].as_str().context("no digest")?.to_owned())
}

/// Waits until each Service responds with this version, and has no pod of another.
fn expect_version(server: &Sandbox, version: &str) -> Result<()> {
    for service in SERVICES {
        kubectl(server, &["rollout", "status", "--timeout=25s", "deployment", service])
            .with_context(|| kubectl(server, &["get", "pods,events", "-o", "wide"]).unwrap_or_default())?;
        let address =
            get(server, &["service", service])?["spec"]["clusterIP"].as_str().context("no address")?.to_owned();
        eventually(&format!("{service} serves {version}"), TIMEOUT, || {
            let response = server.testbox(["get", &format!("http://{address}:8080/version")]).run()?;
            ensure!(response.trim() == version, "{response}");
            Ok(())
        })?;
    }
    Ok(())
}

/// Waits until each Deployment has one pod, which is ready.
fn wait_for_pods(server: &Sandbox) -> Result<()> {
    eventually("each service has one ready pod", 2 * TIMEOUT, || {
        let table = kubectl(server, &["get", "pods", "--no-headers", "-o", "wide"])?;
        ensure!(table.lines().count() == SERVICES.len() && table.lines().all(|line| line.contains(" 1/1 ")), "{table}");
        Ok(())
    })
}

#[test]
fn services_serve_and_roll_back_after_all_servers_were_replaced() {
    check(3, |lan| {
        start(lan, 3)?;
        let first = lan.server();
        import(first, "v1", "localhost/base:1")?;
        let mut keys = Vec::new();
        for version in ["v1", "v2"] {
            let built = format!("localhost/built:{version}");
            build(first, &built, version)?;
            // As compose does: one tag is built again, and workloads name its digests.
            let pinned = build(first, "localhost/pinned:latest", version)?;
            let pushed = push(lan, first, version, &format!("pushed:{version}"))?;
            for (service, image) in SERVICES.into_iter().zip([&built, &pinned, &pushed]) {
                if version == "v1" {
                    kubectl(first, &["create", "deployment", service, "--image", image])?;
                    kubectl(first, &["expose", "deployment", service, "--port=8080"])?;
                } else {
                    kubectl(first, &["set", "image", "deployment", service, &format!("*={image}")])?;
                }
                keys.extend(image.rsplit('@').next().map(str::to_owned));
            }
            expect_version(first, version)?;
        }
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        wait_for_copies(first, &keys)?;

        // The second machine keeps its name, and has none of the images that were recorded under it.
        for (index, name, address) in
            [(0, "node-4", "172.30.0.11"), (1, "node-2", "172.30.0.12"), (2, "node-6", "172.30.0.13")]
        {
            let survivor = (index + 1) % 3;
            let warning = remove(&lan.hosts[index], &lan.hosts[survivor])?;
            ensure!(!warning.contains("warning"), "{warning}");
            lan.hosts[index].corten("reset", ["--yes"]).run()?;
            lan.renumber(index, address)?;
            lan.hosts[index].rename(name);
            lan.hosts[index].join_as_server(&lan.hosts[survivor])?.run()?;
            leader(&lan.hosts)?;
            wait_for_copies(&lan.hosts[survivor], &keys)?;
        }

        let server = lan.server();
        wait_for_pods(server)?;
        expect_version(server, "v2")?;
        SERVICES
            .iter()
            .try_for_each(|service| kubectl(server, &["rollout", "undo", "deployment", service]).map(drop))?;
        expect_version(server, "v1")
    });
}
