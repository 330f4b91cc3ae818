//! Alerts at the real programs, and the findings and advice about several servers. `cargo xtask chaos` injects more faults.

use anyhow::{Context, Result, ensure};
use corten_e2e::alerts::{Receivers, corten, wait_for_port};
use corten_e2e::failover;
use corten_e2e::servers::leader;
use corten_testkit::{Lan, Sandbox, eventually};
use serde_json::{Value, json};

use super::alerts::{TIMEOUT, TOKEN, create_crashing, wait_for};
use crate::common::assert_contains;

fn check(servers: usize, test: impl FnOnce(&Lan) -> Result<()>) {
    let Some(lan) = Lan::new(servers) else { return };
    if let Err(error) = lan.start_servers(servers, &[]).and_then(|()| test(&lan)) {
        panic!("{error:?}\n{}", lan.hosts.iter().map(Sandbox::log_tail).collect::<String>());
    }
}

/// Waits until a command prints a text, and returns its output.
fn prints(server: &Sandbox, args: &[&str], text: &str) -> Result<String> {
    eventually(&format!("{args:?} prints {text:?}"), TIMEOUT, || {
        std::thread::sleep(std::time::Duration::from_secs(1));
        let output = corten(server, args).output()?.all();
        ensure!(output.contains(text), "{output}");
        Ok(output)
    })
}

#[test]
fn every_kind_of_target_receives_a_test() {
    check(1, |lan| {
        let server = lan.server();
        let host = lan.outside.address();
        let receivers = Receivers::start(&lan.outside)?;
        let webhook = &receivers.webhook;
        let ntfy = lan
            .outside
            .inside([Sandbox::tool("CORTEN_NTFY").context("no ntfy")?])
            .args(["serve", "--listen-http=:2586"]);
        let _ntfy = lan.outside.in_background(&ntfy, &lan.outside.dir().join("ntfy.log"))?;
        wait_for_port(&lan.outside, 2586)?;
        let mail = |scheme: &str, password: &str, port: &str| {
            format!("{scheme}://ops:{password}@{host}{port}?to=a@example.com")
        };
        let set = |urls: &[String]| corten(server, &["config", "set", "alert-url", &urls.join(",")]).run();

        set(&[
            mail("smtp", TOKEN, ""),
            mail("smtp", TOKEN, ":25"),
            format!("dingtalk+{}?access_token={TOKEN}", webhook.url("/refuse")),
            webhook.url("/moved"),
            format!("http://{host}:1/{TOKEN}"),
        ])?;
        let errors = corten(server, &["alert", "test"]).output()?;
        ensure!(
            errors.code == 1 && errors.stdout.lines().count() == 5 && !errors.all().contains(TOKEN),
            "{}",
            errors.all()
        );
        let expected = ["certificate", "STARTTLS", "310000", "302", "refused"];
        errors.stdout.lines().zip(expected).for_each(|(line, part)| assert_contains(line, part));

        let ca_file = receivers.ca_file.to_string_lossy();
        corten(server, &["config", "set", "alert-ca-file", &ca_file, "alert-cluster-name", "shop"]).run()?;
        set(&[
            receivers.urls.join(","),
            mail("smtp", "p%23ss%2Fword", ""),
            mail("smtps", "p%23ss%2Fword", ""),
            format!("ntfy+http://{host}:2586/ops"),
            webhook.url("/slack"),
            format!("dingtalk+{}?access_token=a&secret={TOKEN}", webhook.url("/robot")),
            webhook.url("/").replace("//", &format!("//:{TOKEN}@")),
        ])?;
        corten(server, &["alert", "test"]).run()?;
        let title = "[Corten shop] WARNING Test: cluster/local";
        let test = "firing Test cluster/local";
        assert_eq!(receivers.messages()[1], [test; 3]);
        eventually("Alertmanager has the test", TIMEOUT, || {
            (receivers.messages()[0] == [test]).then_some(()).context("no")
        })?;
        assert_contains(&lan.outside.testbox(["get", &format!("http://{host}:2586/ops/json?poll=1")]).run()?, title);
        assert_contains(&webhook.requests("/slack")[0].body["text"].to_string(), title);
        let robot = &webhook.requests("/robot")[0];
        assert_contains(&robot.body["text"]["content"].to_string(), title);
        ensure!(robot.uri.query().is_some_and(|query| query.contains("&sign=") && !query.contains(TOKEN)), "{robot:?}");
        assert_eq!(webhook.requests("/")[0].headers["authorization"], format!("Bearer {TOKEN}"));
        Ok(())
    });
}

#[test]
fn alerts_survive_the_leader_and_the_quorum() {
    check(3, |lan| {
        lan.hosts.iter().try_for_each(|host| host.import("v1").map(drop))?;
        let receivers = Receivers::start(&lan.outside)?;
        let webhook = &receivers.webhook;
        let set = corten(lan.server(), &["config", "set", "alert-logs", "true", "alert-cluster-name", "shop"]);
        set.args(["alert-url", &webhook.url("/"), &receivers.urls[0]]).run()?;
        let first = leader(&lan.hosts)?;
        let [second, survivor] = [1, 2].map(|offset| (first + offset) % 3);
        lan.server().kubectl(["cordon", lan.hosts[first].node_name(), lan.hosts[second].node_name()]).run()?;
        create_crashing(lan.server(), "web")?;
        prints(lan.server(), &["alert", "list"], "pending   CrashLoop")?;
        failover::power_off(lan, first)?;
        assert_contains(&wait_for(webhook, "firing", "CrashLoop")?["evidence"].to_string(), "log: testbox: ");
        let down = wait_for(webhook, "firing", "NodeNotReady")?;
        assert_contains(&down["evidence"].to_string(), "2 of 3 available; no failure is tolerated");
        prints(&lan.hosts[survivor], &["alert", "list"], "firing    NodeNotReady")?;

        post_error(&lan.outside, lan.hosts[survivor].node_name())?;
        failover::power_off(lan, second)?;
        wait_for(webhook, "firing", "NoQuorum")?;
        assert_contains(&corten(&lan.hosts[survivor], &["why"]).output()?.all(), "[NoQuorum]");
        [first, second].into_iter().try_for_each(|host| failover::power_on(lan, host))?;
        wait_for(webhook, "resolved", "NoQuorum")?;
        wait_for(webhook, "resolved", "NodeNotReady")?;
        assert_eq!(webhook.alerts("/").len(), 5, "{:#}", Value::from(webhook.alerts("/")));
        Ok(())
    });
}

/// Gives Alertmanager an error about a node, as a leader does just before it fails. It must not delay `NoQuorum`.
fn post_error(host: &Sandbox, node: &str) -> Result<()> {
    let labels = json!({"alertname": "HostProblem", "severity": "critical", "cluster": "shop", "object": format!("node/{node}")});
    let end = corten_base::Clock::system().now() + std::time::Duration::from_hours(1);
    let body = json!([{"labels": labels, "endsAt": end}]).to_string();
    let url = format!("http://{}:9093/api/v2/alerts", host.address());
    host.inside(["curl", "-fsS", "--noproxy", "*", "--json", &body, &url]).run().map(drop)
}

/// Runs the last command of the advice about a machine.
fn follow_advice(server: &Sandbox, cause: &str) -> Result<()> {
    let report: Value = serde_json::from_str(&prints(server, &["why", "-ojson"], &format!("\"{cause}\""))?)?;
    let advice = report["items"][0]["findings"][0]["nextStep"].as_str().context("no advice")?;
    match &advice.rsplit('`').nth(1).context("no command")?.split(' ').collect::<Vec<_>>()[..] {
        ["corten", args @ ..] => corten(server, args).run()?,
        ["kubectl", args @ ..] => server.kubectl(args).run()?,
        other => anyhow::bail!("{other:?}"),
    };
    prints(server, &["why"], "Nothing is unhealthy").map(drop)
}

#[test]
fn the_advice_for_a_lost_machine_removes_its_finding() -> Result<()> {
    let Some(lan) = Lan::new(5) else { return Ok(()) };
    let server = lan.server();
    lan.start_servers(4, &[])?;
    lan.join(&lan.hosts[4])?;
    for host in [4, 3] {
        failover::power_off(&lan, host)?;
        follow_advice(server, "NodeNotReady")?;
    }
    prints(server, &["status"], "3 of 3 available; 1 failure is tolerated")?;

    // Deleting the Node leaves the vote.
    failover::power_off(&lan, 2)?;
    leader(&lan.hosts[..2])?;
    server.kubectl(["delete", "node", lan.hosts[2].node_name()]).run()?;
    prints(server, &["status"], "(ServerUnavailable)")?;
    prints(server, &["doctor"], "corten member remove node-3")?;
    let metrics = server.kubectl(["get", "--raw=/metrics"]).run()?;
    assert_contains(&metrics, "\ncorten_servers 3\n");
    follow_advice(server, "ServerUnavailable")
}

#[test]
fn problems_of_a_server_and_of_a_clock_are_findings() {
    check(1, |lan| {
        let server = lan.server();
        corten(server, &["config", "set", "snapshot-dir", "/dev/null/snapshots", "snapshot-interval", "1s"]).run()?;
        // This publishes the problem at once, so it usually ends before the server's next periodic check.
        assert_eq!(prints(server, &["status"], "(SnapshotFailed)")?.matches("(SnapshotFailed)").count(), 1);
        assert_contains(&prints(server, &["why"], "[SnapshotFailed]")?, "check the --snapshot options.");
        assert_contains(&server.kubectl(["get", "--raw=/metrics"]).run()?, "\ncorten_snapshot_failed 1\n");
        corten(server, &["config", "unset", "snapshot-dir", "snapshot-interval"]).run()?;
        prints(server, &["why"], "Nothing is unhealthy")?;

        // A network namespace has no clock of its own, so the test sends this node's heartbeats.
        let apply = |yaml: &str| server.kubectl(["apply", "-f", "-"]).input(format!("---\n{yaml}")).run();
        apply(
            "{apiVersion: v1, kind: Node, metadata: {name: fast}, status: {conditions: [{type: Ready, status: 'True'}]}}",
        )?;
        eventually("the clock is reported", TIMEOUT, || {
            let time = corten_base::Clock::system().now() + std::time::Duration::from_secs(330);
            let metadata = "metadata: {name: fast, namespace: kube-node-lease}";
            apply(&format!(
                "{{apiVersion: coordination.k8s.io/v1, kind: Lease, {metadata}, spec: {{renewTime: '{time:.6}'}}}}"
            ))?;
            std::thread::sleep(std::time::Duration::from_secs(6));
            let output = corten(server, &["why", "node/fast"]).output()?.all();
            ensure!(output.contains("[ClockSkew]") && output.contains("5m ahead"), "{output}");
            Ok(())
        })
    });
}

#[test]
fn a_full_disk_is_named_until_it_has_space() -> Result<()> {
    let Some(lan) = Lan::new(3) else { return Ok(()) };
    lan.hosts[2].limit_disk(256)?;
    lan.start_servers(3, &[])?;
    corten_e2e::chaos::exhaust_disk(&lan, 2, &corten_base::Random::seeded(1))?;
    prints(lan.server(), &["why"], "The disk of server \"node-3\" is full")?;
    for command in ["status", "doctor"] {
        let output = prints(&lan.hosts[2], &[command], "(DiskFull)")?;
        ensure!(!output.contains("member recover") && !output.contains("peer-port"), "{output}");
    }
    lan.hosts[2].free_disk()?;
    prints(lan.server(), &["why"], "3 of 3 available")?;
    ensure!(!corten(lan.server(), &["member", "list"]).run()?.contains("full"));
    Ok(())
}
