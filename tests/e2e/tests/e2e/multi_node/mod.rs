//! Clusters of several machines, each a sandbox on one bridge.

mod certificates;
mod dual_stack;
mod extending;
mod join;
mod join_errors;
mod overlay;
mod partition;
mod policy;
mod services;
mod topology;
mod wireguard;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{NAMESPACE, TIMEOUT, get, kubectl};
use corten_testkit::{Lan, Program, Sandbox, eventually};
use serde_json::{Value, json};

const NONE: [&str; 0] = [];
const DUAL_STACK: [&str; 2] = ["--cluster-cidr=10.42.0.0/16,fd00:42::/56", "--service-cidr=10.43.0.0/16,fd00:43::/112"];

/// Runs a test with this many machines, none of them started, and panics if it fails.
fn check(hosts: usize, test: impl FnOnce(&mut Lan) -> Result<()>) {
    let Some(mut lan) = Lan::new(hosts) else { return };
    if let Err(error) = test(&mut lan) {
        panic!("{error:?}");
    }
}

/// Starts all machines with the test image, and creates the namespace.
fn start(lan: &Lan, server_options: &[&str]) -> Result<()> {
    lan.hosts.iter().try_for_each(|host| host.import("v1").map(drop))?;
    lan.start(server_options)?;
    create_namespace(lan.server(), NAMESPACE)
}

/// The overlay of a test's cluster, and the address family that the test uses.
#[derive(Clone, Copy)]
struct Mode {
    overlay: &'static str,
    is_ipv6: bool,
}

impl Mode {
    fn start(self, lan: &Lan) -> Result<()> {
        let overlay = format!("--overlay={}", self.overlay);
        if self.is_ipv6 {
            lan.add_ipv6()?;
        }
        start(lan, &[&[overlay.as_str()][..], self.select(&[][..], &DUAL_STACK)].concat())
    }

    fn select<T>(self, ipv4: T, ipv6: T) -> T {
        if self.is_ipv6 { ipv6 } else { ipv4 }
    }

    /// The address of a machine by its number; that of the outside is 254.
    fn machine(self, number: u8) -> String {
        self.select(format!("172.30.0.{number}"), format!("fd30::{number:x}"))
    }

    fn run_pods<const N: usize>(self, server: &Sandbox, pods: [Value; N]) -> Result<[String; N]> {
        run_pods_with_address(server, pods, self.select(0, 1))
    }
}

/// Defines a test for each overlay and family.
macro_rules! with_every_overlay {
    ($test:ident) => {
        mod $test {
            $crate::multi_node::with_every_overlay!($test, false, vxlan, host_gw, wireguard);
            $crate::multi_node::with_every_overlay!($test, true, vxlan_ipv6, host_gw_ipv6, wireguard_ipv6);
        }
    };
    ($test:ident, $is_ipv6:literal, $vxlan:ident, $host_gw:ident, $wireguard:ident) => {
        #[test]
        fn $vxlan() {
            super::$test($crate::multi_node::Mode { overlay: "vxlan", is_ipv6: $is_ipv6 });
        }

        #[test]
        fn $host_gw() {
            super::$test($crate::multi_node::Mode { overlay: "host-gw", is_ipv6: $is_ipv6 });
        }

        #[test]
        fn $wireguard() {
            super::$test($crate::multi_node::Mode { overlay: "wireguard", is_ipv6: $is_ipv6 });
        }
    };
}
use with_every_overlay;

/// A command with subcommands, for the cluster on this machine.
fn corten(host: &Sandbox, words: &str) -> Program {
    host.inside([host.program()])
        .args(words.split(' '))
        .args(["--data-dir"])
        .args([host.data_dir()])
        .timeout(TIMEOUT * 3)
}

/// `corten join` through any URL of the first server.
fn join_at(lan: &Lan, host: usize, url: &str) -> Result<Program> {
    Ok(lan.hosts[host].join(url).args(["--token", lan.server().token(["create"]).run()?.trim()]))
}

fn wait_for_field(server: &Sandbox, object: &str, path: &str, expected: &str) -> Result<()> {
    eventually(&format!("{object} has {path} {expected:?}"), TIMEOUT * 2, || {
        let found = kubectl(server, &["get", object, &format!("-ojsonpath={{{path}}}")])?;
        ensure!(found == expected, "{found:?}");
        Ok(())
    })
}

fn create_namespace(server: &Sandbox, name: &str) -> Result<()> {
    server.kubectl(["create", "namespace", name]).run()?;
    let account = || server.kubectl(["-n", name, "get", "serviceaccount/default"]).run();
    eventually("the service account exists", TIMEOUT, account).map(drop)
}

fn apply(server: &Sandbox, objects: &[Value]) -> Result<()> {
    let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
    server.kubectl(["apply", "-f", "-"]).input(list.to_string()).run().map(drop)
}

/// A pod that serves HTTP on 8080, and echoes TCP on 7000 and UDP on 7001.
fn pod(name: &str, node: &str, app: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "namespace": NAMESPACE, "labels": {"app": app}},
        "spec": {"nodeName": node, "terminationGracePeriodSeconds": 1, "containers": [{
            "name": "main", "image": "localhost/testbox:v1",
            "ports": [{"name": "http", "containerPort": 8080}],
            "readinessProbe": {"httpGet": {"path": "/ready", "port": "http"}, "periodSeconds": 1, "timeoutSeconds": 5},
        }]},
    })
}

fn service(name: &str, app: &str, mut spec: Value) -> Value {
    spec["selector"] = json!({"app": app});
    spec["ports"][0]["port"] = json!(80);
    spec["ports"][0]["targetPort"] = json!("http");
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec})
}

/// Creates the pods, waits until they are ready, and returns their addresses.
fn run_pods<const N: usize>(server: &Sandbox, pods: [Value; N]) -> Result<[String; N]> {
    run_pods_with_address(server, pods, 0)
}

fn run_pods_with_address<const N: usize>(server: &Sandbox, pods: [Value; N], index: usize) -> Result<[String; N]> {
    let output = format!("-o=jsonpath={{.status.podIPs[{index}].ip}}");
    apply(server, &pods)?;
    let mut addresses = pods.each_ref().map(|_| String::new());
    for (pod, address) in pods.iter().zip(&mut addresses) {
        let [name, namespace] = ["name", "namespace"].map(|key| pod["metadata"][key].as_str().unwrap_or_default());
        let wait = ["-n", namespace, "wait", "--for=condition=Ready", "--timeout=60s", &output];
        *address = server.kubectl(wait).args(["pod", name]).run()?;
    }
    Ok(addresses)
}

/// Runs the test application in a pod, and returns its trimmed output.
fn exec(server: &Sandbox, pod: &str, args: &[&str]) -> Result<String> {
    Ok(kubectl(server, &[&["exec", pod, "--", "/testbox"], args].concat())?.trim().to_owned())
}

/// Returns the address in a response of `/client`, which may be IPv4-mapped.
fn client_address(response: &str) -> &str {
    let address = response.trim().rsplit_once(':').map_or("", |(address, _)| address);
    address.trim_matches(['[', ']']).trim_start_matches("::ffff:")
}

fn node_names(server: &Sandbox) -> Result<String> {
    server.kubectl(["get", "nodes", "-o=jsonpath={.items[*].metadata.name}"]).run()
}

/// Returns the ID of a pod's container.
fn container(server: &Sandbox, pod: &str) -> Result<String> {
    let pod = get(server, &["pod", pod])?;
    let id = pod["status"]["containerStatuses"][0]["containerID"].as_str().and_then(|id| id.split_once("://"));
    Ok(id.context("the pod has no container")?.1.to_owned())
}

/// Waits until `corten status` on a machine lists exactly these problems, and returns its text.
fn wait_for_problems(host: &Sandbox, expected: &[&str]) -> Result<String> {
    eventually("the expected problems are reported", TIMEOUT * 2, || {
        let status: Value = serde_json::from_str(&host.corten("status", ["-o=json"]).run()?)?;
        let errors =
            status["problems"].as_array().into_iter().flatten().filter(|problem| problem["severity"] != "warning");
        let reasons: Vec<&str> = errors.filter_map(|problem| problem["reason"].as_str()).collect();
        ensure!(reasons == expected, "{status:#}");
        Ok(status.to_string())
    })
}
