//! Imported images in a cluster of three nodes.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_testkit::{Lan, Program, Sandbox, eventually};
use serde_json::{Value, json};

use crate::images::content::{Content, Tar, digest};
use crate::images::server::{Response, Server};
use crate::images::{contains, image};

const TIMEOUT: Duration = Duration::from_secs(90);
const V1: &str = "localhost/testbox:v1";
const V1_PATH: &str = "testbox/manifests/v1?ns=localhost";
const LATEST: &str = "localhost/app:latest";

/// Runs a test in which images move only when a pod needs them.
fn check(test: impl FnOnce(&Lan, [&Sandbox; 3]) -> Result<()>) {
    let Some(lan) = Lan::new(3) else { return };
    if let Err(error) =
        lan.start(&["--image-copies=1"]).and_then(|()| test(&lan, [0, 1, 2].map(|index| &lan.hosts[index])))
    {
        panic!("{error:?}");
    }
}

/// Creates a pod that prints its environment. `spec` has additional fields of the pod.
fn create(lan: &Lan, name: &str, host: &Sandbox, image: &str, policy: Option<&str>, mut spec: Value) -> Result<()> {
    spec["nodeName"] = json!(host.node_name());
    spec["restartPolicy"] = json!("Never");
    spec["containers"] =
        json!([{"name": "main", "image": image, "imagePullPolicy": policy, "command": ["/testbox", "env"]}]);
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    lan.server().kubectl(["create", "-f", "-"]).input(pod.to_string()).run().map(drop)
}

/// Waits for a pod to finish, and checks the version of its image.
fn expect_version(lan: &Lan, name: &str, version: &str) -> Result<()> {
    let phase = lan.server().kubectl(["get", "pod", name, "-o", "jsonpath={.status.phase}"]);
    eventually(name, TIMEOUT, || contains(&phase.run()?, &["Succeeded"]))
        .with_context(|| events(lan, name).unwrap_or_default())?;
    contains(&lan.server().kubectl(["logs", name]).run()?, &[&format!("TESTBOX_VERSION={version}\n")])
        .context(name.to_owned())
}

/// Runs a pod with the default pull policy, which is `Always` for `:latest`.
fn run(lan: &Lan, name: &str, host: &Sandbox, image: &str, version: &str) -> Result<()> {
    create(lan, name, host, image, None, json!({}))?;
    expect_version(lan, name, version)
}

fn events(lan: &Lan, pod: &str) -> Result<String> {
    let selector = format!("--field-selector=involvedObject.name={pod}");
    lan.server().kubectl(["get", "events", &selector, "-o", "jsonpath={.items[*].message}"]).run()
}

fn expect_events(lan: &Lan, pod: &str, expected: &[&str]) -> Result<()> {
    eventually(pod, TIMEOUT, || contains(&events(lan, pod)?, expected))
}

fn import_as(host: &Sandbox, version: &str, name: &str) -> Result<()> {
    image(host, &["import", "--name", name]).args([host.image(version)]).run().map(drop)
}

/// Waits until `host` asks both other nodes for an image, and then the registry.
fn expect_peers(lan: &Lan, host: &Sandbox) -> Result<()> {
    let name = format!("missing-{}", host.node_name());
    create(lan, &name, host, "localhost/missing:1", None, json!({}))?;
    let both = ["failed to resolve reference", "; no other Ready node provides it as an imported image (2 asked)"];
    expect_events(lan, &name, &both)
}

/// A request from `client` to the image endpoint of `host`. It prints the body and then the status code.
fn request(lan: &Lan, client: &Sandbox, host: &Sandbox, path: &str) -> Program {
    let url = format!("https://{}:10250/corten/images/v2/{path}", host.address());
    let curl = client.inside(["curl", "-sS", "--noproxy", "*", "-w", " %{http_code}", &url, "--cacert"]);
    curl.args([lan.server().data_dir().join("pki/ca.crt")])
}

fn as_node(lan: &Lan, client: &Sandbox, host: &Sandbox, path: &str) -> Program {
    request(lan, client, host, path).args(["--cert"]).args([client.data_dir().join("pki/node-client.pem")])
}

fn expect_status(request: &Program, status: u16) -> Result<()> {
    let output = request.run()?;
    ensure!(output.ends_with(&format!(" {status}")), "expected {status}: {output:.300}");
    Ok(())
}

#[test]
fn an_image_imported_on_a_worker_runs_on_every_node() {
    check(|lan, [server, source, worker]| {
        [server, source, worker].into_iter().try_for_each(|host| expect_peers(lan, host))?;
        source.import("v1")?;
        create(lan, "never", worker, V1, Some("Never"), json!({}))?;
        expect_events(lan, "never", &["ErrImageNeverPull"])?;
        lan.server().kubectl(["delete", "pod", "never"]).run()?;
        run(lan, "on-server", server, V1, "v1")?;
        expect_events(lan, "on-server", &["Source: imported image on node node-2."])?;
        let listed = |host| image(host, &["ls", "-o", "json"]).run();
        eventually("both nodes list the image and its holders", TIMEOUT, || {
            ensure!(listed(server)? == listed(source)?);
            contains(&listed(source)?, &["node-1", "node-2"])
        })?;
        let images: Value = serde_json::from_str(&listed(source)?)?;
        run(lan, "by-digest", worker, images[0]["digests"][0].as_str().context("no digest")?, "v1")?;
        run(lan, "on-worker", worker, V1, "v1")?;

        import_as(source, "v1", LATEST)?;
        run(lan, "first-on-server", server, LATEST, "v1")?;
        run(lan, "first-on-worker", worker, LATEST, "v1")?;
        import_as(source, "v2", LATEST)?;
        create(lan, "present", worker, LATEST, Some("IfNotPresent"), json!({}))?;
        expect_version(lan, "present", "v1")?;
        run(lan, "second-on-source", source, LATEST, "v2")?;
        run(lan, "second-on-worker", worker, LATEST, "v2")?;
        import_as(server, "v1", LATEST)?;
        run(lan, "rollback", source, LATEST, "v1")
    });
}

#[test]
fn a_copy_outlives_the_importing_node() {
    check(|lan, [server, source, worker]| {
        [server, worker].into_iter().try_for_each(|host| expect_peers(lan, host))?;
        import_as(source, "v1", LATEST)?;
        run(lan, "before", worker, LATEST, "v1")?;
        lan.partition(1)?;
        source.kill()?;
        run(lan, "after", server, LATEST, "v1")?;
        expect_events(lan, "after", &["Source: imported image on node node-3."])?;
        server.kubectl(["delete", "node", "node-2", "node-3"]).run()?;
        run(lan, "alone", server, LATEST, "v1")
    });
}

#[test]
fn only_current_nodes_may_read_images() {
    check(|lan, [server, source, worker]| {
        source.import("v1")?;
        let node = as_node(lan, worker, source, V1_PATH);
        eventually("the source knows the worker", TIMEOUT, || expect_status(&node, 200))?;
        expect_status(&as_node(lan, worker, source, V1_PATH).args(["-X", "DELETE"]), 405)?;
        let output = node.run()?;
        let manifest: Value = serde_json::from_str(output.trim_end_matches(" 200"))?;
        let config = manifest["config"]["digest"].as_str().context("no config")?;
        let blob = format!("testbox/blobs/{config}?ns=localhost");
        let whole = as_node(lan, worker, source, &blob).run()?;
        ensure!(digest(whole.trim_end_matches(" 200").as_bytes()) == config);
        ensure!(as_node(lan, worker, source, &blob).args(["-r", "5-"]).run()? == whole[5..].replace("} 200", "} 206"));

        let pki = server.data_dir().join("pki");
        let token = format!("Authorization: Bearer {}", server.kubectl(["create", "token", "default"]).run()?.trim());
        let no_group = certificate(&pki, &lan.outside, "no-group", "/CN=system:node:node-3")?;
        let no_prefix = certificate(&pki, &lan.outside, "no-prefix", "/O=system:nodes/CN=node-3")?;
        let complete = certificate(&pki, &lan.outside, "complete", "/O=system:nodes/CN=system:node:node-3")?;
        for path in [V1_PATH, &blob] {
            let outside = || request(lan, &lan.outside, source, path);
            expect_status(&outside(), 401)?;
            expect_status(&outside().args(["-H", &token]), 401)?;
            let admin = outside().args(["--cert"]).args([pki.join("admin.crt")]);
            expect_status(&admin.args(["--key"]).args([pki.join("admin.key")]), 403)?;
            for (certificate, status) in [(&no_group, 403), (&no_prefix, 403), (&complete, 200)] {
                expect_status(&outside().args(["--cert", certificate]), status)?;
            }
        }

        lan.partition(0)?;
        expect_status(&node, 200).context("without the API server")?;
        lan.heal(0)?;
        server.kubectl(["delete", "node", "node-3"]).run()?;
        eventually("the deleted node is refused", TIMEOUT, || expect_status(&node, 403))
    });
}

/// Issues a client certificate with the cluster's CA. Returns the file that has it and its key.
fn certificate(pki: &Path, owner: &Sandbox, name: &str, subject: &str) -> Result<String> {
    let script = r#"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "$2" -keyout "$1" \
        -out "$1.crt" -CA "$0/ca.crt" -CAkey "$0/ca.key" -addext basicConstraints=CA:FALSE; cat "$1.crt" >>"$1""#;
    let file = owner.dir().join(name).display().to_string();
    Program::new(["sh", "-ec", script]).args([pki]).args([&file, subject]).run()?;
    Ok(file)
}

#[test]
fn a_private_image_needs_its_secret_on_every_node() {
    check(|lan, [server, first, second]| {
        [first, second].into_iter().try_for_each(|host| expect_peers(lan, host))?;
        let layer = Tar::default().file("testbox", fs::read(server.testbox_program())?).finish();
        let mut content = Content::default();
        let config = json!({"config": {"Env": ["TESTBOX_VERSION=private"]}});
        let id = content.image_with("v1", std::slice::from_ref(&layer), &config).id;
        let manifest = content.tags["v1"].clone();
        let layout = content.layout(server, "v1")?;
        let registry = Server::start_at(&lan.outside, lan.outside.address(), move |request| {
            match request.header("authorization") {
                "Basic amFuZTpzZWNyZXQ=" => content.respond(request),
                _ => Response::status(401).header("www-authenticate", "Basic"),
            }
        })?;
        let (host, private) = (&registry.host, registry.image("v1"));
        for node in [first, second] {
            let file = node.dir().join("registries.yaml");
            fs::write(&file, format!("mirrors:\n  {host}:\n    endpoint: ['http://{host}']\n"))?;
            node.kill()?;
            node.join(&server.url()).args(["--private-registry"]).args([file]).run()?;
        }
        let login = [&format!("--docker-server={host}"), "--docker-username=jane", "--docker-password=secret"];
        server.kubectl(["create", "secret", "docker-registry", "jane"]).args(login).run()?;
        let with_secret = || json!({"imagePullSecrets": [{"name": "jane"}]});
        create(lan, "with-secret", first, &private, None, with_secret())?;
        expect_version(lan, "with-secret", "private")?;

        for (name, reference) in [("by-tag", &private), ("by-digest", &format!("{host}/app@{manifest}"))] {
            create(lan, name, second, reference, None, json!({}))?;
            expect_events(lan, name, &["401 unauthorized", "no other Ready node provides it"])?;
            server.kubectl(["delete", "pod", name]).run()?;
        }
        ensure!(image(second, &["ls", "-o", "json"]).run()?.trim() == "[]");
        first.import("v1")?;
        expect_status(&as_node(lan, second, first, V1_PATH), 200)?;
        for (collection, name) in [
            ("manifests", "v1"),
            ("manifests", &manifest),
            ("blobs", &manifest),
            ("blobs", &id),
            ("blobs", &digest(&layer)),
        ] {
            for (repository, registry) in [("app", host.as_str()), ("testbox", "localhost")] {
                let path = format!("{repository}/{collection}/{name}?ns={registry}");
                if path != V1_PATH {
                    expect_status(&as_node(lan, second, first, &path), 404)?;
                }
            }
        }

        // As with a local import of the same image, the record of the pull still holds.
        image(server, &["import", &layout, "--name", &private]).run()?;
        create(lan, "also-pulled", first, &private, None, json!({}))?;
        expect_events(lan, "also-pulled", &["401 unauthorized", "this node has also pulled that image"])?;
        server.kubectl(["delete", "pod", "also-pulled"]).run()?;

        // An import takes the name from the registry. A pod's secret does not make the copy private.
        import_as(server, "v2", &private)?;
        registry.take();
        create(lan, "imported", second, &private, Some("Always"), with_secret())?;
        expect_version(lan, "imported", "v2")?;
        create(lan, "copy", second, &private, Some("Never"), json!({}))?;
        expect_version(lan, "copy", "v2")?;
        ensure!(registry.take().is_empty());
        Ok(())
    });
}
