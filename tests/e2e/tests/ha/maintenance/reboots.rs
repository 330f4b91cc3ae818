//! `corten node reboot`. The reboot command leaves a file, and the test powers that machine off and on.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, kubectl};
use corten_e2e::failover::power_off;
use corten_testkit::{Lan, Sandbox, eventually};
use serde_json::json;

use super::{mentions, on_cluster};
use crate::objects::{corten, start_pod};

fn request(host: &Sandbox) -> PathBuf {
    host.dir().join("reboot-requested")
}

fn set_reboot_command(host: &Sandbox, command: &str) -> Result<()> {
    host.terminate()?;
    host.corten("up", ["--detach", "--reboot-command", command]).timeout(3 * TIMEOUT).run().map(drop)
}

/// Waits until one machine asks for its reboot, checks the cluster, and reboots it. Returns its index.
fn reboot_next(lan: &Lan, check: impl FnOnce(&Sandbox) -> Result<()>) -> Result<usize> {
    let requests = || Vec::from_iter((0..lan.hosts.len()).filter(|index| request(&lan.hosts[*index]).exists()));
    let index = eventually("a machine reboots", 4 * TIMEOUT, || requests().pop().context("none does"))?;
    let host = &lan.hosts[index];
    check(host)?;
    power_off(lan, index)?;
    assert_eq!(requests(), [index]);
    fs::remove_file(request(host))?;
    lan.heal(index)?;
    let boot_id = host.dir().join("boot_id");
    fs::write(&boot_id, format!("rebooted-{index}\n"))?;
    let script = r#"mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@""#;
    let new_boot = ["unshare", "--mount", "--propagation=slave", "sh", "-c", script, boot_id.to_str().unwrap()];
    host.corten("up", ["--detach"]).under(new_boot).timeout(3 * TIMEOUT).run()?;
    Ok(index)
}

fn deploy_with_budget(lan: &Lan, max_unavailable: u32) -> Result<()> {
    lan.hosts.iter().try_for_each(|host| host.import("v1").map(drop))?;
    let labels = json!({"app": "web"});
    let container = json!({"name": "main", "image": "localhost/testbox:v1", "command": ["/testbox", "sleep"]});
    let spread = json!([{"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": {"matchLabels": labels}}]);
    let pod =
        json!({"containers": [container], "terminationGracePeriodSeconds": 1, "topologySpreadConstraints": spread});
    let items = json!([
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": {"replicas": lan.hosts.len(),
            "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}},
        {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "web"},
            "spec": {"maxUnavailable": max_unavailable, "selector": {"matchLabels": labels}}},
    ]);
    let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
    lan.server().kubectl(["-ndemo", "apply", "-f-"]).input(list.to_string()).run()?;
    kubectl(lan.server(), &["rollout", "status", "deploy/web"]).map(drop)
}

fn wait_for_cordons(server: &Sandbox, expected: &str) -> Result<()> {
    eventually("the nodes are uncordoned", TIMEOUT, || {
        let cordoned = kubectl(server, &["get", "nodes", "--field-selector=spec.unschedulable=true", "-oname"])?;
        ensure!(cordoned.trim() == expected, "{cordoned}");
        Ok(())
    })
}

fn pods_on(server: &Sandbox, node: &Sandbox) -> Result<String> {
    kubectl(server, &["get", "pods", &format!("--field-selector=spec.nodeName={}", node.node_name()), "-oname"])
}

mod smoke {
    use super::*;

    #[test]
    fn a_worker_reboots_once_its_budget_allows_the_drain() {
        on_cluster(1, 1, &[], |lan, _| {
            let [server, worker] = [0, 1].map(|index| &lan.hosts[index]);
            let reboot = |words: &str| corten(server, &format!("node reboot {words}")).timeout(4 * TIMEOUT);
            set_reboot_command(worker, "echo not now >&2; exit 3")?;
            mentions(&reboot("node-9").fail()?, &["there is no node \"node-9\""])?;
            mentions(&reboot("node-2").fail()?, &["node-2: its reboot command failed (exit status: 3): not now"])?;
            wait_for_cordons(server, "")?;

            set_reboot_command(worker, &format!("touch {}", request(worker).display()))?;
            worker.import("v1")?;
            kubectl(server, &["cordon", "node-1"])?;
            start_pod(server, "unmanaged", &[])?;
            deploy_with_budget(lan, 0)?;
            kubectl(server, &["uncordon", "node-1"])?;
            mentions(
                &reboot("node-2 --timeout 5s").fail()?,
                &["node-2: after 5 s, the pod demo/web-", "disruption budget"],
            )?;
            wait_for_cordons(server, "")?;
            ensure!(!request(worker).exists());

            deploy_with_budget(lan, 1)?;
            let client = server.in_background(&reboot("node-2"), &server.dir().join("reboot.log"))?;
            reboot_next(lan, |_| {
                assert_eq!(pods_on(server, worker)?.trim(), "pod/unmanaged");
                mentions(&reboot("--all").fail()?, &["being rebooted already"])
            })?;
            assert_eq!(client.wait(2 * TIMEOUT)?, 0);
            mentions(&reboot("--status").run()?, &["Rebooted node-2."])?;
            wait_for_cordons(server, "")?;
            kubectl(server, &["wait", "--for=condition=Ready", "pod/unmanaged"]).map(drop)
        });
    }
}

#[test]
fn all_machines_reboot_in_turn_without_the_client_and_a_needed_server_does_not() {
    on_cluster(3, 1, &[], |lan, _| {
        let server = lan.server();
        for host in &lan.hosts {
            set_reboot_command(host, &format!("touch {}", request(host).display()))?;
        }
        deploy_with_budget(lan, 1)?;
        kubectl(server, &["cordon", "node-4"])?;
        let client = server.in_background(&corten(server, "node reboot --all"), &server.dir().join("reboot.log"))?;
        let mut client = Some(client);
        let mut order = Vec::new();
        for _ in &lan.hosts {
            order.push(reboot_next(lan, |host| {
                client = None;
                assert_eq!(pods_on(server, host)?, "");
                Ok(())
            })?);
        }
        assert_eq!(order.remove(0), 3);
        order.sort_unstable();
        assert_eq!(order, [0, 1, 2]);
        mentions(&corten(server, "node reboot --status").run()?, &["Rebooted node-4, "])?;
        wait_for_cordons(server, "node/node-4")?;

        power_off(lan, 2)?;
        let refusal = corten(server, "node reboot node-2 --timeout 5s").fail()?;
        mentions(&refusal, &["the quorum needs it, because server node-3"])?;
        ensure!(!request(&lan.hosts[1]).exists());
        Ok(())
    });
}
