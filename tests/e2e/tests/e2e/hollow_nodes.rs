//! Hollow nodes alongside a real node.

use std::time::Duration;

use anyhow::{Result, ensure};
use corten_testkit::{Sandbox, eventually};
use serde_json::json;

/// Timeout sized for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn hollow_nodes_join_a_cluster_and_run_pods() {
    let Some(sandbox) = Sandbox::new() else { return };
    if let Err(error) = join(&sandbox) {
        panic!("{error:?}\n{}", sandbox.log());
    }
}

fn join(sandbox: &Sandbox) -> Result<()> {
    sandbox.start()?;
    let (dir, output) = (sandbox.dir().join("hollow"), sandbox.dir().join("hollow.log"));
    let program = sandbox.inside([sandbox.program()]).args(["hollow", "--nodes", "40", "--memory", "2Gi"]);
    let program = program.args(["--kubeconfig".as_ref(), sandbox.kubeconfig().as_os_str()]);
    let fleet = sandbox.in_background(&program.args(["--data-dir".as_ref(), dir.as_os_str()]), &output)?;
    eventually("all hollow nodes are Ready", TIMEOUT, || {
        let log = std::fs::read_to_string(&output)?;
        ensure!(log.starts_with("40 hollow nodes are Ready"), "{log}");
        Ok(())
    })?;
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": {
        "replicas": 80, "selector": {"matchLabels": {"app": "web"}},
        "template": {"metadata": {"labels": {"app": "web"}}, "spec": {
            "nodeSelector": {"corten.dev/hollow": "true"}, "containers": [{"name": "c", "image": "does-not-matter"}],
        }},
    }});
    sandbox.kubectl(["apply", "-f", "-"]).input(deployment.to_string()).run()?;
    sandbox.kubectl(["rollout", "status", "deployment/web", "--timeout=60s"]).timeout(TIMEOUT * 2).run()?;
    // The node watches each of these Secrets, which takes more streams than one connection has.
    let secret = |number| json!({"secretRef": {"name": format!("secret-{number}"), "optional": true}});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "many"}, "spec": {
        "nodeSelector": {"corten.dev/hollow": "true"},
        "containers": [{"name": "c", "image": "does-not-matter", "envFrom": (0..300).map(secret).collect::<Vec<_>>()}],
    }});
    sandbox.kubectl(["create", "-f", "-"]).input(pod.to_string()).run()?;
    sandbox.kubectl(["wait", "--for=condition=Ready", "pod/many", "--timeout=60s"]).timeout(TIMEOUT * 2).run()?;
    ensure!(fleet.is_running()?, "{}", std::fs::read_to_string(&output)?);
    Ok(())
}
