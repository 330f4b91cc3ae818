//! Services whose endpoints are on other nodes.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, get, kubectl, processes};
use corten_testkit::{Lan, Program, Sandbox, eventually, url_host};
use serde_json::json;

use super::{Mode, apply, check, client_address, container, exec, pod, run_pods, service, start};

/// Waits until the responses come from exactly these pods.
fn served_by(expected: &[&str], fetch: impl Fn() -> Result<String>) -> Result<()> {
    eventually("the expected pods respond", TIMEOUT, || {
        let responses = fetch()?;
        let pods: BTreeSet<&str> = responses.lines().collect();
        ensure!(pods.iter().eq(expected), "{pods:?} instead of {expected:?}");
        Ok(())
    })
}

fn from_outside(lan: &Lan, address: &str, path: &str, times: &str) -> Result<String> {
    lan.outside.testbox(["get", &format!("http://{address}{path}"), times]).run()
}

fn ingress(lan: &Lan, name: &str) -> Result<Vec<String>> {
    let status = get(lan.server(), &["service", name])?;
    let entries = status["status"]["loadBalancer"]["ingress"].as_array().context("no ingress")?;
    Ok(entries.iter().filter_map(|entry| entry["ip"].as_str().map(str::to_owned)).collect())
}

super::with_every_overlay!(cluster_ips_and_node_ports_reach_endpoints_on_other_nodes);
fn cluster_ips_and_node_ports_reach_endpoints_on_other_nodes(mode: Mode) {
    check(3, |lan| {
        mode.start(lan)?;
        let server = lan.server();
        let service = |name, app, mut spec: serde_json::Value| {
            spec["ipFamilies"] = json!([mode.select("IPv4", "IPv6")]);
            service(name, app, spec)
        };
        let node_port = |port: u16, policy: &str| json!({"type": "NodePort", "externalTrafficPolicy": policy, "ports": [{"nodePort": port}]});
        apply(
            server,
            &[
                service("web", "web", node_port(30080, "Cluster")),
                service("external-local", "web", node_port(30081, "Local")),
                service("internal-local", "web", json!({"internalTrafficPolicy": "Local", "ports": [{}]})),
                service("sticky", "web", json!({"sessionAffinity": "ClientIP", "ports": [{}]})),
                service("public", "web", json!({"type": "LoadBalancer", "ports": [{}]})),
            ],
        )?;
        let [_, _, _, client] = mode.run_pods(
            server,
            [
                pod("a", "node-1", "web"),
                pod("b", "node-2", "web"),
                pod("near", "node-2", "client"),
                pod("far", "node-3", "client"),
            ],
        )?;
        let from_pod =
            |pod: &str, service: &str| exec(server, pod, &["get", &format!("http://{service}/hostname"), "40"]);

        served_by(&["a", "b"], || from_pod("far", "web"))?;
        assert_eq!(client_address(&exec(server, "far", &["get", "http://web/client"])?), client);
        served_by(&["b"], || from_pod("near", "internal-local"))?;
        assert!(from_pod("far", "internal-local").is_err());
        assert_eq!(from_pod("far", "sticky")?.lines().collect::<BTreeSet<_>>().len(), 1);
        let in_pod = format!("--net=/proc/{}/ns/net", processes(&container(server, "far")?)?[0]);
        for namespace in [in_pod, format!("--net=/run/netns/{}", lan.hosts[2].name())] {
            let kubectl =
                Program::new(["nsenter", &namespace]).args(Sandbox::tool("CORTEN_KUBECTL")).env("NO_PROXY", "*");
            let ready = kubectl.args(["--server=https://10.43.0.1", "get", "--raw=/readyz", "--kubeconfig"]);
            assert_eq!(ready.args([server.kubeconfig()]).run()?, "ok");
        }

        let cluster_ip = url_host(get(server, &["service", "web"])?["spec"]["clusterIP"].as_str().context("no IP")?);
        let nodes = [1, 2, 3].map(|number| url_host(&mode.machine(number)));
        for (host, node) in lan.hosts.iter().zip(&nodes) {
            served_by(&["a", "b"], || host.testbox(["get", &format!("http://{cluster_ip}/hostname"), "40"]).run())?;
            served_by(&["a", "b"], || from_outside(lan, &format!("{node}:30080"), "/hostname", "40"))?;
            served_by(&["a", "b"], || from_outside(lan, node, "/hostname", "40"))?;
        }
        assert_eq!(ingress(lan, "public")?, [1, 2, 3].map(|number| mode.machine(number)));
        let [_, local, other] = nodes.map(|node| format!("{node}:30081"));
        served_by(&["b"], || from_outside(lan, &local, "/hostname", "40"))?;
        assert_eq!(client_address(&from_outside(lan, &local, "/client", "1")?), mode.machine(254));
        assert!(from_outside(lan, &other, "/", "1").is_err());
        external_ips_of_nodes_get_only_free_ports(lan, mode)
    });
}

#[test]
fn pods_keep_their_address_at_a_load_balancer_with_the_local_policy() {
    check(2, |lan| {
        start(lan, &[])?;
        let server = lan.server();
        let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{"nodePort": 30080}]});
        let policy = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "web", "namespace": "demo"},
            "spec": {
                "podSelector": {"matchLabels": {"app": "web"}},
                "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "client"}}}]}],
            },
        });
        apply(server, &[service("web", "web", spec), policy])?;
        let pods = [pod("web", "node-1", "web"), pod("near", "node-1", "client"), pod("far", "node-2", "client")];
        let [_, near, far] = run_pods(server, pods)?;
        for (pod, address, own_node) in [("near", near, "172.30.0.1:30080"), ("far", far, "172.30.0.2:30080")] {
            for destination in ["172.30.0.1", own_node] {
                eventually(&format!("{pod} keeps its address at {destination}"), TIMEOUT, || {
                    let seen = exec(server, pod, &["get", &format!("http://{destination}/client")])?;
                    ensure!(client_address(&seen) == address, "{seen}");
                    Ok(())
                })?;
            }
        }

        // A program that takes the port on the first node also gets the connections of the second node's pods.
        let listener = server.enter(|| Ok(std::net::TcpListener::bind("172.30.0.1:80")?))?;
        listener.set_nonblocking(true)?;
        eventually("the host's program gets a connection", TIMEOUT, || {
            let _ = exec(server, "far", &["tcp", "172.30.0.1:80", "a"]);
            Ok(listener.accept().map(drop)?)
        })
    });
}

#[test]
fn a_pod_without_probes_is_ready_once_it_listens() {
    check(1, |lan| {
        start(lan, &[])?;
        let server = lan.server();
        apply(server, &[service("web", "web", json!({"ports": [{}]}))])?;
        let without_probes = |name, args| {
            let mut pod = pod(name, "node-1", "web");
            pod["spec"]["containers"][0]["readinessProbe"].take();
            pod["spec"]["containers"][0]["args"] = args;
            pod
        };
        run_pods(server, [without_probes("listens", json!(["serve"])), without_probes("silent", json!(["sleep"]))])?;
        let status = &get(server, &["pod", "silent"])?["status"];
        let conditions = status["conditions"].as_array().context("no conditions")?;
        let ready = conditions.iter().find(|condition| condition["type"] == "Ready").context("no condition")?;
        let started = &status["containerStatuses"][0]["state"]["running"]["startedAt"];
        ensure!(ready["lastTransitionTime"].as_str() > started.as_str(), "{status}");
        Ok(())
    });
}

fn external_ips_of_nodes_get_only_free_ports(lan: &Lan, mode: Mode) -> Result<()> {
    let server = lan.server();
    let mut rival = service("rival", "client", json!({"ports": [{}]}));
    let nodes = [1, 2, 3].map(|number| mode.machine(number));
    rival["spec"]["externalIPs"] = json!(nodes);
    rival["spec"]["ipFamilies"] = json!([mode.select("IPv4", "IPv6")]);
    let ports = [("TCP", 80), ("TCP", 6443), ("TCP", 8000), ("TCP", 10250), ("TCP", 30080), ("UDP", 4789)];
    rival["spec"]["ports"] = json!(ports.map(|(protocol, port)| {
        json!({"name": format!("p{port}"), "protocol": protocol, "port": port, "targetPort": 8080})
    }));
    apply(server, &[rival.clone()])?;
    let from_pod = |address: &str, port: u16| {
        exec(server, "far", &["get", &format!("http://{}:{port}/hostname", url_host(address)), "40"])
    };
    nodes.iter().try_for_each(|node| served_by(&["far", "near"], || from_pod(node, 8000)))?;

    // The workers have to reconnect.
    server.terminate()?;
    server.up().args(["--detach", "--enable-admission-plugins=DenyServiceExternalIPs"]).run()?;
    run_pods(server, [pod("later", "node-3", "later")])?;
    [80, 30080].into_iter().try_for_each(|port| served_by(&["a", "b"], || from_pod(&nodes[0], port)))?;
    rival["metadata"]["name"] = json!("denied");
    let error = apply(server, &[rival]).err().context("the Service was created")?;
    ensure!(format!("{error:#}").contains("Use of external IPs is denied"), "{error:#}");
    Ok(())
}

#[test]
fn a_pool_address_fails_over_when_its_node_is_cut_off() {
    check(3, |lan| {
        start(lan, &["--load-balancer-pool=172.30.0.200-172.30.0.200"])?;
        let server = lan.server();
        let spec = || json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{}]});
        apply(server, &[service("first", "web", spec())])?;
        run_pods(server, [pod("p1", "node-2", "web"), pod("p2", "node-3", "web")])?;
        assert_eq!(eventually("an address is assigned", TIMEOUT, || ingress(lan, "first"))?, ["172.30.0.200"]);
        let responder = || anyhow::Ok(from_outside(lan, "172.30.0.200", "/hostname", "1")?.trim().to_owned());
        let first = eventually("the address responds", TIMEOUT, responder)?;
        assert_eq!(client_address(&from_outside(lan, "172.30.0.200", "/client", "1")?), lan.outside.address());

        let (host, other) = if first == "p1" { (1, "p2") } else { (2, "p1") };
        lan.partition(host)?;
        served_by(&[other], responder)?;
        lan.heal(host)?;

        apply(server, &[service("second", "web", spec())])?;
        eventually("the exhausted pool is reported", TIMEOUT, || {
            let description = kubectl(server, &["describe", "service", "second"])?;
            ensure!(description.contains("--load-balancer-pool"), "{description}");
            Ok(())
        })?;
        kubectl(server, &["delete", "service", "first"])?;
        assert_eq!(eventually("the address is reused", TIMEOUT, || ingress(lan, "second"))?, ["172.30.0.200"]);
        eventually("the address responds", TIMEOUT, responder).map(drop)
    });
}
