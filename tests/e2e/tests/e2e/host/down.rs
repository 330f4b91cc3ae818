//! Graceful termination by `corten down`.

use std::time::Instant;

use anyhow::Result;
use corten_testkit::Sandbox;
use serde_json::json;

use super::{NONE, assert_contains, check, start_pod, wait_for};

/// Stops a pod that logs signals and ignores them.
fn stops_gracefully(sandbox: &Sandbox, grace: u64, before_down: fn(&Sandbox) -> Result<()>) -> Result<()> {
    sandbox.start()?;
    let pre_stop = json!({"exec": {"command": ["/testbox", "write", "/proc/1/fd/1", "prestop\n"]}});
    let container = json!({"args": ["signals"], "lifecycle": {"preStop": pre_stop, "stopSignal": "SIGUSR1"}});
    start_pod(sandbox, "slow", json!({"terminationGracePeriodSeconds": grace, "os": {"name": "linux"}}), container)?;
    before_down(sandbox)?;
    let start = Instant::now();
    let down = sandbox.corten("down", NONE).output()?;
    assert!(down.code == 0 && !down.stderr.contains("warning"), "{}", down.all());
    assert!(start.elapsed().as_secs() >= grace, "killed after {:?}", start.elapsed());

    sandbox.start()?;
    wait_for(sandbox, "pod/slow", ".status.containerStatuses[0]['restartCount','ready']", "1 true")?;
    let log = sandbox.kubectl(["logs", "--previous", "slow"]).run()?;
    assert_contains(log.split_once("prestop").unwrap_or_default().1, "SIGUSR1");
    assert!(!log.contains("SIGTERM"), "{log}");
    sandbox.kubectl(["delete", "pod/slow", "--now"]).run().map(drop)
}

#[test]
fn pods_get_their_hook_signal_and_grace_period() {
    check(|sandbox| stops_gracefully(sandbox, 12, |_| Ok(())));
}

#[test]
fn pods_terminate_gracefully_after_corten_crashed() {
    check(|sandbox| stops_gracefully(sandbox, 3, Sandbox::kill));
}

#[test]
fn the_timeout_cuts_a_long_hook_short() {
    check(|sandbox| {
        sandbox.start()?;
        let container = json!({"lifecycle": {"preStop": {"sleep": {"seconds": 3000}}}});
        start_pod(sandbox, "slow", json!({"terminationGracePeriodSeconds": 3600}), container)?;
        assert_contains(&sandbox.corten("down", ["--timeout=1"]).output()?.stderr, "--timeout expired");
        assert_contains(&sandbox.corten("status", NONE).output()?.stdout, "No cluster runs here");
        Ok(())
    });
}
