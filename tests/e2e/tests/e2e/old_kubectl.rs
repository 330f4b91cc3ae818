//! kubectl 1.20 from Debian 12, which uses SPDY instead of WebSocket and requests older APIs.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, kubectl, manifest};
use corten_testkit::{Sandbox, eventually};

#[test]
fn kubectl_1_20_works() {
    let Some(sandbox) = Sandbox::with_old_kubectl() else { return };
    if let Err(error) = common_commands(&sandbox) {
        panic!("{error:?}");
    }
}

fn common_commands(sandbox: &Sandbox) -> Result<()> {
    sandbox.start()?;
    let output = sandbox.kubectl(["version"]).run()?;
    ensure!(output.contains("GitVersion:\"v1.20") || output.contains("Minor:\"20\""), "not kubectl 1.20: {output}");
    sandbox.import("v1")?;
    let output = sandbox.kubectl(["apply", "-f"]).args([manifest("web.yaml")]).run()?;
    ensure!(output.lines().all(|line| line.ends_with(" created")), "{output}");
    kubectl(sandbox, &["rollout", "status", "deployment/web", "--timeout=30s"])?;
    kubectl(sandbox, &["wait", "--for=condition=Ready", "pod/client", "--timeout=30s"])?;
    let output = kubectl(sandbox, &["get", "all"])?;
    for expected in ["pod/client", "service/web", "deployment.apps/web", "replicaset.apps/web-"] {
        ensure!(output.contains(expected), "{expected} is missing in\n{output}");
    }
    let output = kubectl(sandbox, &["logs", "deployment/web"])?;
    ensure!(output.contains("testbox v1 on web-"), "{output}");
    exec(sandbox)?;
    port_forward(sandbox)
}

fn exec(sandbox: &Sandbox) -> Result<()> {
    let program = sandbox.kubectl(["-n", "demo", "exec", "-it", "client", "--", "/testbox", "shell"]).in_terminal();
    let output = program.input("tty\nhostname\nexit 7\n").output()?;
    ensure!(output.stdout.contains("a terminal") && output.stdout.contains("client"), "{}", output.all());
    ensure!(output.code == 7, "exit code {}, not 7: {}", output.code, output.all());
    let piped = sandbox.kubectl(["-n", "demo", "exec", "-i", "client", "--", "/testbox", "cat-stdin"]);
    let text = "x".repeat(200_000);
    ensure!(piped.input(text.clone()).run()? == text, "200 kB piped through cat came back changed");
    let missing = sandbox.kubectl(["-n", "demo", "exec", "client", "--", "/nothing"]).timeout(Duration::from_secs(20));
    missing.fail().map(drop)
}

fn port_forward(sandbox: &Sandbox) -> Result<()> {
    let file = sandbox.dir().join("port-forward");
    let _forward = sandbox.kubectl_in_background(["-n", "demo", "port-forward", "service/web", "18080:80"], &file)?;
    let response = eventually("the forwarded port responds", TIMEOUT, || {
        sandbox.testbox(["get", "http://127.0.0.1:18080/through", "5"]).run()
    })
    .with_context(|| fs::read_to_string(&file).unwrap_or_default())?;
    ensure!(response.lines().count() == 5 && response.contains("GET /through"), "{response}");
    Ok(())
}
