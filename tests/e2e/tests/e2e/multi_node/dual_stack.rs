//! Clusters with IPv4 and IPv6, and machines that have only one of them.

use anyhow::{Result, ensure};
use corten_e2e::cluster::{NAMESPACE, TIMEOUT, kubectl, processes};
use corten_testkit::{Capture, Lan, Program, Sandbox, eventually};
use serde_json::json;

use super::overlay::{PAYLOAD, check_mesh, run_one_pod_per_node};
use super::{
    DUAL_STACK, NONE, apply, check, client_address, container, corten, create_namespace, exec, join_at, pod, run_pods,
    service, start, wait_for_field, wait_for_problems,
};

const ADD_IPV6: &str = "config set cluster-cidr 10.42.0.0/16,fd00:42::/56 service-cidr 10.43.0.0/16,fd00:43::/112";

/// Waits until the pods of [`run_one_pod_per_node`] reach each other in both families.
fn check_both_families(lan: &Lan) -> Result<()> {
    eventually("the pods reach each other in both families", TIMEOUT * 2, || {
        (0..2).try_for_each(|index| {
            let output = format!("-ojsonpath={{.items[*].status.podIPs[{index}].ip}}");
            let addresses = kubectl(lan.server(), &["get", "pods", "-lapp=web", &output])?;
            let addresses = Vec::from_iter(addresses.split(' ').map(str::to_owned));
            ensure!(addresses.len() == 3, "{addresses:?}");
            check_mesh(lan, &addresses)
        })
    })
}

/// Asserts that a pod reaches the API through its Service.
fn check_api(server: &Sandbox, pod: &str) -> Result<()> {
    let namespace = format!("--net=/proc/{}/ns/net", processes(&container(server, pod)?)?[0]);
    eventually(&format!("{pod} reaches the API"), TIMEOUT, || {
        let kubectl = Program::new(["nsenter", &namespace]).args(Sandbox::tool("CORTEN_KUBECTL")).env("NO_PROXY", "*");
        kubectl
            .args(["--server=https://10.43.0.1", "get", "--raw=/readyz", "--kubeconfig"])
            .args([server.kubeconfig()])
            .run()
    })
    .map(drop)
}

#[test]
fn a_running_cluster_adds_ipv6() {
    check(3, |lan| {
        lan.add_ipv6()?;
        start(lan, &[])?;
        let server = lan.server();
        let addresses = run_one_pod_per_node(lan)?;
        let before = container(server, "p2")?;
        let dual =
            service("web", "web", json!({"type": "LoadBalancer", "ipFamilyPolicy": "RequireDualStack", "ports": [{}]}));
        ensure!(apply(server, std::slice::from_ref(&dual)).is_err());
        apply(server, &[service("web", "web", json!({"ports": [{}]}))])?;

        corten(server, ADD_IPV6).run()?;
        check_both_families(lan)?;
        check_mesh(lan, &addresses)?;
        assert_eq!(container(server, "p2")?, before);
        wait_for_field(server, "pod/p2", ".status.hostIPs[*].ip", "172.30.0.2 fd30::2")?;
        wait_for_field(server, "servicecidr/kubernetes", ".spec.cidrs[*]", "10.43.0.0/16 fd00:43::/112")?;

        apply(server, &[dual])?;
        let all = "172.30.0.1 172.30.0.2 172.30.0.3 fd30::1 fd30::2 fd30::3";
        eventually("the load balancer has both families", TIMEOUT, || {
            let listed = kubectl(server, &["get", "service/web", "-ojsonpath={.status.loadBalancer.ingress[*].ip}"])?;
            let mut listed = Vec::from_iter(listed.split(' '));
            listed.sort_unstable();
            ensure!(listed.join(" ") == all, "{listed:?}");
            lan.outside.testbox(["get", "http://[fd30::3]/hostname", "10"]).run()
        })?;
        lan.outside.testbox(["get", "http://[fd30::2]:10256/healthz"]).run()?;

        let mut on_host = pod("host", "node-2", "host");
        on_host["spec"]["hostNetwork"] = json!(true);
        let mut later = pod("later", "node-3", "later");
        later["spec"]["containers"][0]["ports"] = json!([
            {"name": "http", "containerPort": 8080, "hostPort": 8081},
            {"containerPort": 8080, "hostPort": 8082, "hostIP": "0.0.0.0"},
        ]);
        run_pods(server, [on_host, later])?;
        wait_for_field(server, "pod/host", ".status.podIPs[*].ip", "172.30.0.2 fd30::2")?;
        assert_eq!(client_address(&exec(server, "p1", &["get", "http://[fd30::2]:8080/client"])?), "fd30::1");
        assert_eq!(client_address(&lan.outside.testbox(["get", "http://[fd30::3]:8081/client"]).run()?), "fd30::fe");
        lan.outside.testbox(["get", "http://172.30.0.3:8082/client"]).run()?;
        lan.outside.testbox(["get", "http://[fd30::3]:8082/client"]).fail()?;
        ensure!(exec(server, "later", &["cat", "/etc/hosts"])?.contains("fd00:42:"));
        wait_for_problems(server, &[])?;

        let refusal = corten(server, &ADD_IPV6.replace("fd00:42", "fd00:52")).fail()?;
        ensure!(refusal.contains("fd00:42::/56"), "{refusal}");
        for host in lan.hosts.iter().rev() {
            host.corten("reset", ["--yes"]).run()?;
            assert_eq!(host.leftovers(), NONE);
            let state = host.inside(["sh", "-c", "ip -6 route; ip -6 address; nft list tables"]).run()?;
            ensure!(!state.contains("fd00:4") && !state.contains("corten"), "{state}");
        }
        Ok(())
    });
}

#[test]
fn three_servers_add_ipv6_while_one_is_down_and_restore_a_snapshot_from_before() {
    check(3, |lan| {
        lan.add_ipv6()?;
        let server = lan.server();
        server.import("v1")?;
        lan.start_servers(3, &[])?;
        create_namespace(server, NAMESPACE)?;
        let addresses = run_one_pod_per_node(lan)?;
        let snapshot = server.dir().join("snapshot");
        corten(server, &format!("snapshot save {}", snapshot.display())).run()?;
        lan.hosts[2].kill()?;
        corten(server, &format!("{ADD_IPV6} --no-wait")).run()?;
        lan.hosts[2].resume()?;
        check_both_families(lan)?;

        lan.hosts.iter().try_for_each(Sandbox::terminate)?;
        corten(server, &format!("snapshot restore {}", snapshot.display())).run()?;
        server.resume()?;
        eventually("the restored server runs its pod", TIMEOUT * 2, || {
            exec(server, "p1", &["get", &format!("http://{}:8080/hostname", addresses[0])])
        })?;
        wait_for_field(server, "node/node-1", ".spec.podCIDRs[*]", "10.42.0.0/24")?;
        wait_for_field(server, "servicecidr/kubernetes", ".spec.cidrs[*]", "10.43.0.0/16")?;
        wait_for_field(server, "pod/p1", ".status.podIPs[*].ip", &addresses[0])
    });
}

#[test]
fn servers_with_only_ipv6_survive_the_loss_of_one() {
    check(3, |lan| {
        lan.add_ipv6()?;
        (0..3).try_for_each(|host| lan.remove_ipv4(host))?;
        // The other machines get the image from this one.
        lan.server().import("v1")?;
        lan.start_servers(3, &DUAL_STACK)?;
        create_namespace(lan.server(), NAMESPACE)?;
        apply(lan.server(), &[service("web", "web", json!({"ports": [{}]}))])?;
        run_one_pod_per_node(lan)?;
        check_both_families(lan)?;
        wait_for_field(lan.server(), "node/node-2", ".status.addresses[?(@.type=='InternalIP')].address", "fd30::2")?;
        ["p1", "p3"].into_iter().try_for_each(|pod| check_api(lan.server(), pod))?;
        kubectl(lan.server(), &["logs", "p3"])?;
        lan.hosts.iter().try_for_each(|host| wait_for_problems(host, &[]).map(drop))?;

        lan.partition(0)?;
        lan.server().power_off()?;
        let survivor = &lan.hosts[1];
        eventually("the Service avoids the dead node", TIMEOUT * 2, || {
            exec(survivor, "p3", &["get", "http://web/hostname", "30"])
        })?;
        run_pods(survivor, [pod("later", "node-3", "later")])?;
        check_api(survivor, "later")
    });
}

#[test]
fn wireguard_connects_a_worker_with_only_ipv6_to_one_with_only_ipv4() {
    check(3, |lan| {
        lan.add_ipv6()?;
        lan.hosts[1].inside(["ip", "address", "del", "fd30::2/64", "dev", "eth0"]).run()?;
        lan.remove_ipv4(2)?;
        let server = lan.server();
        server.import("v1")?;
        server.up().args(["--detach"]).args(DUAL_STACK).run()?;
        lan.join(&lan.hosts[1])?;
        let refusal = join_at(lan, 2, "https://[fd30::1]:6443")?.fail()?;
        ensure!(refusal.contains("wireguard"), "{refusal}");

        corten(server, "config set overlay wireguard").run()?;
        let capture = Capture::start(&lan.outside)?;
        join_at(lan, 2, "https://[fd30::1]:6443")?.run()?;
        create_namespace(server, NAMESPACE)?;
        run_one_pod_per_node(lan)?;
        check_both_families(lan)?;
        check_api(server, "p3")?;
        kubectl(server, &["logs", "p3"])?;
        assert_eq!(capture.count(PAYLOAD)?, 0);
        lan.hosts.iter().try_for_each(|host| wait_for_problems(host, &[]).map(drop))?;

        server.kill()?;
        lan.hosts[2].power_off()?;
        server.resume()?;
        lan.hosts[2].resume()?;
        check_both_families(lan)
    });
}
