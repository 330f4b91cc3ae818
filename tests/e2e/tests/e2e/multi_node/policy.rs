//! NetworkPolicies between pods on three nodes.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, kubectl, processes};
use corten_testkit::{Sandbox, eventually};
use serde_json::{Value, json};

use super::{Mode, apply, check, create_namespace, exec, pod, run_pods, service, start};

/// Namespace and name of each pod, in the order of the tables' rows and columns.
const PODS: [(&str, &str); 4] = [("demo", "a"), ("demo", "b"), ("demo", "c"), ("other", "d")];
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns which ports of `target` respond to a pod: `h` for HTTP, `e` for echo, `-` for a blocked one.
fn reachable(source_pid: i32, target: &str) -> String {
    let probe = |port: u16| {
        let namespace = std::fs::File::open(format!("/proc/{source_pid}/ns/net")).expect("the namespace of the pod");
        rustix::thread::move_into_link_name_space(namespace.as_fd(), None).expect("entered");
        let mut stream =
            TcpStream::connect_timeout(&SocketAddr::new(target.parse().expect("an address"), port), CONNECT_TIMEOUT)
                .ok()?;
        stream.set_read_timeout(Some(TIMEOUT)).ok()?;
        stream.write_all(b"GET / HTTP/1.1\r\n\r\n").ok()?;
        stream.read_exact(&mut [0]).ok()
    };
    std::thread::scope(|scope| {
        let probes =
            [(8080, 'h'), (7000, 'e')].map(|(port, mark)| scope.spawn(move || probe(port).map_or('-', |()| mark)));
        probes.map(|probe| probe.join().expect("no panic")).iter().collect()
    })
}

/// One row per source and one column per target; `..` is the pod itself.
fn truth_table(pids: &[i32], addresses: &[String]) -> Vec<String> {
    std::thread::scope(|scope| {
        let cell = |from: usize, to: usize| {
            scope.spawn(move || if from == to { "..".to_owned() } else { reachable(pids[from], &addresses[to]) })
        };
        let cells = [0, 1, 2, 3].map(|from| [0, 1, 2, 3].map(|to| cell(from, to)));
        cells.map(|row| row.map(|cell| cell.join().expect("no panic")).join(" ")).into()
    })
}

fn policy(name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": name, "namespace": "demo"}, "spec": spec})
}

fn pid(server: &Sandbox, (namespace, name): (&str, &str)) -> Result<i32> {
    let id = server
        .kubectl(["-n", namespace, "get", "pod", name, "-o=jsonpath={.status.containerStatuses[0].containerID}"])
        .run()?;
    processes(id.rsplit('/').next().unwrap_or_default())?.first().copied().context("no process")
}

super::with_every_overlay!(policies_give_the_expected_truth_tables);
fn policies_give_the_expected_truth_tables(mode: Mode) {
    check(3, |lan| {
        mode.start(lan)?;
        let server = lan.server();
        create_namespace(server, "other")?;
        let mut foreign = pod("d", "node-2", "a");
        foreign["metadata"]["namespace"] = json!("other");
        let addresses = mode
            .run_pods(server, [pod("a", "node-1", "a"), pod("b", "node-2", "b"), pod("c", "node-3", "c"), foreign])?;
        let pids = PODS.into_iter().map(|pod| pid(server, pod)).collect::<Result<Vec<_>>>()?;
        let expect = |rows: [&str; 4]| {
            eventually("the truth table matches", TIMEOUT, || {
                let table = truth_table(&pids, &addresses);
                ensure!(table == rows, "expected {rows:?}, found {table:?}");
                Ok(())
            })
        };
        let app = |name: &str| json!({"matchLabels": {"app": name}});
        let other = json!({"matchLabels": {"kubernetes.io/metadata.name": "other"}});
        let open = [".. he he he", "he .. he he", "he he .. he", "he he he .."];
        expect(open)?;
        for (spec, rows) in [
            (json!({"podSelector": {}}), [".. -- -- he", "-- .. -- he", "-- -- .. he", "-- -- -- .."]),
            (
                json!({"podSelector": app("b"), "ingress": [{"from": [{"podSelector": app("a")}], "ports": [{"port": "http"}]}]}),
                [".. h- he he", "he .. he he", "he -- .. he", "he -- he .."],
            ),
            (
                json!({"podSelector": app("c"), "ingress": [{"from": [{"namespaceSelector": other}], "ports": [{"port": 6990, "endPort": 7010}]}]}),
                [".. he -- he", "he .. -- he", "he he .. he", "he he -e .."],
            ),
            (
                json!({"podSelector": app("c"), "policyTypes": ["Egress"], "egress": [{"to": [{"ipBlock": {"cidr": mode.select("10.42.0.0/16", "fd00:42::/56"), "except": [format!("{}/{}", addresses[1], mode.select(32, 128))]}}]}]}),
                [".. he he he", "he .. he he", "he -- .. he", "he he he .."],
            ),
            (
                json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [{"to": [{"namespaceSelector": {}, "podSelector": app("a")}], "ports": [{"port": "http"}]}]}),
                [".. -- -- h-", "h- .. -- h-", "h- -- .. h-", "he he he .."],
            ),
        ] {
            apply(server, &[policy("test", &spec)])?;
            expect(rows).with_context(|| spec.to_string())?;
        }
        kubectl(server, &["label", "--overwrite", "pod/c", "app=a"])?;
        let relabelled = [".. -- h- h-", "h- .. h- h-", "h- -- .. h-", "he he he .."];
        expect(relabelled)?;
        // The rules outlive the process.
        lan.hosts[1].kill()?;
        assert_eq!(truth_table(&pids, &addresses), relabelled);
        lan.hosts[1].resume()?;
        kubectl(server, &["delete", "networkpolicy", "test"])?;
        expect(open)
    });
}

#[test]
fn a_policy_applies_to_the_first_packet_of_a_new_pod() {
    check(3, |lan| {
        start(lan, &[])?;
        let server = lan.server();
        let dns = json!({"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}}, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}});
        let spec = json!({"podSelector": {"matchLabels": {"app": "client"}}, "policyTypes": ["Egress"], "egress": [
            {"to": [dns], "ports": [{"port": 53, "protocol": "UDP"}]},
            {"to": [{"podSelector": {"matchLabels": {"app": "allowed"}}}]},
        ]});
        apply(server, &[policy("egress", &spec), service("allowed", "allowed", json!({"ports": [{}]}))])?;
        let [_, denied] = run_pods(server, [pod("allowed", "node-1", "allowed"), pod("denied", "node-2", "denied")])?;
        // Each container's only datagram is sent at once and never repeated.
        let clients = [1, 2, 3].map(|index| {
            let mut client = pod(&format!("once-{index}"), &format!("node-{index}"), "client");
            client["spec"]["restartPolicy"] = json!("Never");
            client["spec"]["containers"][0] = json!({"name": "main", "image": "localhost/testbox:v1", "args": ["udp", format!("{denied}:7001"), "leaked"]});
            client
        });
        apply(server, &clients)?;
        kubectl(
            server,
            &[
                "wait",
                "--for=jsonpath={.status.phase}=Failed",
                "--timeout=40s",
                "pod/once-1",
                "pod/once-2",
                "pod/once-3",
            ],
        )?;
        run_pods(server, [pod("client", "node-3", "client")])?;
        assert_eq!(exec(server, "client", &["get", "http://allowed/hostname"])?, "allowed");
        assert_eq!(exec(server, "allowed", &["udp", &format!("{denied}:7001"), "control"])?, "control");
        Ok(())
    });
}
