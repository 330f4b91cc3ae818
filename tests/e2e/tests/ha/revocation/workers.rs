//! `corten node remove`.

use anyhow::ensure;
use corten_e2e::cluster::{TIMEOUT, kubectl};
use corten_testkit::eventually;
use serde_json::json;

use super::{Client, PODS, revoke, root, start_pod};
use crate::servers::{assert_mentions, check};

const SERVICES: &str = "6443/api/v1/services";
const IMAGES: &str = "10250/corten/images/v2/";

#[test]
fn a_removed_worker_stays_out_until_it_joins_with_a_new_token() {
    check(2, |lan| {
        let [server, worker] = &lan.hosts[..] else { unreachable!() };
        server.start()?;
        let join = worker.join(&server.url()).args(["--token", server.token(["create"]).run()?.trim()]);
        join.run()?;
        let run = |command: &str| kubectl(server, &command.split(' ').collect::<Vec<_>>());
        run("create namespace demo")?;
        run("create rolebinding view --clusterrole=view --serviceaccount=demo:default")?;
        start_pod(server, worker)?;
        let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume",
            "metadata": {"name": "data", "labels": {"corten.dev/node": "node-2"}},
            "spec": {"capacity": {"storage": "1Mi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": worker.dir().join("volume")},
                "claimRef": {"namespace": "demo", "name": "data"}}});
        server.kubectl(["create", "-f", "-"]).input(volume.to_string()).run()?;
        let pod =
            Client::with_token(lan, &run("create token default --bound-object-kind=Pod --bound-object-name=web")?);
        let files = worker.data_dir().join("pki/node-client");
        let node = Client::with_certificate(lan, &files)?;
        let shared = node.status(server, IMAGES)?;
        assert!(![401, 403].contains(&shared));

        assert_mentions(&root(server, "node remove node-1").fail()?, &["is a server"]);
        assert_mentions(&root(server, "node remove node-9").fail()?, &["no node node-9", "--force"]);
        let streams = vec![node.stream(server, &format!("{SERVICES}?watch=true"))?, pod.watch(server)?];
        assert_mentions(&revoke(&root(server, "node remove node-2"), streams)?, &["join tokens", "demo/data"]);
        let expect_refusal = || {
            for (client, target) in [(&node, SERVICES), (&node, "6443/v2/"), (&node, IMAGES), (&pod, PODS)] {
                assert_eq!(client.status(server, target)?, 401, "{target}");
            }
            anyhow::Ok(())
        };
        expect_refusal()?;
        worker.terminate()?;
        assert_mentions(&worker.corten("up", ["--detach"]).output()?.all(), &["corten node remove"]);
        worker.terminate()?;
        assert_mentions(&join.fail()?, &["rejected the token"]);
        assert_eq!(run("get nodes -oname")?.trim(), "node/node-1");

        lan.join(worker)?;
        expect_refusal()?;
        assert_eq!(Client::with_certificate(lan, &files)?.status(server, IMAGES)?, shared);

        run("delete node node-2")?;
        root(server, "node remove node-2").run()?;
        assert_eq!(Client::with_certificate(lan, &files)?.status(server, SERVICES)?, 401);

        // As a server, it issues its node's certificate itself, and fetches this image with it.
        worker.corten("reset", ["--yes"]).run()?;
        lan.join_server(worker)?;
        server.import("v2")?;
        run(r#"run again --image=localhost/testbox:v2 --overrides={"spec":{"nodeName":"node-2"}}"#)?;
        eventually("the pod runs", TIMEOUT, || {
            let pods = run("get pod again")?;
            ensure!(pods.contains("Running"), "{pods}");
            Ok(())
        })
    });
}
