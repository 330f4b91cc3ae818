//! Requests to a registry that store nothing: login checks, tag lists and manifest descriptions.

use reqwest::header::LINK;
use serde_json::Value;

use crate::content::{MAX_DOCUMENT_BYTES, digest_hex, digest_of, media_type};
use crate::error::{Error, Result};
use crate::failure::read_body;
use crate::reference::ImageRef;
use crate::{Client, Failover, Failure, Login, Registries, STALL_TIMEOUT};

const MAX_TAGS: usize = 100_000;

/// The manifest or index that a registry has for a name.
#[derive(Clone, Debug)]
pub struct RemoteManifest {
    /// Its media type.
    pub media_type: String,
    /// Its digest.
    pub digest: String,
    /// Its size in bytes.
    pub size: usize,
    /// The OCI platform objects of its images.
    pub platforms: Vec<Value>,
}

impl Registries {
    /// Checks that a registry (`HOST` or `HOST:PORT`) accepts credentials.
    pub async fn check_login(self, host: &str, login: &Login) -> Result<()> {
        let failed = |why| Error::Registry { action: format!("log in to {host}"), why };
        let invalid = || Error::InvalidName { name: host.to_owned(), why: "expected HOST or HOST:PORT".to_owned() };
        let name = ImageRef::on_registry(host).ok_or_else(invalid)?;
        let origins = self.with_login(host, login).origins(&name).map_err(failed)?;
        let clients = origins.into_iter().map(|origin| Client::new(origin, STALL_TIMEOUT));
        let clients = clients.collect::<Result<Vec<_>, _>>().map_err(failed)?;
        Box::pin(Failover::new(&clients).run(Client::ping)).await.map_err(failed)
    }

    /// Lists the tags in the repository of `name`.
    pub async fn tags(&self, name: &ImageRef) -> Result<Vec<String>> {
        let failed = |why| Error::Registry {
            action: format!("list the tags of {}", name.familiar_repository()),
            why: self.explain(why),
        };
        let clients = self.clients(name, None, STALL_TIMEOUT).await.map_err(failed)?;
        Box::pin(Failover::new(&clients).run(list_tags)).await.map_err(failed)
    }

    /// Describes the manifest or index that a name refers to.
    pub async fn describe(&self, name: &ImageRef) -> Result<RemoteManifest> {
        let failed = |why| Error::Registry { action: format!("inspect {name}"), why: self.explain(why) };
        let clients = self.clients(name, None, STALL_TIMEOUT).await.map_err(failed)?;
        Box::pin(Failover::new(&clients).run(|client| describe(client, name.version()))).await.map_err(failed)
    }
}

async fn list_tags(client: &Client) -> Result<Vec<String>, Failure> {
    let mut tags: Vec<String> = Vec::new();
    while tags.len() <= MAX_TAGS {
        let response = client.tags(tags.last().map(String::as_str)).await?;
        let has_more = response.headers().contains_key(LINK);
        let page = parse(&read_body(response, MAX_DOCUMENT_BYTES).await?)?;
        let before = tags.len();
        let names = page["tags"].as_array().into_iter().flatten().filter_map(Value::as_str);
        tags.extend(names.filter(|tag| crate::reference::is_tag(tag)).map(str::to_owned));
        if !has_more || tags.len() == before {
            return Ok(tags);
        }
    }
    Err(Failure::permanent(format!("it has more than {MAX_TAGS} tags")))
}

async fn describe(client: &Client, version: &str) -> Result<RemoteManifest, Failure> {
    let content = client.manifest(version).await?;
    let document = parse(&content)?;
    let mut platforms: Vec<Value> = Vec::new();
    if let Some(entries) = document["manifests"].as_array() {
        platforms.extend(entries.iter().filter_map(|entry| entry.get("platform").cloned()));
    } else if let Some(digest) = document["config"]["digest"].as_str().filter(|digest| digest_hex(digest).is_ok()) {
        // The config of an artifact need not be JSON.
        let config = parse(&read_body(client.blob(digest, 0).await?, MAX_DOCUMENT_BYTES).await?).unwrap_or_default();
        let fields = ["architecture", "os", "os.version", "os.features", "variant"].into_iter();
        let platform: serde_json::Map<_, _> =
            fields.filter_map(|key| Some((key.to_owned(), config.get(key)?.clone()))).collect();
        platforms.extend((!platform.is_empty()).then_some(platform.into()));
    }
    let media_type = media_type(&document).to_owned();
    Ok(RemoteManifest { media_type, digest: digest_of(&content), size: content.len(), platforms })
}

fn parse(content: &[u8]) -> Result<Value, Failure> {
    serde_json::from_slice(content).map_err(|error| Failure::permanent(format!("the response is not JSON: {error}")))
}
