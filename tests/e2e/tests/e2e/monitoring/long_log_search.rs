//! Log search with restarts and several nodes.

use std::fs;

use anyhow::{Result, ensure};
use corten_e2e::cluster::{TIMEOUT, create_pod, kubectl};
use corten_testkit::{Lan, Sandbox, eventually};
use serde_json::json;

use super::log_search::{corten, run_echo, wait_for};

#[test]
fn nodes_join_fail_and_return_during_a_search() -> Result<()> {
    let Some(lan) = Lan::new(2) else { return Ok(()) };
    let (server, worker) = (lan.server(), &lan.hosts[1]);
    lan.hosts.iter().try_for_each(|host| host.import("v1").map(drop))?;
    server.start()?;
    kubectl(server, &["create", "namespace", "demo"])?;
    let output = server.dir().join("follow");
    let follower = server.in_background(&corten(server, "search-logs", &["-A", "-f"]), &output)?;
    run_echo(server, "a", "node-1", "first")?;
    wait_for(&output, "first", 1)?;
    lan.join(worker)?;
    run_echo(server, "b", "node-2", "second")?;
    run_echo(server, "c", "node-1", "third")?;
    wait_for(&output, "second", 1)?;
    assert_eq!(words(server, &[])?, ["first", "second", "third"]);
    assert_eq!(words(server, &["--limit=2"])?, ["second", "third"]);

    worker.kill()?;
    wait_for(&output, "error: node node-2: ", 1)?;
    let partial = corten(server, "search-logs", &["-A"]).output()?;
    assert!(partial.code == 1 && partial.stderr.contains("error: node node-2: "), "{partial:?}");
    assert_eq!(partial.stdout.lines().count(), 2);
    // The node learns of this deletion only when it starts.
    kubectl(server, &["delete", "pod", "b", "--force"])?;
    worker.resume()?;
    run_echo(server, "d", "node-2", "fourth")?;
    assert_eq!(wait_for(&output, "fourth", 1)?.matches("second").count(), 1);
    assert!(corten(server, "search-logs", &["-A", "second"]).run()?.contains("demo/b/main (deleted) second"));

    server.terminate()?;
    assert_eq!(follower.wait(TIMEOUT)?, 1);
    Ok(())
}

#[test]
fn the_archive_keeps_old_attempts_within_its_size() -> Result<()> {
    let Some(sandbox) = Sandbox::new() else { return Ok(()) };
    // On another file system than the archive.
    let logs = sandbox.dir().join("run/log/pods");
    let up = |size: &str| sandbox.up_with_logs(&logs).args(["--detach", "--log-archive-size", size]).run();
    sandbox.import("v1")?;
    up("64Ki")?;
    kubectl(&sandbox, &["create", "namespace", "demo"])?;
    let container = json!({"name": "main", "image": "localhost/testbox:v1", "args": ["echo", "again"]});
    create_pod(&sandbox, "loop", &json!({"containers": [container]}))?;
    eventually("three attempts are found", TIMEOUT * 2, || {
        ensure!(words(&sandbox, &[])?.len() >= 3, "too few");
        Ok(())
    })?;
    let pod_dirs = fs::read_dir(&logs)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    eventually("collectors see only two attempts", TIMEOUT, || {
        ensure!(!pod_dirs[0].join("main/0.log").exists(), "the first is still there");
        Ok(())
    })?;
    assert!(words(&sandbox, &[])?.len() >= 3);
    kubectl(&sandbox, &["delete", "pod", "loop"])?;

    // Two of these fill the archive.
    for name in ["a", "b", "c"] {
        run_echo(&sandbox, name, "node-1", &format!("{} {name}", "x".repeat(30_000)))?;
        kubectl(&sandbox, &["delete", "pod", name])?;
    }
    eventually("the oldest logs are dropped", TIMEOUT, || {
        ensure!(words(&sandbox, &[])? == ["b", "c"] && fs::read_dir(&logs)?.count() == 0, "not yet");
        Ok(())
    })?;
    sandbox.kill()?;
    up("64Ki")?;
    assert_eq!(words(&sandbox, &[])?, ["b", "c"]);

    sandbox.kill()?;
    let pressure = ["--detach", "--eviction-hard", "nodefs.available<1000Ti"];
    sandbox.up_with_logs(&logs).args(pressure).output()?;
    eventually("the archive gives way under disk pressure", TIMEOUT, || {
        ensure!(words(&sandbox, &[])?.is_empty(), "not yet");
        Ok(())
    })
}

/// Returns the last word of each line in the cluster.
fn words(sandbox: &Sandbox, args: &[&str]) -> Result<Vec<String>> {
    let text = corten(sandbox, "search-logs", &["-A"]).args(args).run()?;
    Ok(text.lines().filter_map(|line| line.rsplit(' ').next()).map(str::to_owned).collect())
}
