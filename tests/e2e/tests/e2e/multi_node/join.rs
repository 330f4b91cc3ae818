//! Joining, restarting, deleting and rejoining workers.

use std::fs;

use anyhow::ensure;
use corten_e2e::cluster::{TIMEOUT, get, kubectl, processes};
use corten_testkit::{Program, Sandbox, eventually};
use serde_json::{Value, json};

use super::{NONE, apply, check, container, exec, node_names, pod, run_pods, start, wait_for_problems};

#[test]
fn kubectl_reaches_pods_on_every_node() {
    check(3, |lan| {
        start(lan, &[])?;
        let server = lan.server();
        run_pods(server, [pod("p1", "node-1", "web"), pod("p2", "node-2", "web"), pod("p3", "node-3", "web")])?;
        for name in ["p1", "p2", "p3"] {
            assert_eq!(exec(server, name, &["cat", "/etc/hostname"])?, name);
            let (port, target) = (format!("1808{}", &name[1..]), format!("pod/{name}"));
            let forward = ["-n", "demo", "port-forward", &target, &format!("{port}:8080")];
            let _forward = server.kubectl_in_background(forward, &server.dir().join("port-forward"))?;
            let fetch = || server.testbox(["get", &format!("http://127.0.0.1:{port}/hostname")]).run();
            assert_eq!(eventually("the forwarded port responds", TIMEOUT, fetch)?.trim(), name);
            assert_ne!(kubectl(server, &["logs", name])?, "");
            let proxied = format!("/api/v1/namespaces/demo/pods/{name}:8080/proxy/hostname");
            assert_eq!(kubectl(server, &["get", "--raw", &proxied])?.trim(), name);
        }
        for kind in ["nodes", "pods"] {
            eventually("kubectl top has all three", TIMEOUT, || {
                let top = kubectl(server, &["top", kind, "--no-headers"])?;
                ensure!(top.lines().count() == 3 && !top.contains("unknown"), "{top}");
                Ok(())
            })?;
        }
        lan.hosts.iter().try_for_each(|host| wait_for_problems(host, &[]).map(drop))?;
        let status: Value = serde_json::from_str(&lan.hosts[1].corten("status", ["-o=json"]).run()?)?;
        assert_eq!(status["nodes"], json!([{"name": "node-2", "ready": true}]));
        assert_eq!((&status["pods"], &status["apiServer"]), (&json!({"Running": 1}), &json!(server.url())));
        Ok(())
    });
}

/// kubectl with the client certificate of a worker.
fn as_node(server: &Sandbox, worker: &Sandbox, args: &[&str]) -> Program {
    let path = |file: &str| worker.data_dir().join("pki").join(file).display().to_string();
    let (ca, pair) = (path("ca.crt"), path("node-client.pem"));
    let credentials = ["--certificate-authority", &ca, "--client-certificate", &pair, "--client-key", &pair];
    worker.kubectl(["--kubeconfig=/dev/null", "--server", &server.url()]).args(credentials).args(args)
}

#[test]
fn a_worker_has_only_the_credentials_of_its_node() {
    check(2, |lan| {
        let (server, worker) = (lan.server(), &lan.hosts[1]);
        server.start()?;
        super::create_namespace(server, "demo")?;
        let created = server.token(["create", "--description", "second rack"]).output()?;
        let token = created.stdout.trim_end();
        ensure!(created.stdout.lines().count() == 1, "{}", created.all());
        ensure!(
            created.stderr.contains(&format!("corten join {} --token {token}\n", server.url())),
            "{}",
            created.all()
        );
        let secret = token.split('.').nth(1).unwrap();
        let listed = server.token(["list"]).run()?;
        ensure!(listed.contains(&token[..6]) && listed.contains("second rack") && !listed.contains(secret), "{listed}");
        worker.join(&server.url()).args(["--token", token]).run()?;

        let mut files: Vec<_> =
            fs::read_dir(worker.data_dir().join("pki"))?.flatten().map(|file| file.file_name()).collect();
        files.sort();
        assert_eq!(files, ["VERSION", "ca.crt", "node-client.pem", "node-server.pem"]);
        let search = Program::new(["grep", "-rlD", "skip", secret]).args([worker.dir()]);
        let search = search.args([format!("/proc/{}/cmdline", worker.pid()?)]).output()?;
        assert_eq!((search.code, search.stdout.as_str()), (1, ""), "the token is kept");
        ensure!(worker.token(["create"]).fail()?.contains("run this command on the server"));

        let mut other = pod("other", "node-1", "web");
        other["spec"]["containers"][0]["env"] = json!([{"name": "PASSWORD", "value": "hunter2"}]);
        apply(server, &[other])?;
        for args in [
            &["get", "secrets", "-A"][..],
            &["get", "pods", "-A"],
            &["get", "node", "node-1"],
            &["get", "--raw", "/api/v1/namespaces/demo/pods/other?view=network"],
        ] {
            let error = as_node(server, worker, args).fail()?;
            ensure!(error.contains("Forbidden"), "{args:?}: {error}");
        }
        for query in ["", "&watch=true&timeoutSeconds=1"] {
            let view =
                as_node(server, worker, &["get", "--raw", &format!("/api/v1/pods?view=network{query}")]).run()?;
            ensure!(view.contains(r#""app":"web""#) && !view.contains("hunter2"), "{view}");
        }
        let with_token = [
            "--kubeconfig=/dev/null",
            "--insecure-skip-tls-verify",
            "--server",
            &server.url(),
            "--token",
            &token[..23],
        ];
        ensure!(worker.kubectl(with_token).args(["get", "secrets", "-A"]).fail()?.contains("system:bootstrap:"));
        Ok(())
    });
}

#[test]
fn a_worker_restarts_without_a_token_and_without_the_server() {
    check(2, |lan| {
        start(lan, &[])?;
        let (server, worker) = (lan.server(), &lan.hosts[1]);
        run_pods(server, [pod("web", "node-2", "web")])?;
        let before = processes(&container(server, "web")?)?;
        worker.kill()?;
        ensure!(worker.join(&server.url()).run()?.starts_with("The worker is ready"));

        server.kill()?;
        worker.kill()?;
        let manifests = worker.data_dir().join("manifests");
        fs::create_dir_all(&manifests)?;
        let mut manifest = pod("static", "node-2", "static");
        manifest["spec"]["hostNetwork"] = json!(true);
        fs::write(manifests.join("static.json"), manifest.to_string())?;
        let output = worker.resume()?;
        ensure!(output.contains("cannot reach the API server") && output.contains("ServerUnreachable"), "{output}");
        let url = format!("http://{}:8080/", worker.address());
        eventually("the static pod runs", TIMEOUT, || lan.outside.testbox(["get", &url]).run())?;

        server.start()?;
        wait_for_problems(worker, &[])?;
        eventually("the static pod is mirrored", TIMEOUT, || get(server, &["pod", "static-node-2"]))?;
        eventually("exec works", TIMEOUT, || exec(server, "web", &["echo", "up"]))?;
        assert_eq!(processes(&container(server, "web")?)?, before);
        Ok(())
    });
}

#[test]
fn a_deleted_node_stays_deleted_until_it_restarts_or_rejoins() {
    check(3, |lan| {
        start(lan, &[])?;
        let (server, worker) = (lan.server(), &lan.hosts[1]);
        kubectl(server, &["delete", "node", "node-2"])?;
        wait_for_problems(worker, &["NodeDeleted"])?;
        assert_eq!(node_names(server)?, "node-1 node-3");
        worker.corten("down", NONE).run()?;
        worker.resume()?;
        assert_eq!(node_names(server)?, "node-1 node-2 node-3");

        worker.corten("reset", ["--yes"]).run()?;
        assert_eq!(worker.leftovers(), NONE);
        let error = format!("{:#}", lan.join(worker).unwrap_err());
        ensure!(error.contains("kubectl delete node node-2"), "{error}");
        kubectl(server, &["delete", "node", "node-2"])?;
        lan.join(worker)?;
        worker.import("v1")?;
        let [_, remote] = run_pods(server, [pod("a", "node-2", "a"), pod("b", "node-3", "b")])?;
        assert_eq!(exec(server, "a", &["get", &format!("http://{remote}:8080/hostname")])?, "b");
        Ok(())
    });
}

#[test]
fn a_node_can_refuse_the_images_of_other_nodes() {
    check(3, |lan| {
        lan.hosts[1].import("v1")?;
        lan.start(&["--disable-image-sharing"])?;
        let server = lan.server();
        super::create_namespace(server, "demo")?;
        run_pods(server, [pod("shared", "node-3", "web")])?;
        apply(server, &[pod("refused", "node-1", "web")])?;
        let reason = "--for=jsonpath={.status.containerStatuses[0].state.waiting.reason}=ImagePullBackOff";
        kubectl(server, &["wait", reason, "--timeout=60s", "pod/refused"]).map(drop)
    });
}

#[test]
fn a_worker_watches_more_objects_than_one_connection_has_streams() {
    check(2, |lan| {
        start(lan, &[])?;
        let (server, names) = (lan.server(), (0..270).map(|index| format!("c{index}")));
        let map = |name: &str, value: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": "demo"}, "data": {name: value}});
        apply(server, &names.clone().map(|name| map(&name, "old")).collect::<Vec<_>>())?;
        let sources: Vec<Value> = names.map(|name| json!({"configMap": {"name": name}})).collect();
        let mut reader = pod("reader", "node-2", "web");
        reader["spec"]["volumes"] = json!([{"name": "all", "projected": {"sources": sources}}]);
        reader["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "all", "mountPath": "/all"}]);
        run_pods(server, [reader])?;
        apply(server, &[map("c269", "new")])?;
        eventually("the file is updated", TIMEOUT, || {
            ensure!(exec(server, "reader", &["cat", "/all/c269"])? == "new");
            Ok(())
        })
    });
}
