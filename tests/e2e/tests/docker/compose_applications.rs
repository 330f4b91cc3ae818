//! The applications in `applications/`, made of Debian's packages, on two nodes.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use corten_testkit::{Lan, Program, Sandbox, eventually};
use serde_json::Value;

use crate::common::Host;
use crate::compose_cluster::compose;

const APPLICATIONS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/applications");
const TIMEOUT: Duration = Duration::from_secs(300);

/// Starts a cluster with the files and the packages of an application.
fn start(application: &str) -> Result<Option<(Host, Lan)>> {
    let Some(images) = Sandbox::tool("CORTEN_APPLICATION_IMAGES") else { return Ok(None) };
    let Some((host, lan)) = Host::start_with_worker()? else { return Ok(None) };
    let import = host.sandbox.corten_image([Path::new("import"), &images.join(application)]);
    import.args(["--data-dir"]).args([host.sandbox.data_dir()]).timeout(TIMEOUT).run()?;
    host.program(["cp", "-r", &format!("{APPLICATIONS}/{application}/."), "."]).run()?;
    Ok(Some((host, lan)))
}

/// Requests a path from another machine, through the worker.
fn curl(lan: &Lan, path: &str) -> Program {
    lan.outside.inside(["curl", "-sS", "--fail-with-body", &format!("http://{}:8000{path}", lan.hosts[0].address())])
}

#[test]
fn wordpress_installs_updates_and_keeps_its_data() -> Result<()> {
    let Some((host, lan)) = start("wordpress")? else { return Ok(()) };
    let up = |release: &str, connections: &str| {
        let up = compose(&host, &["up", "--wait", "--build"]).env("PASSWORD", "secret");
        up.env("RELEASE", release).env("CONNECTIONS", connections).timeout(TIMEOUT).run()
    };
    up("1", "50")?;
    let form = "weblog_title=Garden&user_name=admin&admin_password=a&admin_password2=a&pw_weak=1&admin_email=admin@example.com";
    let page = curl(&lan, "/wp-admin/install.php?step=2").args(["-d", form]).run()?;
    ensure!(page.contains("WordPress has been installed"), "{page}");
    compose(
        &host,
        &["exec", "-u", "www-data", "php", "sh", "-c", "echo photo > /var/www/html/wp-content/uploads/a.txt"],
    )
    .run()?;
    let check = |release: &str| {
        let site = curl(&lan, "/?rest_route=/").args(["-i"]).run()?;
        ensure!(site.contains(r#""name":"Garden""#) && site.contains(&format!("X-Release: {release}")), "{site:.2000}");
        ensure!(curl(&lan, "/wp-content/uploads/a.txt").run()? == "photo\n");
        Ok(())
    };
    check("1")?;
    up("2", "60")?;
    check("2")?;
    compose(&host, &["rollback"]).run()?;
    check("1")?;
    compose(&host, &["down"]).run()?;
    up("2", "60")?;
    check("2")
}

#[test]
fn prometheus_finds_its_exporter_and_keeps_its_samples() -> Result<()> {
    let Some((host, lan)) = start("prometheus")? else { return Ok(()) };
    let up = |retention: &str| compose(&host, &["up", "--wait"]).env("RETENTION", retention).timeout(TIMEOUT).run();
    // The time and the value of a sample.
    let sample = |time: &str| {
        eventually("there is a sample", TIMEOUT, || {
            let response = curl(&lan, &format!("/api/v1/query?query=node_memory_MemTotal_bytes&time={time}")).run()?;
            let sample = serde_json::from_str::<Value>(&response)?["data"]["result"][0]["value"].clone();
            ensure!(sample.is_array(), "{response}");
            Ok(sample)
        })
    };
    up("1d")?;
    let first = sample("")?;
    up("2d")?;
    assert_eq!(sample(&first[0].to_string())?, first);
    assert!(curl(&lan, "/api/v1/status/flags").run()?.contains(r#""storage.tsdb.retention.time":"2d""#));
    Ok(())
}
