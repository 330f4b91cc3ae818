//! Restarts of corten, of the proxy and of the application, under load.

use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use anyhow::{Result, anyhow, ensure};
use corten_testkit::{Lan, Program, eventually};
use serde_json::json;

use super::{TIMEOUT, apply, check, curl, deploy, expect, expect_event, proxy_pids, run};

fn start(lan: &Lan) -> Result<()> {
    lan.start(&[])?;
    deploy(lan.server(), "web", "v1")?;
    run(lan.server(), "create ingress web --rule=/*=web:80")?;
    expect(&curl(lan, lan.server().address(), "http://web/version"), "v1\n200")
}

/// Fails if any request fails while `work` runs. Each connection carries 20 requests.
fn under_load(lan: &Lan, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let (is_done, batch) = (AtomicBool::new(false), curl(lan, lan.server().address(), "http://web/[1-20]"));
    thread::scope(|scope| {
        let load = scope.spawn(|| {
            for _ in (0..20_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                let output = batch.run()?;
                ensure!(output.lines().filter(|line| *line == "200").count() == 20, "{output}");
            }
            Ok(())
        });
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        result.and(load.join().map_err(|_| anyhow!("the client panicked"))?)
    })
}

#[test]
fn no_request_fails_while_corten_restarts_or_is_upgraded() {
    check(1, |lan| {
        let original = lan.server().program().to_owned();
        lan.hosts[0].copy_program()?;
        start(lan)?;
        let (server, first) = (lan.server(), proxy_pids(lan.server()));
        under_load(lan, || {
            server.kill()?;
            server.resume()?;
            run(server, "create ingress later --rule=later/version=web:80")?;
            expect(&curl(lan, server.address(), "http://later/other"), "404")?;
            ensure!(proxy_pids(server) == first, "the same build adopts its proxy");
            server.terminate()?;
            fs::copy(original, server.program())?;
            server.resume()?;
            eventually("a new proxy has replaced the old one", TIMEOUT, || {
                let pids = proxy_pids(server);
                ensure!(pids.len() == 1 && pids != first, "{pids:?}");
                Ok(())
            })
        })?;
        Program::new(["sh", "-c", &format!("kill -9 {}", proxy_pids(server).concat())]).run()?;
        let output = curl(lan, server.address(), "http://web/version").args(["-m30"]).run()?;
        ensure!(output.contains("v1\n200"), "a connection waits for the next proxy: {output}");
        Ok(())
    });
}

#[test]
fn no_request_fails_while_a_changed_configuration_rolls_out() {
    check(1, |lan| {
        start(lan)?;
        let (server, env) = (lan.server(), curl(lan, lan.server().address(), "http://web/env"));
        under_load(lan, || {
            run(server, "create configmap web --from-literal=COLOR=blue")?;
            run(server, "create secret generic web --from-literal=TOKEN=one")?;
            // The application exits at once on SIGTERM.
            run(server, "set env deployment/web --from=configmap/web DRAIN_SECONDS=0")?;
            run(server, "set env deployment/web --from=secret/web")?;
            run(server, "annotate deployment web corten.dev/restart-on-config-change=true")?;
            expect(&env, "TOKEN=one")?;
            run(server, "label configmap web no=restart")?;
            run(server, r#"patch secret web -p {"stringData":{"TOKEN":"two"}}"#)?;
            expect(&env, "TOKEN=two")?;
            expect_event(server, "because Secret/web changed")?;
            run(server, r#"patch configmap web -p {"data":{"COLOR":"green"}}"#)?;
            expect(&env, "COLOR=green")?;
            run(server, "rollout status deployment/web").map(drop)
        })?;
        let sets = run(server, "get replicasets -oname")?;
        ensure!(sets.lines().count() == 5, "the first, two for `set env`, and two for the changes: {sets}");
        Ok(())
    });
}

#[test]
fn a_changed_configuration_restarts_stateful_sets_and_daemon_sets() {
    check(1, |lan| {
        let server = lan.server();
        lan.start(&[])?;
        server.import("v1")?;
        run(server, "create configmap web")?;
        for kind in ["StatefulSet", "DaemonSet"] {
            let name = kind.to_lowercase();
            let workload = json!({
                "apiVersion": "apps/v1", "kind": kind,
                "metadata": {"name": "web", "annotations": {"corten.dev/restart-on-config-change": "true"}},
                "spec": {"selector": {"matchLabels": {"app": name}}, "template": {
                    "metadata": {"labels": {"app": name}},
                    "spec": {"containers": [{
                        "name": "main", "image": "localhost/testbox:v1", "envFrom": [{"configMapRef": {"name": "web"}}],
                    }]},
                }},
            });
            apply(server, &workload.to_string())?;
            run(server, &format!("rollout status {kind}/web"))?;
            run(server, &format!("create service clusterip {name} --tcp=8080"))?;
            run(server, &format!("patch configmap web -p {}", json!({"data": {"CHANGE": kind}})))?;
            let env = format!("/api/v1/namespaces/default/services/{name}:8080/proxy/env");
            expect(&server.kubectl(["get", "--raw", &env]), &format!("CHANGE={kind}"))?;
        }
        Ok(())
    });
}
