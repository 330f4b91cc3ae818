//! The credentials that `docker login` has stored, in `config.json` or with a credential helper.

use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

/// Docker Hub's key in `config.json` and in helpers.
const DOCKER_HUB_KEY: &str = "https://index.docker.io/v1/";

/// Returns the credentials for a registry (`HOST` or `HOST:PORT`), as the object that `X-Registry-Auth` encodes.
pub fn find(registry: &str) -> Result<Option<Value>> {
    let configured = std::env::var_os("DOCKER_CONFIG").filter(|path| !path.is_empty()).map(PathBuf::from);
    match configured.or_else(|| Some(std::env::home_dir()?.join(".docker"))) {
        Some(directory) => find_in(&directory.join("config.json"), registry),
        None => Ok(None),
    }
}

fn find_in(path: &Path, registry: &str) -> Result<Option<Value>> {
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.with_context(|| format!("cannot read {}", path.display()))?,
    };
    if bytes.trim_ascii().is_empty() {
        return Ok(None);
    }
    let config: Value = serde_json::from_slice(&bytes).with_context(|| format!("{} is not valid", path.display()))?;
    let key = if registry == "docker.io" { DOCKER_HUB_KEY } else { registry };
    let helper = config["credHelpers"][key].as_str().or(config["credsStore"].as_str());
    if let Some(helper) = helper.filter(|helper| !helper.is_empty()) {
        return ask_helper(&format!("docker-credential-{helper}"), key);
    }
    let mut entries = config["auths"].as_object().into_iter().flatten();
    let by_host = || entries.find(|(known, _)| host(known) == host(key)).map(|(_, entry)| entry);
    Ok(config["auths"].get(key).or_else(by_host).cloned())
}

/// Old clients stored URLs as keys.
fn host(key: &str) -> &str {
    let rest = key.split_once("://").map_or(key, |(_, rest)| rest);
    rest.split('/').next().unwrap_or(rest)
}

fn ask_helper(program: &str, server: &str) -> Result<Option<Value>> {
    ensure!(!program.contains('/'), "invalid credential helper {program:?}");
    let child = Command::new(program).arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut child = child.with_context(|| format!("cannot run {program}, which Docker's config.json names"))?;
    if let Some(mut input) = child.stdin.take() {
        // A helper that exits early explains that in its output.
        let _ = input.write_all(server.as_bytes());
    }
    let output = child.wait_with_output().with_context(|| format!("cannot run {program}"))?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stdout);
        if message.contains("credentials not found") {
            return Ok(None);
        }
        bail!("{program} failed: {:.200}", message.trim());
    }
    let found: Value =
        serde_json::from_slice(&output.stdout).with_context(|| format!("invalid output of {program}"))?;
    Ok(Some(match found["Username"].as_str() {
        Some("<token>") => json!({"identitytoken": found["Secret"]}),
        username => json!({"username": username, "password": found["Secret"]}),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_found_by_host_and_port() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.json");
        assert_eq!(find_in(&path, "a.test").unwrap(), None);
        let auths =
            json!({DOCKER_HUB_KEY: {"auth": "hub"}, "https://a.test/v1/": {"auth": "a"}, "b.test:5000": {"auth": "b"}});
        std::fs::write(&path, json!({"auths": auths}).to_string()).unwrap();
        for (registry, expected) in
            [("docker.io", Some("hub")), ("a.test", Some("a")), ("b.test:5000", Some("b")), ("b.test", None)]
        {
            assert_eq!(find_in(&path, registry).unwrap(), expected.map(|auth| json!({"auth": auth})), "{registry}");
        }
    }
}
