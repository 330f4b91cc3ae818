//! Workers keep the copies of pushed images for which there are no servers.

use anyhow::ensure;
use corten_e2e::cluster::kubectl;
use corten_e2e::servers::wait_until_ready;
use corten_testkit::eventually;
use serde_json::{Value, json};

use super::{
    TIMEOUT, at, check, create, curl, expect_status, holders, name_in_workload, push, run, start, wait_for_copies,
};
use crate::full_disk::use_up_segment;
use crate::objects::corten;

const INDEX: &str = "application/vnd.oci.image.index.v1+json";

#[test]
fn pushed_images_outlive_the_only_server() {
    check(3, |lan| {
        let [server, worker, later] = [0, 1, 2].map(|index| &lan.hosts[index]);
        start(lan, 1)?;
        let app = push(lan, server, "v1", "app:latest")?;
        name_in_workload(server, "app", &app)?;
        lan.join(worker)?;
        wait_for_copies(server, &[&app])?;
        push(lan, server, "v2", "app:latest")?;
        let deleted = push(lan, server, "v1", "deleted:1")?;

        // An index, as buildx pushes it, that a workload names before it exists.
        let listed = at(server, "app:listed");
        name_in_workload(server, "listed", &listed)?;
        let manifest = curl(lan, server, "GET", "demo/app/manifests/latest").run()?;
        let list: Value = serde_json::from_str(&curl(lan, server, "GET", "demo/app/_corten/manifests/list").run()?)?;
        let latest = list["manifests"].as_array().unwrap().iter().find(|entry| entry["tags"] == json!(["latest"]));
        let media_type = serde_json::from_str::<Value>(&manifest)?["mediaType"].clone();
        let entry = json!({"mediaType": media_type, "digest": latest.unwrap()["digest"], "size": manifest.len()});
        let index = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": [entry]}).to_string();
        let body = ["-H", &format!("Content-Type: {INDEX}"), "--data-binary", &index];
        curl(lan, server, "PUT", "demo/app/manifests/listed").args(body).run()?;
        wait_for_copies(server, &[&app, &listed])?;

        // A copy does not bring a deleted tag back.
        name_in_workload(server, "deleted", &deleted)?;
        wait_for_copies(server, &[&deleted])?;
        curl(lan, server, "DELETE", "demo/deleted/manifests/1").run()?;
        create(server, "deleted", worker, &deleted)?;
        expect_status(server, "deleted", "ImagePull")?;
        kubectl(server, &["delete", "pod", "deleted"])?;

        let by_digest = at(server, &format!("app@{}", latest.unwrap()["digest"].as_str().unwrap()));
        let refusal = corten(worker, &format!("image rm {by_digest}")).fail()?;
        assert!(refusal.contains("deployments/demo/"), "{refusal}");

        let snapshot = lan.outside.dir().join("cluster.snapshot");
        corten(server, "snapshot save").args([&snapshot]).run()?;
        server.power_off()?;
        server.corten("reset", ["--yes"]).run()?;
        corten(server, "snapshot restore").args([&snapshot]).run()?;
        server.start()?;
        lan.join(later)?;
        eventually("the images have two copies again", TIMEOUT, || {
            ensure!(holders(server, &app)?.len() >= 2 && holders(server, &listed)?.len() >= 2);
            Ok(())
        })?;
        for host in [server, worker, later] {
            run(server, &format!("app-{}", host.node_name()), host, &app, "v2")?;
            run(server, &format!("listed-{}", host.node_name()), host, &listed, "v2")?;
        }
        push(lan, server, "v1", "app:latest")?;
        run(server, "pushed-again", worker, &app, "v1")?;
        Ok(())
    });
}

#[test]
fn the_only_server_serves_and_prunes_its_recorded_images_on_a_full_disk() {
    check(2, |lan| {
        let [server, worker] = [0, 1].map(|index| &lan.hosts[index]);
        server.limit_disk(1024)?;
        start(lan, 1)?;
        lan.join(worker)?;
        push(lan, server, "v1", "app:latest")?;
        let app = push(lan, server, "v2", "app:latest")?;
        push(lan, server, "v1", "deleted:1")?;
        name_in_workload(server, "app", &app)?;
        wait_for_copies(server, &[&app])?;

        server.fill_disk()?;
        use_up_segment(server)?;
        // After a restart, the registry compares its disk with the records.
        server.kill()?;
        server.fill_disk()?;
        server.up().args(["--detach"]).timeout(TIMEOUT).run()?;
        let tagged = curl(lan, server, "GET", "demo/app/manifests/latest").run()?;
        let refusal = format!("{:#}", push(lan, server, "v1", "new:1").unwrap_err());
        assert!(refusal.contains("corten registry prune"), "{refusal}");
        let pruned = corten(server, "registry prune").run()?;
        assert_eq!(pruned.matches("demo/app@").count(), 1, "{pruned}");
        curl(lan, server, "DELETE", "demo/deleted/manifests/1").run()?;

        server.free_disk()?;
        wait_until_ready(server)?;
        assert_eq!(curl(lan, server, "GET", "demo/app/manifests/latest").run()?, tagged);
        let list: Value = serde_json::from_str(&curl(lan, server, "GET", "demo/app/_corten/manifests/list").run()?)?;
        assert_eq!(list["manifests"].as_array().map(Vec::len), Some(1), "{list}");
        let deleted = curl(lan, server, "GET", "demo/deleted/manifests/1").output()?.all();
        assert!(deleted.contains("404"), "{deleted}");
        run(server, "later", worker, &push(lan, server, "v1", "new:1")?, "v1")
    });
}
