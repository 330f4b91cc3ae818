//! The debug logs of the agent and the API server, while a pod starts.

use anyhow::Result;
use corten_api::api::core::v1::Secret;
use serde_json::json;

use super::helpers::{create, one_machine, running, wait_for_pod};

const PASSWORD: &str = "correct-horse";
const PASSWORD_BASE64: &str = "Y29ycmVjdC1ob3JzZQ";

#[tokio::test(start_paused = true)]
async fn the_agents_debug_log_follows_a_pods_start() -> Result<()> {
    let log = log_of_a_pods_start("info,corten_agent=debug").await?;
    let steps = [
        "starting pod worker",
        "created sandbox",
        "network is ready",
        "mounted volumes",
        "FetchImage",
        "started container",
        "pod is running",
        "updated pod status",
    ];
    assert_steps(&log, "pod{name=default/web uid=", &steps);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_api_servers_debug_log_follows_a_request() -> Result<()> {
    let log = log_of_a_pods_start("info,corten_apiserver=debug").await?;
    let steps = [
        "received request",
        "checked authorization",
        "passed admission",
        "write completed",
        "responded code=201",
        "request failed reason=Invalid",
        "responded code=422",
    ];
    assert_steps(&log, "method=POST path=/api/v1/namespaces/default/secrets}", &steps);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_default_log_has_no_spans() -> Result<()> {
    let log = log_of_a_pods_start("info").await?;
    assert!(!log.is_empty() && !["DEBUG", "pod{", "request{"].iter().any(|text| log.contains(text)), "{log}");
    Ok(())
}

/// Creates a valid and an invalid Secret, and starts a pod that uses the first. Checks that their data is not logged.
async fn log_of_a_pods_start(filter: &str) -> Result<String> {
    let file = tempfile::NamedTempFile::new()?;
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false);
    let _guard = tracing::subscriber::set_default(subscriber.with_writer(file.reopen()?).finish());
    tracing::info!("the test begins");
    let (cluster, _machine) = one_machine().await?;
    let secrets = cluster.api::<Secret>("default");
    let secret =
        |key: &str| serde_json::from_value(json!({"metadata": {"name": "login"}, "stringData": {key: PASSWORD}}));
    secrets.create(&Default::default(), &secret("PASSWORD")?).await?;
    secrets.create(&Default::default(), &secret(&format!("{PASSWORD}?"))?).await.expect_err("the key is invalid");
    let mut spec = running("serve");
    spec["containers"][0]["envFrom"] = json!([{"secretRef": {"name": "login"}}]);
    create(&cluster, spec).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    let log = std::fs::read_to_string(file.path())?;
    assert!(!log.contains(PASSWORD) && !log.contains(PASSWORD_BASE64), "{log}");
    Ok(log)
}

/// Asserts that the lines of a span have these steps in order.
fn assert_steps(log: &str, span: &str, steps: &[&str]) {
    let mut lines = log.lines().filter(|line| line.contains(span));
    for step in steps {
        assert!(lines.any(|line| line.contains(step)), "no {step:?} in order in:\n{log}");
    }
}
