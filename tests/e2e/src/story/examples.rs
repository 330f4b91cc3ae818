//! The applications in examples/, from their Dockerfiles to HTTP responses.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_testkit::{Sandbox, eventually};

const TIMEOUT: Duration = Duration::from_secs(600);
const NAMES: [&str; 2] = ["java-service", "spa"];

fn directory(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples").join(name)
}

pub(super) fn import(sandbox: &Sandbox) -> Result<String> {
    let images = Sandbox::tool("CORTEN_BASE_IMAGES").context("the base images are missing")?;
    let mut output = String::new();
    for image in std::fs::read_dir(images)? {
        let import =
            sandbox.corten_image(["import"]).args([&image?.path(), Path::new("--data-dir"), &sandbox.data_dir()]);
        output += &import.timeout(TIMEOUT).run()?;
    }
    Ok(output)
}

pub(super) fn build(sandbox: &Sandbox) -> Result<String> {
    let build = |name: &str| {
        let build = sandbox.corten("build", ["--quiet", "-t", &format!("{name}:1")]).args([directory(name)]);
        Ok(format!("{name}:1 {}", build.timeout(TIMEOUT).run()?))
    };
    NAMES.into_iter().map(build).collect()
}

pub(super) fn deploy(sandbox: &Sandbox) -> Result<String> {
    let mut output = String::new();
    for name in NAMES {
        output += &sandbox.kubectl(["apply", "-f"]).args([directory(name).join("kubernetes.yaml")]).run()?;
        sandbox.kubectl(["rollout", "status", &format!("deployment/{name}")]).timeout(TIMEOUT).run()?;
    }
    Ok(output)
}

pub(super) fn fetch(sandbox: &Sandbox) -> Result<String> {
    let address = sandbox.kubectl(["get", "service", "spa", "-o", "jsonpath={.spec.clusterIP}"]).run()?;
    let get = |path: &str| sandbox.inside(["curl", "-fsS", "--noproxy", "*", &format!("http://{address}{path}")]).run();
    let page = eventually("the Service has an endpoint", Duration::from_secs(60), || get("/"))?;
    ensure!(get("/greeting")? == page, "a route of the application must lead to its page");
    let script = page.split('"').find(|word| word.starts_with("/assets/main-")).context("the page has no script")?;
    ensure!(get(script)?.contains("/api/greeting"), "the script does not call the API");
    let greeting = get("/api/greeting")?;
    ensure!(greeting == r#"{"message":"Hello from Java 17"}"#, "{greeting}");
    Ok(greeting)
}

pub(super) fn delete(sandbox: &Sandbox) -> Result<String> {
    let delete = |name| {
        sandbox.kubectl(["delete", "--cascade=foreground", "-f"]).args([directory(name).join("kubernetes.yaml")]).run()
    };
    NAMES.into_iter().map(delete).collect()
}
