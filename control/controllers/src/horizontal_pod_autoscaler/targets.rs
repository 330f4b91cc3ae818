//! Scale targets: any kind with a `scale` subresource, resolved through API discovery.

use corten_client::error_message;
use http::Request;
use kube::Client;
use serde_json::{Value, json};

use crate::discovery::root_path;

/// The `scale` subresource of a target.
#[derive(Clone, Debug)]
pub(super) struct Scale {
    path: String,
    version: Value,
    pub(super) spec_replicas: i32,
    pub(super) status_replicas: i32,
    /// The serialized label selector; empty if there is none.
    pub(super) selector: String,
}

impl Scale {
    /// Fetches the scale of a target.
    pub(super) async fn fetch(
        client: &Client,
        namespace: &str,
        version: &str,
        kind: &str,
        name: &str,
    ) -> Result<Self, String> {
        let resource = resource_of(client, version, kind).await?;
        let path = format!("{}/namespaces/{namespace}/{resource}/{name}/scale", root_path(version));
        let scale = get(client, &path).await.map_err(|error| error_message(&error))?;
        let number = |value: &Value| value.as_i64().and_then(|number| i32::try_from(number).ok()).unwrap_or(0);
        Ok(Self {
            path,
            version: scale["metadata"]["resourceVersion"].clone(),
            spec_replicas: number(&scale["spec"]["replicas"]),
            status_replicas: number(&scale["status"]["replicas"]),
            selector: scale["status"]["selector"].as_str().unwrap_or_default().to_owned(),
        })
    }

    /// Sets the replica count, unless the scale has changed since it was fetched.
    pub(super) async fn set(&self, client: &Client, replicas: i32) -> Result<(), String> {
        let patch = json!({"metadata": {"resourceVersion": self.version}, "spec": {"replicas": replicas}});
        let request = Request::patch(&self.path)
            .header("content-type", "application/merge-patch+json")
            .body(patch.to_string().into_bytes())
            .map_err(|error| error.to_string())?;
        client.request::<Value>(request).await.map(drop).map_err(|error| error_message(&error))
    }
}

/// Returns the resource name (plural) of a kind.
pub(super) async fn resource_of(client: &Client, version: &str, kind: &str) -> Result<String, String> {
    let list = get(client, &root_path(version)).await.map_err(|error| error_message(&error))?;
    let is_match = |resource: &&Value| {
        resource["kind"] == kind && resource["name"].as_str().is_some_and(|name| !name.contains('/'))
    };
    let found = list["resources"].as_array().into_iter().flatten().find(is_match);
    let name = found.and_then(|resource| resource["name"].as_str()).map(str::to_owned);
    name.ok_or_else(|| format!("no matches for kind {kind:?} in version {version:?}"))
}

/// Gets a path as JSON.
pub(super) async fn get(client: &Client, path: &str) -> Result<Value, kube::Error> {
    let request = Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError)?;
    client.request(request).await
}

/// Percent-encodes a query value or a path segment.
pub(super) fn percent_encode(text: &str) -> String {
    let mut all = String::new();
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => all.push(char::from(byte)),
            _ => all += &format!("%{byte:02X}"),
        }
    }
    all
}
