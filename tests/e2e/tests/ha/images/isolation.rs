//! Images keep to their namespace.

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{create_pod, get, kubectl};
use corten_testkit::{Lan, Program, Sandbox, eventually};
use serde_json::{Value, json};

use super::{TIMEOUT, at, check, curl, expect_status, import, name_in_workload, push, run, start, wait_for_copies};
use crate::objects::corten;

const REFUSED: &str = "image-isolation keeps";

mod smoke {
    #[test]
    fn a_successor_does_not_get_the_images_of_a_deleted_namespace() {
        super::check(1, |lan| super::succession(lan, 1));
    }
}

#[test]
fn all_servers_hide_the_images_of_a_deleted_namespace() {
    check(3, |lan| succession(lan, 3));
}

#[test]
fn a_namespace_with_images_is_deleted_on_a_full_disk() {
    check(1, |lan| {
        let server = lan.server();
        server.limit_disk(800)?;
        lan.start(&[])?;
        admin(server, "create namespace demo").run()?;
        push(lan, server, "v1", "app:1")?;
        server.fill_disk()?;
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "a"}, "data": {"a": "a".repeat(900_000)}});
        let create = admin(server, "create -f -").input(object.to_string());
        eventually("the store is full", TIMEOUT, || fails(&create, "space"))?;
        admin(server, "delete namespace demo --timeout 50s").run().map(drop)
    });
}

#[test]
fn no_name_reaches_the_image_of_another_namespace() {
    check(2, |lan| {
        lan.start(&[])?;
        let server = lan.server();
        let image = push(lan, server, "v1", "app:1")?;
        admin(server, "create namespace demo").run()?;
        let naming = |image: &str| json!({"containers": [{"name": "main", "image": image}]});
        let create = |spec: Value| {
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"generateName": "p"}, "spec": spec});
            admin(server, "create -o name -f -").input(pod.to_string())
        };
        run(server, "own", server, &image, "v1")?;
        let earlier = create(naming(&image)).run()?;
        corten(server, "config set image-isolation true").run()?;
        admin(server, &format!("label {} still=editable", earlier.trim())).run()?;
        name_in_workload(server, "app", &image)?;
        wait_for_copies(server, &[&image])?;

        let digest = digest_of(server, &image)?;
        let manifest = manifest_of(lan, "1")?;
        for name in [
            &image,
            "localhost:6443/demo/app:1",
            &format!("{}:6443/demo/app:1", server.node_name().to_uppercase()),
            &format!("{}:8443/demo/app:later", server.address()),
            &format!("localhost/demo/app@{digest}"),
            &format!("{}:6443/default/app@{digest}", server.address()),
            manifest["config"]["digest"].as_str().context("no config")?,
        ] {
            fails(&create(naming(name)), REFUSED)?;
        }
        for (field, item) in [
            ("initContainers", json!({"name": "init", "image": image})),
            ("volumes", json!({"name": "files", "image": {"reference": image}})),
        ] {
            let mut spec = naming("localhost/other");
            spec[field] = json!([item]);
            fails(&create(spec), REFUSED)?;
        }
        // The server has pulled the image, and the worker has a copy.
        for host in &lan.hosts {
            let mut spec = naming(&format!("localhost/other@{digest}"));
            spec["nodeName"] = host.node_name().into();
            let pod = create(spec).run()?.trim().to_owned();
            eventually("the pull fails", TIMEOUT, || {
                let status = admin(server, &format!("get {pod}")).run()?;
                ensure!(status.contains("ImagePull"), "{status}");
                Ok(())
            })?;
            fails(&admin(server, &format!("set image {pod} main={image}")), REFUSED)?;
            fails(&admin(server, &format!("debug {pod} --image={image}")), REFUSED)?;
        }
        let resolve = admin(server, &format!("get --raw /corten/v1/repositories?image={image}&namespace=default"));
        follow_advice(server, &fails(&resolve, REFUSED)?)?;
        resolve.run()?;
        let pod = create(naming(&image)).run()?;
        admin(server, &format!("wait --for=condition=Ready {}", pod.trim())).run().map(drop)
    });
}

#[test]
fn a_restore_and_compose_keep_the_images_of_their_namespace() {
    check(1, |lan| {
        lan.start(&[])?;
        let server = lan.server();
        let image = push(lan, server, "v1", "app:1")?;
        let dir = server.dir().display().to_string();
        std::fs::write(format!("{dir}/password"), "correct horse battery staple")?;
        std::fs::write(format!("{dir}/compose.yaml"), json!({"services": {"web": {"image": image}}}).to_string())?;
        let compose = |words: &str| corten(server, &format!("compose -f {dir}/compose.yaml -p demo {words}"));
        for words in ["up --wait", "down", "up --wait", "down"] {
            compose(words).run()?;
        }
        corten(server, "config set image-isolation true").run()?;
        let advice = fails(&compose("up --wait"), "deleted namespace")?;
        admin(server, "apply -f -").input("apiVersion: v1\nkind: Namespace\nmetadata: {name: demo}").run()?;
        follow_advice(server, &advice)?;
        compose("up --wait").run()?;

        let newer = push(lan, server, "v2", "app:2")?;
        let backup = |words: &str| {
            corten(server, &format!("backup {words} --repository {dir}/backups --password-file {dir}/password"))
        };
        backup("create").run()?;
        admin(server, "delete namespace demo").run()?;
        backup("restore latest --namespace demo --yes").run()?;
        run(server, "inherited", server, &image, "v1")?;
        run(server, "own", server, &newer, "v2")
    });
}

fn succession(lan: &Lan, servers: usize) -> Result<()> {
    start(lan, servers)?;
    let server = lan.server();
    let image = push(lan, server, "v1", "app:1")?;
    let old = at(server, &format!("app@{}", digest_of(server, &image)?));
    let manifest = manifest_of(lan, "1")?;
    let config = manifest["config"]["digest"].as_str().context("no config")?;
    run(server, "first", server, &image, "v1")?;

    admin(server, "delete namespace demo").run()?;
    let history: Value =
        serde_json::from_str(&admin(server, "get --raw /corten/v1/history?resource=namespaces&name=demo").run()?)?;
    corten(server, &format!("undo --yes {}", history["items"][0]["revision"].to_string().trim_matches('"'))).run()?;
    Editor::create(lan)?.request("app/manifests/1").run().context("after the undo")?;

    admin(server, "delete namespace demo").run()?;
    push(lan, server, "v2", "early:1")?;
    admin(server, "create namespace demo").run()?;
    let editor = Editor::create(lan)?;
    editor.request("early/manifests/1").run()?;
    fails(&editor.request("app/manifests/1"), "deleted namespace")?;
    fails(&editor.request("app/manifests/1").args(["-XDELETE"]), "deleted namespace")?;
    fails(&editor.request(&format!("app/blobs/{config}")), "BLOB_UNKNOWN")?;
    for list in ["app/tags/list", "app/_corten/manifests/list"] {
        ensure!(editor.request(list).run()?.contains(":[]"), "{list}");
    }
    let mount = editor.request(&format!("new/blobs/uploads/?mount={config}")).args(["-XPOST", "-w%{http_code}"]);
    ensure!(mount.run()? == "202");
    let content_type = format!("-HContent-Type: {}", manifest["mediaType"].as_str().context("no media type")?);
    fails(
        &editor.request("app/manifests/2").args(["-XPUT", &content_type, "-d", &manifest.to_string()]),
        "BLOB_UNKNOWN",
    )?;
    ensure!(corten(server, "registry ls").run()?.contains("deleted namespaces: demo/app (1)."));
    run(server, "unrestricted", server, &image, "v1")?;
    kubectl(server, &["delete", "pod", "unrestricted"])?;

    // The successor reuses the tag, under which the node has the old image.
    corten(server, "config set image-isolation true").run()?;
    fails(&admin(server, &format!("-n demo run old --image={image}")), "deleted namespace")?;
    editor.push("v2", &image)?;
    editor.request("app/manifests/1").run()?;
    let container = json!({"name": "main", "image": image, "command": ["/testbox", "env"]});
    create_pod(
        server,
        "new",
        &json!({"nodeName": server.node_name(), "restartPolicy": "Never", "containers": [container]}),
    )?;
    expect_status(server, "new", "Succeeded")?;
    ensure!(kubectl(server, &["logs", "new"])?.contains("TESTBOX_VERSION=v2"), "{}", get(server, &["pod/new"])?);

    // The editor can neither prune the old image nor claim it.
    let as_editor = "--as=system:serviceaccount:demo:editor";
    admin(server, &format!("{as_editor} create --raw /corten/v1/repositories -f /dev/null")).run()?;
    let advice = fails(&admin(server, &format!("-n demo run old --image={old}")), "deleted namespace")?;
    let refusal = follow_advice(server, &advice.replace("annotate", &format!("annotate {as_editor}")));
    ensure!(format!("{refusal:?}").contains("cannot set registry.corten.dev/inherit-from"), "{refusal:?}");
    follow_advice(server, &advice)?;
    run(server, "inherited", server, &old, "v1")?;

    admin(server, "annotate namespace demo registry.corten.dev/inherit-from-").run()?;
    editor.push("v1", &image)?;
    editor.request(&format!("app/blobs/{config}")).run()?;
    run(server, "pushed-again", server, &old, "v1")
}

/// A user with all permissions in the namespace, who talks to the last server.
struct Editor<'a> {
    lan: &'a Lan,
    token: String,
}

impl<'a> Editor<'a> {
    fn create(lan: &'a Lan) -> Result<Self> {
        let create = |words: &str| admin(lan.server(), &format!("-n demo create {words}")).run();
        create("serviceaccount editor")?;
        create("rolebinding editor --clusterrole=cluster-admin --serviceaccount=demo:editor")?;
        Ok(Self { lan, token: create("token editor")?.trim().to_owned() })
    }

    fn request(&self, path: &str) -> Program {
        let url = format!("{}/v2/demo/{path}", self.lan.hosts[self.lan.hosts.len() - 1].url());
        self.lan.outside.inside([
            "curl",
            "-sSk",
            "--fail-with-body",
            "--noproxy",
            "*",
            "--oauth2-bearer",
            &self.token,
            &url,
        ])
    }

    fn push(&self, version: &str, image: &str) -> Result<()> {
        let outside = &self.lan.outside;
        let tls = json!({"ca_file": self.lan.server().data_dir().join("pki/ca.crt")});
        let file = outside.dir().join("editor.yaml");
        std::fs::write(&file, json!({"configs": {"*": {"tls": tls, "auth": {"token": self.token}}}}).to_string())?;
        import(outside, version, image)?;
        corten(outside, &format!("image push {image} --private-registry {}", file.display())).run().map(drop)
    }
}

fn admin(server: &Sandbox, words: &str) -> Program {
    server.kubectl(words.split(' '))
}

fn fails(program: &Program, phrase: &str) -> Result<String> {
    let output = program.output()?;
    ensure!(output.code != 0 && output.all().contains(phrase), "expected {phrase:?}: {}", output.all());
    Ok(output.all())
}

/// Runs the kubectl command in a message.
fn follow_advice(server: &Sandbox, message: &str) -> Result<String> {
    admin(server, message.split('`').find_map(|part| part.strip_prefix("kubectl ")).context("no command")?).run()
}

fn digest_of(server: &Sandbox, image: &str) -> Result<String> {
    let text = admin(server, &format!("get --raw /corten/v1/repositories?image={image}&namespace=demo")).run()?;
    Ok(serde_json::from_str::<Value>(&text)?["digest"].as_str().context("no digest")?.to_owned())
}

fn manifest_of(lan: &Lan, tag: &str) -> Result<Value> {
    Ok(serde_json::from_str(&curl(lan, lan.server(), "GET", &format!("demo/app/manifests/{tag}")).run()?)?)
}
