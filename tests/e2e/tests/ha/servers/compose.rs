//! A compose service with replicas on several nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use corten_e2e::cluster::{TIMEOUT, endpoints, kubectl};
use corten_testkit::{Program, Sandbox, eventually};

use super::{check, curl};

const FILE: &str = r#"
services:
  web:
    image: localhost/testbox:v1
    ports: ["8000:8080"]
    environment: {ROUND: "$ROUND"}
    healthcheck: {test: [CMD, /testbox, get, "http://127.0.0.1:8080/ready"], interval: 1s, timeout: 5s, retries: 1}
    deploy: {replicas: 3}
"#;
/// Covers the time after which a silent node is NotReady.
const NODE_TIMEOUT: Duration = Duration::from_secs(90);

fn compose(server: &Sandbox, round: &str) -> Program {
    let compose = server.inside([server.program()]).args(["compose", "-p", "demo", "-f", "-", "--data-dir"]);
    compose.args([server.data_dir()]).env("ROUND", round).input(FILE).timeout(2 * NODE_TIMEOUT)
}

fn up(server: &Sandbox, round: &str) -> Program {
    compose(server, round).args(["up", "-d"])
}

/// Returns a field of each pod that is not terminating.
fn pods(server: &Sandbox, field: &str) -> Result<BTreeSet<String>> {
    let template =
        format!(r#"-ojsonpath={{range .items[*]}}{{{field}}} {{.metadata.deletionTimestamp}}{{"\n"}}{{end}}"#);
    let lines = kubectl(server, &["get", "pods", &template])?;
    Ok(lines.lines().filter_map(|line| line.strip_suffix(' ')).map(str::to_owned).collect())
}

#[test]
fn replicas_spread_leave_the_endpoints_and_update_while_a_node_is_down() {
    check(3, |lan| {
        lan.hosts.iter().try_for_each(|host| host.import("v1").map(drop))?;
        lan.start(&[])?;
        let server = lan.server();
        let wait_for_endpoints = |what: &str, timeout, is_expected: &dyn Fn(&[String]) -> bool| {
            eventually(what, timeout, || {
                let found = endpoints(server)?;
                ensure!(is_expected(&found), "{found:?}");
                Ok(())
            })
        };
        let answers = |path: &str| -> Result<BTreeSet<String>> {
            (0..30).map(|_| curl(&lan.outside, &format!("http://{}:8000{path}", server.address()))).collect()
        };
        // Without --wait, nothing runs after the pods have become healthy.
        up(server, "1").run()?;
        kubectl(server, &["rollout", "status", "deployment/web", "--timeout=30s"])?;
        assert_eq!(pods(server, ".spec.nodeName")?, ["node-1", "node-2", "node-3"].map(String::from).into());

        let address_on = |node: &str| {
            kubectl(server, &["get", "pods", "--field-selector", node, "-ojsonpath={.items[0].status.podIP}"])
        };
        let local = address_on("spec.nodeName=node-1")?;
        curl(server, &format!("http://{local}:8080/ready/off"))?;
        wait_for_endpoints("the unhealthy replica leaves", TIMEOUT, &|found| found.len() == 2)?;
        eventually("only healthy replicas get requests", TIMEOUT, || answers("/ready"))?;
        curl(server, &format!("http://{local}:8080/ready/on"))?;
        wait_for_endpoints("it returns", TIMEOUT, &|found| found.len() == 3)?;

        let dead = address_on("spec.nodeName=node-3")?;
        lan.partition(2)?;
        lan.hosts[2].power_off()?;
        wait_for_endpoints("the dead replica leaves", NODE_TIMEOUT, &|found| !found.contains(&dead))?;
        eventually("only live replicas get requests", TIMEOUT, || answers("/version"))?;
        wait_for_endpoints("it is replaced early", NODE_TIMEOUT, &|found| found.len() == 3 && !found.contains(&dead))?;

        up(server, "2").args(["--wait", "--wait-timeout", "60"]).run()?;
        assert_eq!(pods(server, ".spec.nodeName")?, ["node-1", "node-2"].map(String::from).into());
        assert!(answers("/env")?.iter().all(|environment| environment.contains("ROUND=2")));

        let output = compose(server, "2").args(["down"]).output()?;
        ensure!(output.code == 0 && output.stderr.contains("node-3 has not stopped the pod"), "{}", output.all());
        up(server, "3").args(["--wait", "--wait-timeout", "60"]).run()?;
        assert!(answers("/env")?.iter().all(|environment| environment.contains("ROUND=3")));
        Ok(())
    });
}
