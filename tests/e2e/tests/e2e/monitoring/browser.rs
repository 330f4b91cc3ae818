//! Runs the dashboard's Playwright tests in Chromium against a server, `node-1`, and a worker, `node-2`.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::time::Duration;
use std::{env, fs};

use anyhow::Result;
use corten_e2e::docker::Host;
use corten_testkit::Sandbox;

const WEB: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../front/dashboard/web");
const TIMEOUT: Duration = Duration::from_secs(15 * 60);

#[test]
fn the_main_views_and_actions_work() -> Result<()> {
    playwright("--output=test-results/main --grep=@main")
}

/// `CORTEN_PLAYWRIGHT_ARGS` can select some, for example with the name of one file.
#[test]
fn long_playwright_tests_pass() -> Result<()> {
    let selection = env::var_os("CORTEN_PLAYWRIGHT_ARGS").unwrap_or_default();
    playwright(&format!("--output=test-results/all {}", selection.display()))
}

fn playwright(arguments: &str) -> Result<()> {
    let Some(chromium) = Sandbox::tool("CORTEN_CHROMIUM") else { return Ok(()) };
    let Some((host, lan)) = Host::start_with_worker()? else { return Ok(()) };
    let (server, worker) = (&host.sandbox, &lan.hosts[0]);
    server.import("v2")?;
    let bin = server.dir().join("bin");
    fs::create_dir(&bin)?;
    symlink(server.program(), bin.join("corten"))?;
    // A bare name is found on the PATH.
    if server.kubectl_program().is_absolute() {
        symlink(server.kubectl_program(), bin.join("kubectl"))?;
    }
    for (name, verb) in [("disconnect-worker", "add"), ("reconnect-worker", "del")] {
        fs::write(bin.join(name), format!("#!/bin/sh\nexec ip route {verb} unreachable {}\n", worker.address()))?;
        fs::set_permissions(bin.join(name), fs::Permissions::from_mode(0o755))?;
    }
    let inherited = env::var_os("PATH").unwrap_or_default();
    let path = env::join_paths([bin, host.tools.join("bin")].into_iter().chain(env::split_paths(&inherited)))?;
    let output = host
        .program([Path::new("npm"), Path::new("--prefix"), Path::new(WEB)])
        .args(["run", "e2e", "--"])
        .args(arguments.split_whitespace())
        .env("PATH", path)
        .env("CORTEN_CHROMIUM", chromium)
        .timeout(TIMEOUT)
        .run()?;
    println!("{output}");
    Ok(())
}
