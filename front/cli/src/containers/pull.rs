//! Pulls an image through the daemon, with one line on standard error for each step.

use anyhow::{Result, bail};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE;
use serde_json::Value;

use crate::{Client, credentials};

pub(super) async fn pull(client: &Client, image: &str) -> Result<()> {
    let mut request = client.post("/images/create").query("fromImage", image);
    if !image.rsplit('/').next().is_some_and(|last| last.contains(':')) {
        // No tag would mean all tags.
        request = request.query("tag", "latest");
    }
    match credentials::find(registry(image)) {
        Ok(Some(login)) => request = request.header("x-registry-auth", &URL_SAFE.encode(login.to_string())),
        Ok(None) => {}
        Err(error) => eprintln!("warning: pulling without Docker's credentials: {error:#}"),
    }
    let mut response = request.send().await?;
    while let Some(line) = response.next_json::<Value>().await? {
        match (line["error"].as_str(), line["id"].as_str(), line["status"].as_str()) {
            (Some(error), ..) => bail!("{error}"),
            _ if line.get("progress").is_some() => {}
            (_, Some(id), Some(status)) => eprintln!("{id}: {status}"),
            (_, None, Some(status)) => eprintln!("{status}"),
            _ => {}
        }
    }
    Ok(())
}

fn registry(image: &str) -> &str {
    let first = image.split_once('/').map(|(first, _)| first);
    first.filter(|first| *first == "localhost" || first.contains(['.', ':'])).unwrap_or("docker.io")
}
