//! Registry configuration, removal and garbage collection in a running cluster.

use std::fs;
use std::time::Duration;

use anyhow::ensure;
use corten_testkit::eventually;
use serde_json::{Value, json};

use super::content::{Content, Tar, sample_layer};
use super::server::Server;
use super::{check, contains, image, pull, write};

const TIMEOUT: Duration = Duration::from_secs(90);

#[test]
fn up_rejects_a_registry_file_that_is_invalid_or_has_no_effect() {
    check(|sandbox| {
        let file = write(sandbox, "registries.yaml", "mirrors:\n  a.test:\n    endpoints: []\n")?;
        let up = || sandbox.up().args(["--detach", "--private-registry", &file]);
        contains(&up().fail()?, &[&file, "unknown field `endpoints`", "line 3"])?;
        let socket = write(sandbox, "runtime.sock", "")?;
        contains(&up().args(["--container-runtime-endpoint", &socket]).fail()?, &["--private-registry has no effect"])?;
        fs::remove_file(&file)?;
        contains(&up().fail()?, &[&file, "No such file"])
    });
}

#[test]
fn a_pod_pulls_through_a_new_mirror_and_its_image_cannot_be_removed() {
    check(|sandbox| {
        let base =
            Tar::default().directory("tmp", 0o1777, 0).file("testbox", fs::read(sandbox.testbox_program())?).finish();
        let config = json!({"config": {"Entrypoint": ["/testbox"], "User": "1000"}});
        let mut content = Content::default();
        let id = content.image_with("v1", &[base.clone(), Tar::default().file("tmp/a", "x").finish()], &config).id;
        content.image("sibling", &[base]);
        let mirror = Server::with_content(sandbox, &content)?;
        let file = write(sandbox, "registries.yaml", "")?;
        sandbox.up().args(["--detach", "--private-registry", &file]).timeout(TIMEOUT).run()?;
        fs::write(&file, format!("mirrors:\n  registry.test:\n    endpoint: ['http://{}']\n", mirror.host))?;
        sandbox.kubectl(["run", "web", "--image=registry.test/app:v1"]).run()?;
        sandbox.kubectl(["wait", "--for=condition=Ready", "pod/web", "--timeout=80s"]).timeout(TIMEOUT).run()?;

        // The command finds the cluster's file, and removal spares the shared layer.
        image(sandbox, &["pull", "registry.test/app:sibling"]).run()?;
        image(sandbox, &["rm", "registry.test/app:sibling"]).run()?;
        let remove = image(sandbox, &["rm", "registry.test/app:v1"]);
        contains(&remove.fail()?, &["container web of pod default/web uses it"])?;
        sandbox.kubectl(["exec", "web", "--", "/testbox", "write", "/tmp/b", "x"]).run()?;
        sandbox.kill()?;
        contains(&remove.fail()?, &["container web of pod default/web uses it"])?;
        sandbox.corten("down", [""; 0]).timeout(TIMEOUT).run()?;
        contains(&remove.run()?, &[&id])
    });
}

#[test]
fn garbage_collection_removes_only_pulled_images() {
    check(|sandbox| {
        let mut content = Content::default();
        let [_, old_pulled, retained @ ..] = ["pulled", "old-pulled", "old-imported", "superseded", "imported", "both"]
            .map(|tag| content.image(tag, &[sample_layer(tag)]).id);
        let server = Server::with_content(sandbox, &content)?;
        let import = |tag, name| {
            image(sandbox, &["import", &content.layout(sandbox, tag)?, "--name", &server.image(name)]).run()
        };
        let fetch = |tag| pull(sandbox, &server.image(tag), "")?.run();
        sandbox.start()?;
        sandbox.corten("down", [""; 0]).timeout(TIMEOUT).run()?;

        // Release 0.1.0 recorded no origin, but its agent listed what it had pulled.
        import("old-imported", "old-imported")?;
        fetch("old-pulled")?;
        for entry in fs::read_dir(sandbox.data_dir().join("images/refs"))? {
            let path = entry?.path();
            let mut reference: serde_json::Map<String, Value> = serde_json::from_slice(&fs::read(&path)?)?;
            ensure!(reference.remove("origin").is_some());
            fs::write(path, serde_json::to_vec(&reference)?)?;
        }
        let record = json!({old_pulled: {format!("{}/app", server.host): null}});
        fs::write(sandbox.data_dir().join("agent/pulled-images.json"), record.to_string())?;
        import("superseded", "imported")?;
        import("imported", "imported")?;
        import("both", "both")?;
        fetch("both")?;

        let eager = ["--image-gc-high-threshold=1", "--image-gc-low-threshold=0", "--minimum-image-ttl-duration=0s"];
        sandbox.up().args(["--detach"]).args(eager).timeout(TIMEOUT).run()?;
        let only_imported_remain = || {
            let list = image(sandbox, &["ls", "-o", "json"]).run()?;
            ensure!(!list.contains("pulled"), "{list}");
            contains(&list, &retained.each_ref().map(String::as_str))
        };
        eventually("the first collection", TIMEOUT, only_imported_remain)?;
        fetch("pulled")?;
        eventually("the second collection", TIMEOUT, only_imported_remain)
    });
}
