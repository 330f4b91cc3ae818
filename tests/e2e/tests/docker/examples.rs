//! The applications in examples/, from their Dockerfiles to HTTP responses.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use corten_testkit::{Sandbox, eventually};

const TIMEOUT: Duration = Duration::from_secs(600);

#[test]
fn the_examples_are_built_deployed_and_fetched() -> Result<()> {
    let Some((images, sandbox)) = Sandbox::tool("CORTEN_BASE_IMAGES").zip(Sandbox::new()) else { return Ok(()) };
    for image in std::fs::read_dir(images)? {
        let import =
            [Path::new("import"), &image?.path(), Path::new("--data-dir"), &sandbox.data_dir()].map(Path::to_owned);
        sandbox.corten_image(import).timeout(TIMEOUT).run()?;
    }
    sandbox.start()?;
    for name in ["java-service", "spa"] {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples").join(name);
        sandbox.corten("build", ["-t", &format!("{name}:1")]).args([&directory]).timeout(TIMEOUT).run()?;
        sandbox.kubectl(["apply", "-f"]).args([directory.join("kubernetes.yaml")]).run()?;
        sandbox.kubectl(["rollout", "status", &format!("deployment/{name}")]).timeout(TIMEOUT).run()?;
    }

    let address = sandbox.kubectl(["get", "service", "spa", "-o", "jsonpath={.spec.clusterIP}"]).run()?;
    let get = |path: &str| sandbox.inside(["curl", "-fsS", "--noproxy", "*", &format!("http://{address}{path}")]).run();
    let page = eventually("the Service has an endpoint", Duration::from_secs(60), || get("/"))?;
    assert_eq!(get("/greeting")?, page);
    let script = page.split('"').find(|word| word.starts_with("/assets/main-")).context("the page has no script")?;
    assert!(get(script)?.contains("/api/greeting"));
    assert_eq!(get("/api/greeting")?, r#"{"message":"Hello from Java 17"}"#);
    Ok(())
}
