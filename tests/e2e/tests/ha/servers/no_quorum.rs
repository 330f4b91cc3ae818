//! Restarts while the cluster has no quorum.

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, create_pod, get, kubectl, processes};
use corten_testkit::{Program, Sandbox, eventually};
use serde_json::{Value, json};

use super::{assert_mentions, check, curl, start};

/// Creates a pod that needs the API for its environment and its token, and returns its status.
fn start_pod(server: &Sandbox, name: &str, host: &Sandbox, policy: &str) -> Result<Value> {
    let container = json!({
        "name": "main", "image": "localhost/testbox:v1", "envFrom": [{"secretRef": {"name": "settings"}}],
        "livenessProbe": {"httpGet": {"path": "/healthz", "port": 8080}, "periodSeconds": 1, "timeoutSeconds": 5, "failureThreshold": 1},
    });
    let spec = json!({
        "nodeName": host.node_name(), "restartPolicy": policy, "terminationGracePeriodSeconds": 1, "containers": [container],
    });
    create_pod(server, name, &spec)?;
    kubectl(server, &["wait", "--for=condition=Ready", "--timeout=30s", "pod", name])?;
    Ok(get(server, &["pod", name])?["status"].take())
}

fn url(status: &Value, path: &str) -> String {
    format!("http://{}:8080{path}", status["podIP"].as_str().unwrap_or_default())
}

fn kill_container(status: &Value) -> Result<()> {
    let id = status["containerStatuses"][0]["containerID"].as_str().and_then(|id| id.split_once("://"));
    let pid = *processes(id.context("no container ID")?.1)?.first().context("no process")?;
    Program::new(["kill", "-KILL", &pid.to_string()]).run().map(drop)
}

#[test]
fn restarted_nodes_say_what_they_wait_for_and_restart_their_containers() {
    check(3, |lan| {
        start(lan, 2)?;
        let [survivor, lost, worker] = [0, 1, 2].map(|index| &lan.hosts[index]);
        lan.join(worker)?;
        kubectl(survivor, &["create", "secret", "generic", "settings", "--from-literal=WORD=kept"])?;
        let on_server = start_pod(survivor, "on-server", survivor, "Always")?;
        let on_worker = start_pod(survivor, "on-worker", worker, "Always")?;
        let once = start_pod(survivor, "once", worker, "Never")?;
        lost.power_off()?;

        for host in [survivor, worker] {
            host.terminate()?;
            assert_mentions(&host.resume()?, &["pods may not work", "quorum"]);
        }
        [&once, &on_server].into_iter().try_for_each(kill_container)?;
        curl(worker, &url(&on_worker, "/healthz/off"))?;
        for (host, status) in [(survivor, &on_server), (worker, &on_worker)] {
            eventually("the container runs again", TIMEOUT, || curl(host, &url(status, "/healthz")))?;
            assert_mentions(&curl(host, &url(status, "/env"))?, &["WORD=kept"]);
            curl(host, &url(status, "/file/var/run/secrets/kubernetes.io/serviceaccount/token"))?;
        }

        lost.resume()?;
        eventually("the statuses catch up", 2 * TIMEOUT, || {
            let fields = "{.metadata.name} {.status.phase} {.status.containerStatuses[0].restartCount} \
                          {.status.containerStatuses[0].ready}";
            let found = kubectl(lost, &["get", "pods", &format!("-ojsonpath={{range .items[*]}}{fields};{{end}}")])?;
            ensure!(found == "on-server Running 1 true;on-worker Running 1 true;once Failed 0 false;", "{found}");
            Ok(())
        })?;
        kubectl(lost, &["delete", "pods", "--all", "--timeout=25s"])?;
        for host in [survivor, worker] {
            let saved = std::fs::read_dir(host.run_dir().join("agent/pods"))?.count();
            assert_eq!(saved, 0, "the specs of deleted pods are removed");
        }
        Ok(())
    });
}

#[test]
fn a_static_pod_gets_its_network_after_a_reboot_without_a_server() {
    check(2, |lan| {
        let worker = &lan.hosts[1];
        worker.import("v1")?;
        lan.start(&[])?;
        let spec = json!({"containers": [{"name": "main", "image": "localhost/testbox:v1", "env": [{"name": "WORD", "value": "first"}]}]});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "static"}, "spec": spec});
        std::fs::create_dir_all(worker.data_dir().join("manifests"))?;
        let manifest = worker.data_dir().join("manifests/static.json");
        std::fs::write(&manifest, pod.to_string())?;
        let address = eventually("the pod has an address", TIMEOUT, || {
            let address = lan.server().kubectl(["get", "pod/static-node-2", "-ojsonpath={.status.podIP}"]).run()?;
            curl(worker, &format!("http://{address}:8080/version")).map(|_| address)
        })?;

        lan.hosts.iter().try_for_each(Sandbox::power_off)?;
        assert_mentions(&worker.resume()?, &["cannot reach the API server"]);
        let prefix = address.rsplit_once('.').context("not an address")?.0;
        let serves = |word: &str| {
            eventually("the pod serves on the pod network", TIMEOUT, || {
                let routes = worker.inside(["ip", "route"]).run()?;
                let mut targets = routes.lines().filter_map(|line| line.split(' ').next());
                let address = targets.find(|target| target.starts_with(prefix) && !target.contains('/'));
                let environment =
                    curl(worker, &format!("http://{}:8080/env", address.with_context(|| routes.clone())?))?;
                ensure!(environment.contains(word), "{environment}");
                Ok(())
            })
        };
        serves("WORD=first")?;
        std::fs::write(&manifest, pod.to_string().replace("first", "second"))?;
        serves("WORD=second")
    });
}
