//! One round of the soak test. All names are new in each round, so that state kept by name shows as growth.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use corten_e2e::cluster::TIMEOUT;
use corten_testkit::{Sandbox, eventually};
use serde_json::json;
use sha2::{Digest, Sha256};

const DEFINITION: &str = include_str!("../../manifests/bench-crd.yaml");
const APPLICATION: &str = include_str!("../../manifests/soak.yaml");
const DOCKERFILE: &str = r#"FROM localhost/testbox:v1
COPY content /content
RUN ["/testbox", "write", "/built", "yes"]
"#;
const SERVICES: usize = 10;
const WIDGETS: usize = 20;

/// Creates what lasts for the whole test.
pub(super) fn prepare(sandbox: &Sandbox) -> Result<()> {
    sandbox.kubectl(["create", "-f", "-"]).input(DEFINITION).run()?;
    fs::create_dir(sandbox.dir().join("context"))?;
    fs::write(sandbox.dir().join("context/Dockerfile"), DOCKERFILE)?;
    sandbox.kubectl(["create", "deployment", "client", "--image=localhost/testbox:v1"]).run()?;
    sandbox.kubectl(["rollout", "status", "deployment/client"]).run().map(drop)
}

/// Builds an image on the node and one remotely, deploys them with Services and custom resources, uses and updates them, and
/// deletes everything.
pub(super) fn round(sandbox: &Sandbox, number: usize) -> Result<()> {
    let (name, context) = (format!("round-{number}"), sandbox.dir().join("context"));
    let (image, group) = (format!("localhost/soak:{name}"), format!("{name}.corten.dev"));
    let kubectl = |command: &str| sandbox.kubectl(["-n", &name]).args(command.split(' '));
    fs::write(context.join("content"), format!("{number:010}").repeat(20_000))?;
    sandbox.corten("build", ["--quiet", "-t", &image]).args([&context]).run()?;
    kubectl(&format!("create namespace {name}")).run()?;
    let digest = build_remotely(sandbox, &name, &context)?;

    kubectl("create -f -").input(DEFINITION.replace("bench.corten.dev", &group)).run()?;
    kubectl(&format!("wait --for=condition=Established crd/widgets.{group}")).run()?;
    for version in 1..=2 {
        let manifest = manifest(&name, &group, version).replace("$SERVER", sandbox.address());
        kubectl("apply --server-side -f -").input(manifest).run()?;
        kubectl("rollout status deployment/web").run()?;
    }
    let url = format!("http://web-0.{name}.svc.cluster.local/");
    let request = || sandbox.kubectl(["exec", "deployment/client", "--", "/testbox", "get", &url]).run();
    eventually("the Service responds", TIMEOUT, request)?;
    kubectl("wait --for=condition=Complete job/report").run()?;
    ensure!(kubectl("logs job/report").run()?.lines().count() == 1000, "the log is incomplete");

    kubectl(&format!("delete --raw /v2/{name}/report/manifests/{digest}")).run()?;
    kubectl(&format!("delete namespace/{name} crd/widgets.{group}")).run()?;
    for image in [image, format!("{}:6443/{name}/report:1", sandbox.address())] {
        let remove = || sandbox.corten_image(["rm", &image, "--data-dir"]).args([sandbox.data_dir()]).run();
        eventually("no container uses the image", TIMEOUT, remove)?;
    }
    Ok(())
}

/// Builds `report:1` as a user with only a kubeconfig does, and returns the digest of its manifest.
fn build_remotely(sandbox: &Sandbox, namespace: &str, context: &Path) -> Result<String> {
    let build = sandbox.inside([sandbox.program()]).args(["build", "--quiet", "-t", "report:1", "-n", namespace]);
    build.args([Path::new("--kubeconfig"), &sandbox.kubeconfig(), context]).run()?;
    let manifest = sandbox.kubectl(["get", "--raw", &format!("/v2/{namespace}/report/manifests/1")]).run()?;
    Ok(format!("sha256:{}", hex::encode(Sha256::digest(manifest))))
}

fn manifest(name: &str, group: &str, version: usize) -> String {
    let services = (0..SERVICES).map(|number| {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": format!("web-{number}")},
            "spec": {"selector": {"app": name}, "ports": [{"port": 80, "targetPort": 8080}]}})
    });
    let widgets = [group, "bench.corten.dev"].into_iter().cycle().take(WIDGETS).enumerate().map(|(number, group)| {
        json!({"apiVersion": format!("{group}/v1"), "kind": "Widget", "metadata": {"name": format!("widget-{number}")},
            "spec": {"replicas": version, "text": "x".repeat(700)}})
    });
    let application = APPLICATION.replace("$NAME", name).replace("$VERSION", &version.to_string());
    services.chain(widgets).fold(application, |text, object| format!("{text}---\n{object}\n"))
}
