//! A node that is cut off from the others.

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, get, kubectl, processes};
use corten_testkit::{Program, Sandbox, eventually};
use serde_json::json;

use super::{apply, check, container, exec, pod, run_pods, service, start, wait_for_problems};

/// Runs the test application in a container's network and mount namespaces, without the API.
fn enter(pid: i32, args: &[&str]) -> Result<String> {
    let nsenter = Program::new(["nsenter", "--net", "--mount", "--target", &pid.to_string(), "/testbox"]);
    Ok(nsenter.args(args).run()?.trim().to_owned())
}

/// Returns the name and node of the Deployment's only ready pod that is not terminating.
fn replica(server: &Sandbox) -> Result<(String, String)> {
    let list = get(server, &["pods", "-l", "app=moving"])?;
    let mut live =
        list["items"].as_array().into_iter().flatten().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
    let pod = live.find(|pod| pod["status"]["containerStatuses"][0]["ready"] == true).context("no ready pod")?;
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    Ok((text(&pod["metadata"]["name"]), text(&pod["spec"]["nodeName"])))
}

#[test]
fn a_partitioned_node_keeps_serving_while_its_pods_are_replaced_and_converges_afterwards() {
    check(3, |lan| {
        start(lan, &[])?;
        let (server, isolated) = (lan.server(), &lan.hosts[2]);
        let mut template = pod("moving", "", "moving");
        let not_for_long =
            |key: &str| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 0});
        template["spec"]["tolerations"] =
            json!(["node.kubernetes.io/unreachable", "node.kubernetes.io/not-ready"].map(not_for_long));
        let preference =
            json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["node-3"]}]});
        template["spec"]["affinity"] = json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": preference}]}});
        let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "moving", "namespace": "demo"}, "spec": {
            "selector": {"matchLabels": {"app": "moving"}},
            "template": {"metadata": {"labels": {"app": "moving"}}, "spec": template["spec"]},
        }});
        apply(server, &[deployment, service("moving", "moving", json!({"ports": [{}]}))])?;
        run_pods(server, [pod("inside", "node-3", "client"), pod("outside", "node-2", "client")])?;
        let (original, node) = eventually("the replica runs", TIMEOUT, || replica(server))?;
        assert_eq!(node, "node-3");
        let (evicted, inside) = (container(server, &original)?, processes(&container(server, "inside")?)?[0]);
        let fetch = ["get", "http://moving/hostname"];
        eventually("the Service responds", TIMEOUT, || enter(inside, &fetch))?;

        lan.partition(2)?;
        let replacement = eventually("the pod is replaced on another node", TIMEOUT * 3, || {
            assert_eq!(enter(inside, &fetch).unwrap(), original, "the Service and DNS keep working on the node");
            std::thread::sleep(std::time::Duration::from_millis(500));
            let (name, node) = replica(server)?;
            ensure!(node != "node-3");
            Ok(name)
        })?;
        let serves_replacement = |response: Result<String>| {
            response.and_then(|name| anyhow::Ok((name == replacement).then_some(()).context(name)?))
        };
        eventually("the other nodes use the replacement", TIMEOUT, || {
            serves_replacement(exec(server, "outside", &fetch))
        })?;
        kubectl(server, &["top", "nodes"])?;
        ensure!(!server.log().contains("resource usage from kubelet"), "the unreachable node was asked for metrics");
        let status = isolated.corten("status", super::NONE).run()?;
        ensure!(status.contains("ServerUnreachable"), "{status}");

        lan.heal(2)?;
        kubectl(server, &["wait", "--for=condition=Ready", "--timeout=30s", "node/node-3", "pod/inside"])?;
        eventually("the evicted pod is gone", TIMEOUT, || {
            ensure!(processes(&evicted)?.is_empty() && get(server, &["pod", &original]).is_err());
            Ok(())
        })?;
        eventually("the node uses the replacement", TIMEOUT, || serves_replacement(enter(inside, &fetch)))?;
        lan.hosts.iter().try_for_each(|host| wait_for_problems(host, &[]).map(drop))
    });
}
