//! Invalid manifests and failing pods.

use anyhow::{Result, ensure};
use corten_testkit::{Sandbox, eventually};

use crate::cluster::{self, TIMEOUT, kubectl};

pub(super) fn manifest(sandbox: &Sandbox) -> Result<String> {
    let refused = |name: &str| sandbox.kubectl(["apply", "-f"]).args([cluster::manifest(name)]).fail();
    let unknown = refused("unknown-field.yaml")?;
    ensure!(unknown.contains("unknown field \"spec.replicaz\""), "{unknown}");
    let wrong = refused("wrong-values.yaml")?;
    for expected in [
        "The Deployment \"mistake\" is invalid:",
        "spec.replicas: Invalid value: -1: must be greater than or equal to 0",
        "spec.template.spec.containers[0].name: Invalid value: \"Not_A_Label\"",
        "`selector` does not match template `labels`",
    ] {
        ensure!(wrong.contains(expected), "{expected} is missing in\n{wrong}");
    }
    let created = sandbox.kubectl(["-n", "demo", "get", "deployment", "mistake"]).fail()?;
    ensure!(created.contains("deployments.apps \"mistake\" not found"), "{created}");
    Ok(format!("{}\n{}", unknown.trim(), wrong.trim()))
}

/// Waits for the pod's READY and STATUS columns to show each of `states` in turn, then for `describe` to contain all of
/// `described`. Deletes the pod afterwards.
fn expect_states(sandbox: &Sandbox, pod: &str, states: &[&str], described: &[&str]) -> Result<String> {
    for state in states {
        eventually(state, TIMEOUT * 2, || {
            let output = kubectl(sandbox, &["get", "pod", pod, "--no-headers"])?;
            let columns: Vec<&str> = output.split_whitespace().skip(1).take(2).collect();
            ensure!(columns.join(" ") == *state, "{output}");
            Ok(())
        })?;
    }
    let text = eventually("describe shows it", TIMEOUT, || {
        let text = kubectl(sandbox, &["describe", "pod", pod])?;
        for expected in described {
            ensure!(text.contains(expected), "{expected} is missing in\n{text}");
        }
        Ok(text)
    })?;
    kubectl(sandbox, &["delete", "pod", pod])?;
    let last = described.last().copied().unwrap_or_default();
    Ok(text.lines().find(|line| line.contains(last)).unwrap_or_default().trim().to_owned())
}

pub(super) fn image(sandbox: &Sandbox) -> Result<String> {
    cluster::apply(sandbox, "no-image.yaml")?;
    let events =
        ["Failed to pull image \"localhost/does-not-exist:v1\"", "Error: ErrImagePull", "Back-off pulling image"];
    expect_states(sandbox, "no-image", &["0/1 ErrImagePull", "0/1 ImagePullBackOff"], &events)
}

pub(super) fn probe(sandbox: &Sandbox) -> Result<String> {
    cluster::apply(sandbox, "never-ready.yaml")?;
    let event = "Readiness probe failed: HTTP probe failed with statuscode: 404";
    expect_states(sandbox, "never-ready", &["0/1 Running"], &["Unhealthy", event])
}

pub(super) fn crash(sandbox: &Sandbox) -> Result<String> {
    cluster::apply(sandbox, "crashing.yaml")?;
    let described = ["Exit Code:    3", "Back-off restarting failed container"];
    expect_states(sandbox, "crashing", &["0/1 CrashLoopBackOff"], &described)
}
