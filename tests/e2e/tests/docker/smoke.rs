//! The main paths, for the default test suite.

use anyhow::Result;

use crate::common::Host;

#[test]
fn a_dockerfile_runs_as_a_container_a_compose_service_and_a_deployment() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.write("Dockerfile", "FROM busybox\nWORKDIR /www\nRUN echo built > index.html\nCMD [\"httpd\", \"-f\"]\n")?;
    host.write("compose.yaml", "name: demo\nservices:\n  web: {build: ., image: app:1, init: true}\n")?;
    host.sh("docker compose up --build --wait")?;
    let fetch = "until wget -qO- http://web 2>/dev/null; do sleep 0.1; done";
    assert_eq!(host.sh(&format!("docker run --rm --network demo_default busybox sh -c '{fetch}'"))?, "built");
    assert_eq!(host.sh("docker compose down; docker ps -aq; docker network ls -qf name=demo")?, "");

    host.sandbox.corten("build", ["-t", "app:2"]).args([host.work_dir()]).run()?;
    host.sandbox.kubectl(["create", "deployment", "app", "--image=app:2"]).run()?;
    host.sandbox.kubectl(["rollout", "status", "deployment/app"]).run()?;
    assert_eq!(host.sandbox.kubectl(["exec", "deployment/app", "--", "cat", "index.html"]).run()?, "built\n");
    Ok(())
}
