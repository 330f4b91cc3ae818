//! Cluster options: one value, whichever server leads.

mod access;
mod smoke;
mod upgrade;

use std::fs;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::TIMEOUT;
use corten_e2e::servers::leader;
use corten_testkit::{Program, Sandbox, eventually};
use serde_json::Value;

use super::{assert_mentions, check};

const AUDIT_POLICY: &str = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata, verbs: [create]}]}";

/// `corten config …` on this machine.
fn config(host: &Sandbox, words: &str) -> Program {
    let program = host.inside([host.program()]).args(["config", "--data-dir"]).args([host.data_dir()]);
    program.args(words.split_whitespace()).timeout(3 * TIMEOUT)
}

/// Returns the value of an option and its source.
fn option(host: &Sandbox, key: &str) -> Result<String> {
    let option: Value = serde_json::from_str(&config(host, &format!("get {key} -o json")).run()?)?;
    Ok(format!("{} from {}", option["value"].as_str().unwrap_or("none"), option["source"].as_str().unwrap_or_default()))
}

/// Waits until all servers run with the cluster's options.
fn wait_for_servers(server: &Sandbox) -> Result<()> {
    eventually("all servers have applied the options", 2 * TIMEOUT, || {
        let report: Value = serde_json::from_str(&config(server, "get -o json").run()?)?;
        let servers = report["servers"].as_array().cloned().unwrap_or_default();
        ensure!(!servers.is_empty() && servers.iter().all(|server| server["state"] == "current"), "{servers:?}");
        Ok(())
    })
}

fn doctor(host: &Sandbox) -> Result<String> {
    Ok(host.corten("doctor", [""; 0]).output()?.all())
}

fn write_file(host: &Sandbox, name: &str, content: &str) -> Result<String> {
    let path = host.dir().join(name);
    fs::write(&path, content)?;
    Ok(path.display().to_string())
}

fn starts(host: &Sandbox) -> usize {
    host.log().matches("starting corten").count()
}

#[test]
fn an_unchanged_line_never_reverts_a_value() {
    check(1, |lan| {
        let server = lan.server();
        let restart = |lines: &str| {
            let file = write_file(server, "config.yaml", lines)?;
            server.terminate()?;
            server.corten("up", ["--detach", "--config", &file]).timeout(TIMEOUT).output()
        };
        server.start()?;
        restart("snapshot-retention: 3")?;
        assert_eq!(option(server, "snapshot-retention")?, "3 from server node-1");
        let before = starts(server);
        config(server, "set snapshot-retention 4").run()?;
        assert_eq!(starts(server), before, "a live option needs no restart");

        assert_mentions(&restart("snapshot-retention: 3")?.stderr, &["snapshot-retention is ignored"]);
        assert_eq!(option(server, "snapshot-retention")?, "4 from user kubernetes-admin");
        assert_mentions(&doctor(server)?, &["OptionOverridden", "snapshot-retention"]);
        restart("snapshot-retention: 5")?;
        assert_eq!(option(server, "snapshot-retention")?, "5 from server node-1");
        restart("")?;
        assert_eq!(option(server, "snapshot-retention")?, "10 from default");
        Ok(())
    });
}

#[test]
fn a_node_keeps_its_pod_capacity_when_the_mask_size_changes() {
    check(2, |lan| {
        let (server, worker) = (lan.server(), &lan.hosts[1]);
        let up = |max_pods: &str| server.up().args(["--detach", "--max-pods", max_pods]).timeout(TIMEOUT);
        let nodes =
            "-ojsonpath={range .items[*]}{.spec.podCIDR} {.status.capacity.pods} {.status.allocatable.pods};{end}";
        let expected = "10.42.0.0/24 200 200;10.42.1.0/28 13 13;";
        up("200").run()?;
        config(server, "set node-cidr-mask-size 28").run()?;
        lan.join(worker)?;
        assert_eq!(server.kubectl(["get", "nodes", nodes]).run()?, expected);

        server.terminate()?;
        assert_mentions(&up("201").fail()?, &["13 addresses for pods"]);
        up("200").run()?;
        config(server, "unset node-cidr-mask-size").run()?;
        worker.terminate()?;
        worker.resume()?;
        assert_eq!(server.kubectl(["get", "nodes", nodes]).run()?, expected);
        Ok(())
    });
}

#[test]
fn a_bucket_needs_credentials_on_each_server() {
    check(2, |lan| {
        let [first, second] = &lan.hosts[..] else { unreachable!() };
        first.up().args(["--detach"]).env("AWS_ACCESS_KEY_ID", "a").env("AWS_SECRET_ACCESS_KEY", "b").run()?;
        second.join_as_server(first)?.env("AWS_ACCESS_KEY_ID", "").run()?;
        let status = |host: &Sandbox| host.corten("status", [""; 0]).output().map(|output| output.all());
        assert_mentions(&config(second, "set snapshot-dir s3://backups").fail()?, &["no S3 credentials"]);
        assert_eq!(option(first, "snapshot-dir")?, "none from default");

        config(first, "set snapshot-dir s3://backups").run()?;
        assert_mentions(&status(second)?, &["SnapshotFailed", "no S3 credentials"]);
        // The other server has no such problem, and reports this one once it is published.
        let shown = eventually("the problem is published", TIMEOUT, || {
            Some(status(first)?).filter(|shown| shown.contains("SnapshotFailed")).context("it is not shown")
        })?;
        ensure!(shown.lines().all(|line| !line.contains("SnapshotFailed") || line.contains("node-2")), "{shown}");

        let file = write_file(first, "credentials", "aws_access_key_id = a\naws_secret_access_key = b")?;
        config(second, &format!("set snapshot-s3-credentials-file {file}")).run()?;
        eventually("the problem is withdrawn", TIMEOUT, || {
            ensure!(!status(second)?.contains("SnapshotFailed"));
            Ok(())
        })?;
        assert_mentions(&config(second, "unset snapshot-s3-credentials-file").fail()?, &["no S3 credentials"]);
        Ok(())
    });
}

#[test]
fn a_server_that_cannot_start_with_new_options_returns_to_the_previous_ones() {
    check(1, |lan| {
        let server = lan.server();
        server.start()?;
        let policy = write_file(server, "policy.yaml", AUDIT_POLICY)?;
        config(server, "set image-isolation true").run()?;
        let error = config(server, &format!("set audit-policy-file {policy} audit-log-path {policy}/log")).fail()?;
        assert_mentions(&error, &["node-1 keeps its previous options", "cannot open --audit-log-path"]);
        assert_mentions(&doctor(server)?, &["OptionsNotApplied"]);
        server.terminate()?;
        assert_mentions(&server.resume()?, &["OptionsNotApplied"]);
        let foreign = server.kubectl(["run", "a", "--image", "localhost:6443/other/app"]);
        assert_mentions(&foreign.fail()?, &["image-isolation"]);

        config(server, &format!("set audit-log-path {policy}.log")).run()?;
        server.kubectl(["create", "secret", "generic", "audited"]).run()?;
        eventually("the write is audited", TIMEOUT, || {
            ensure!(fs::read_to_string(format!("{policy}.log"))?.contains("audited"));
            Ok(())
        })?;
        ensure!(!doctor(server)?.contains("OptionsNotApplied"));
        Ok(())
    });
}

#[test]
fn a_change_reaches_a_server_that_was_down_and_survives_a_restore() {
    check(4, |lan| {
        lan.start_servers(3, &[])?;
        leader(&lan.hosts[..3])?;
        let [first, second, third, new] = [0, 1, 2, 3].map(|index| &lan.hosts[index]);
        third.kill()?;
        let passphrase = write_file(first, "passphrase", "correct horse")?;
        let set = format!("set overlay-port 4790 snapshot-passphrase-file {passphrase}");
        let output = config(second, &set).output()?;
        assert_mentions(&output.stderr, &["node-3 is unreachable"]);
        ensure!(output.code == 0, "{}", output.all());
        third.resume()?;
        wait_for_servers(first)?;
        assert_mentions(&third.inside(["ip", "-d", "link", "show", "type", "vxlan"]).run()?, &["dstport 4790"]);
        ensure!(!fs::read_to_string(third.data_dir().join("cluster-config.json"))?.contains("Y29ycmVjdCBob3JzZQ"));

        // Without a quorum, a server starts with the options that it has seen.
        let snapshot = first.dir().join("snapshot").display().to_string();
        third
            .inside([third.program()])
            .args(["snapshot", "save", &snapshot, "--data-dir"])
            .args([third.data_dir()])
            .run()?;
        lan.hosts[..3].iter().try_for_each(Sandbox::kill)?;
        assert_mentions(&third.resume()?, &["NoQuorum"]);
        assert_eq!(option(third, "overlay-port")?, "4790 from user kubernetes-admin");
        third.kill()?;

        let restore =
            new.inside([new.program()]).args(["snapshot", "restore", &snapshot, "--data-dir"]).args([new.data_dir()]);
        assert_mentions(&restore.fail()?, &["passphrase is missing or wrong"]);
        restore.args(["--snapshot-passphrase-file", &passphrase]).run()?;
        new.start()?;
        assert_eq!((option(new, "overlay-port")?.as_str(), starts(new)), ("4790 from user kubernetes-admin", 1));
        config(new, "unset overlay-port").run().map(drop)
    });
}

#[test]
fn a_full_disk_keeps_the_server_running() {
    check(1, |lan| {
        let server = lan.server();
        server.limit_disk(128)?;
        server.start()?;
        server.fill_disk()?;
        let output = config(server, "set overlay-port 4790").output()?;
        ensure!(output.code != 0 && starts(server) == 1, "{}", output.all());
        server.free_disk()?;
        eventually("the change applies", 2 * TIMEOUT, || config(server, "set overlay-port 4790").run())?;
        ensure!(starts(server) == 2, "{}", server.log_tail());
        Ok(())
    });
}
