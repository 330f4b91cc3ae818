//! Several servers are one registry.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::kubectl;
use corten_e2e::servers::{Api, block_on, leader};
use corten_testkit::{Lan, Program, Sandbox, eventually};
use http::Method;
use serde_json::{Value, json};

use super::{
    TIMEOUT, at, check, create, curl, expect_lost, expect_status, holders, import, name_in_workload, push, remove, run,
    start, wait_for_copies,
};
use crate::external_etcd::Etcd;
use crate::objects::corten;

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

fn document(lan: &Lan, server: &Sandbox, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(&curl(lan, server, "GET", path).run()?)?)
}

/// Returns the digests of the manifests of `demo/app`, each with its tags.
fn manifests(lan: &Lan, server: &Sandbox) -> Result<Vec<(String, Value)>> {
    let list = document(lan, server, "demo/app/_corten/manifests/list")?;
    let entries = list["manifests"].as_array().context("no manifests")?.iter();
    Ok(entries.map(|entry| (entry["digest"].as_str().unwrap().to_owned(), entry["tags"].clone())).collect())
}

#[test]
fn every_server_has_the_latest_tags_and_a_deletion_reaches_one_that_was_down() {
    check(3, |lan| {
        start(lan, 3)?;
        let [first, second, third] = [0, 1, 2].map(|index| &lan.hosts[index]);
        let image = push(lan, first, "v1", "app:latest")?;
        push(lan, first, "v1", "app:old")?;
        push(lan, second, "v2", "app:latest")?;
        let before = manifests(lan, third)?;
        assert!(before.len() == 2 && before == manifests(lan, first)? && before == manifests(lan, second)?);
        assert_eq!(document(lan, third, "_catalog")?["repositories"], json!(["demo/app"]));
        run(first, "latest", first, &image, "v2")?;

        third.terminate()?;
        curl(lan, second, "DELETE", "demo/app/manifests/old").run()?;
        let pruned = corten(first, "registry prune").run()?;
        let remaining = manifests(lan, second)?;
        assert!(remaining.len() == 1 && remaining[0].1 == json!(["latest"]), "{remaining:?} after {pruned}");
        third.resume()?;
        for server in [third, first] {
            assert_eq!(manifests(lan, server)?, remaining);
        }

        // Without a quorum, a server serves what it has and refuses changes.
        [first, third].iter().try_for_each(|host| host.kill())?;
        assert_eq!(manifests(lan, second)?, remaining);
        assert!(curl(lan, second, "DELETE", "demo/app/manifests/latest").fail()?.contains("quorum"));
        Ok(())
    });
}

#[test]
fn each_request_of_a_push_may_reach_another_server() {
    check(3, |lan| {
        start(lan, 3)?;
        let [first, second, third] = [0, 1, 2].map(|index| &lan.hosts[index]);
        let sum = Program::new(["sha256sum"]).input("{\"a\":1}").run()?;
        let digest = format!("sha256:{}", &sum[..64]);
        let location = curl(lan, first, "POST", "demo/app/blobs/uploads/").args(["-w", "%header{location}"]).run()?;
        let upload = location.trim_start_matches("/v2/");
        curl(lan, second, "PATCH", upload).args(["--data-binary", "{\"a\""]).run()?;
        curl(lan, third, "PUT", &format!("{upload}?digest={digest}")).args(["--data-binary", ":1}"]).run()?;
        let blob = format!("demo/app/blobs/{digest}");
        assert_eq!(curl(lan, second, "GET", &blob).args(["-r", "1-3"]).run()?, "\"a\"");

        let config = json!({"mediaType": "application/vnd.oci.image.config.v1+json", "digest": digest, "size": 7});
        let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": []});
        let body = ["-H", &format!("Content-Type: {MANIFEST}"), "--data-binary", &manifest.to_string()];
        curl(lan, third, "PUT", "demo/app/manifests/1").args(body).run()?;
        assert_eq!(holders(third, &at(third, "app:1"))?.len(), 2);
        for server in [first, second, third] {
            assert_eq!(document(lan, server, "demo/app/manifests/1")?, manifest);
            assert_eq!(document(lan, server, &blob)?, json!({"a": 1}));
        }

        assert!(curl(lan, first, "POST", &format!("demo/app/_corten/copies/{digest}")).fail()?.contains("DENIED"));

        curl(lan, second, "DELETE", &blob).run()?;
        [first, second, third].iter().try_for_each(|server| curl(lan, server, "GET", &blob).fail().map(drop))
    });
}

/// Pushes a manifest whose only blob is its own config. It also gets the tag `latest`.
fn push_artifact(lan: &Lan, server: &Sandbox, repository: &str, tag: &str, content: &str) -> Result<String> {
    let digest = format!("sha256:{}", &Program::new(["sha256sum"]).input(content).run()?[..64]);
    let upload = format!("{repository}/blobs/uploads/?digest={digest}");
    curl(lan, server, "POST", &upload).args(["--data-binary", content]).run()?;
    let config = json!({"mediaType": "application/vnd.example.test", "digest": digest, "size": content.len()});
    let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": []}).to_string();
    let body = ["-H", &format!("Content-Type: {MANIFEST}"), "--data-binary", &manifest];
    curl(lan, server, "PUT", &format!("{repository}/manifests/{tag}?tag=latest")).args(body).run()
}

#[test]
fn concurrent_pushes_all_arrive_and_a_silent_server_delays_them_briefly() {
    check(3, |lan| {
        start(lan, 3)?;
        let lan = &*lan;
        let pushes = |server: &Sandbox| {
            (0..8).map(|number| format!("{}-{number}", server.node_name())).try_for_each(|tag| {
                push_artifact(lan, server, "demo/app", &tag, &tag)?;
                corten(server, "registry prune").output().map(drop)
            })
        };
        std::thread::scope(|scope| {
            let threads: Vec<_> = lan.hosts.iter().map(|server| scope.spawn(move || pushes(server))).collect();
            threads.into_iter().try_for_each(|thread| thread.join().unwrap())
        })?;
        let all = manifests(lan, lan.server())?;
        assert_eq!(all.len(), 24);
        for server in &lan.hosts {
            assert_eq!(manifests(lan, server)?, all);
        }
        let usage: Value = serde_json::from_str(&corten(lan.server(), "registry ls -o json").run()?)?;
        assert_eq!([&usage["repositories"][0]["tags"], &usage["repositories"][0]["copies"]], [25, 2]);

        // Its packets vanish, and it still counts as alive. The repositories differ in the server that they try first.
        let first = leader(&lan.hosts)?;
        let [server, silent, other] = [0, 1, 2].map(|distance| (first + distance) % 3);
        lan.partition(silent)?;
        let start = Instant::now();
        for name in ["a", "b", "c", "d"] {
            push_artifact(lan, &lan.hosts[server], &format!("demo/{name}"), "1", name)?;
            let holders = holders(&lan.hosts[server], &at(&lan.hosts[server], &format!("{name}:1")))?;
            assert!(holders.iter().any(|holder| holder == lan.hosts[other].node_name()), "{holders:?}");
        }
        assert!(start.elapsed() < Duration::from_secs(30), "{:?}", start.elapsed());
        Ok(())
    });
}

#[test]
fn a_full_server_is_passed_over_and_a_dead_one_is_replaced() {
    check(3, |lan| {
        let [first, full, third] = [0, 1, 2].map(|index| &lan.hosts[index]);
        // Less than pushes must leave free.
        full.limit_disk(400)?;
        start(lan, 3)?;
        // The repositories differ in the server that they try first.
        for name in ["a:1", "b:1", "c:1", "d:1"] {
            assert_eq!(holders(first, &push(lan, first, "v1", name)?)?, ["node-1", "node-3"]);
        }
        run(full, "through-full", full, &at(full, "a:1"), "v1")?;

        third.power_off()?;
        eventually("the survivors have a leader", TIMEOUT, || kubectl(first, &["get", "serviceaccounts"]))?;
        let image = push(lan, first, "v2", "app:1")?;
        assert_eq!(holders(first, &image)?, ["node-1"], "as safe as the live servers allow");
        let usage: Value = serde_json::from_str(&corten(first, "registry ls -o json").run()?)?;
        assert_eq!(usage["repositories"][1]["copies"], 1, "{usage}");

        third.resume()?;
        wait_for_copies(first, &[&image])?;
        remove(third, first)?;
        let output = first.corten("reset", [""; 0]).input("n\n").fail()?;
        ensure!(output.contains("only node-1 has these images: ") && output.contains("demo/app"), "{output}");
        Ok(())
    });
}

#[test]
fn the_copies_of_a_removed_server_stop_counting_at_once() {
    check(3, |lan| {
        start(lan, 3)?;
        let first = lan.server();
        let image = push(lan, first, "v1", "app:1")?;
        let other = holders(first, &image)?.pop().context("no holder")?;
        lan.hosts.iter().find(|host| host.node_name() == other).context("no such server")?.power_off()?;
        eventually("the survivors have a leader", TIMEOUT, || kubectl(first, &["get", "serviceaccounts"]))?;
        // The second request follows more quickly than a second command could.
        let found = block_on(first, async || {
            let api = Api::new(first, TIMEOUT).await?;
            api.call(Method::DELETE, &format!("/corten/v1/members/{other}"), &Value::Null).await?;
            api.call(Method::GET, &format!("/corten/v1/image-holders?key={image}"), &Value::Null).await
        })?;
        ensure!(found[&image]["node-1"] == true && found[&image][&other].is_null(), "{other}: {found}");
        Ok(())
    });
}

#[test]
fn copies_are_restored_while_a_dead_server_is_still_a_member() {
    check(3, |lan| {
        start(lan, 3)?;
        let [first, second, _] = [0, 1, 2].map(|index| &lan.hosts[index]);
        let image = push(lan, first, "v1", "app:1")?;
        let imported = "localhost/app:1";
        import(first, "v2", imported)?;
        name_in_workload(first, "app", imported)?;
        wait_for_copies(first, &[imported])?;
        first.power_off()?;
        [image.as_str(), imported].into_iter().try_for_each(|image| {
            eventually("the survivors hold the image", TIMEOUT, || {
                ensure!(holders(second, image)? == ["node-2", "node-3"], "{image}");
                Ok(())
            })
        })
    });
}

#[test]
fn pushes_since_a_snapshot_survive_its_restore() {
    check(2, |lan| {
        start(lan, 2)?;
        let [first, second] = [0, 1].map(|index| &lan.hosts[index]);
        let image = push(lan, first, "v1", "app:latest")?;
        let snapshot = lan.outside.dir().join("cluster.snapshot");
        corten(first, "snapshot save").args([&snapshot]).run()?;
        push(lan, second, "v2", "app:latest")?;
        let before = manifests(lan, first)?;

        [first, second].iter().try_for_each(|host| host.power_off())?;
        corten(first, "snapshot restore").args([&snapshot]).run()?;
        first.resume()?;
        assert_eq!(manifests(lan, first)?, before);
        run(first, "restored", first, &image, "v2")?;
        second.join_as_server(first)?.run()?;
        wait_for_copies(first, &[&image])?;
        assert_eq!(manifests(lan, second)?, before);
        Ok(())
    });
}

#[test]
fn a_lost_image_is_named_and_can_be_pushed_again() {
    check(3, |lan| {
        lan.start_servers(3, &["--image-copies=1"])?;
        let [first, second, third] = [0, 1, 2].map(|index| &lan.hosts[index]);
        kubectl(first, &["create", "namespace", "demo"])?;
        let image = push(lan, third, "v1", "app:1")?;
        assert_eq!(manifests(lan, second)?.len(), 1);
        let warning = remove(third, first)?;
        assert!(warning.contains("only node-3 has these images: demo/app"), "{warning}");
        create(first, "lost", second, &image)?;
        expect_lost(first, "lost")?;
        expect_status(first, "lost", "404 not found")?;
        push(lan, second, "v1", "app:1")?;
        run(first, "again", first, &image, "v1")
    });
}

#[test]
fn the_former_address_of_a_single_server_still_names_its_images() {
    check(1, |lan| {
        start(lan, 1)?;
        let image = push(lan, lan.server(), "v1", "app:1")?;
        lan.server().power_off()?;
        lan.renumber(0, "172.30.0.11")?;
        lan.server().resume()?;
        run(lan.server(), "renumbered", lan.server(), &image, "v1")
    });
}

#[test]
fn servers_on_an_external_etcd_keep_each_others_images() {
    check(2, |lan| {
        let Some(etcd) = Etcd::start(&lan.outside)? else { return Ok(()) };
        let [first, second] = [0, 1].map(|index| &lan.hosts[index]);
        etcd.up(first).run()?;
        lan.join_server(second)?;
        kubectl(first, &["create", "namespace", "demo"])?;
        let pushed = push(lan, first, "v1", "app:1")?;
        assert_eq!(holders(first, &pushed)?, ["node-1", "node-2"]);
        import(first, "v2", "localhost/app:2")?;
        name_in_workload(first, "app", "localhost/app:2")?;
        wait_for_copies(first, &["localhost/app:2"])?;

        first.power_off()?;
        run(second, "pushed", second, &pushed, "v1")?;
        run(second, "imported", second, "localhost/app:2", "v2")
    });
}
