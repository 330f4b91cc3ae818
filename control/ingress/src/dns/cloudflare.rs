//! TXT records through the API of Cloudflare.

use bytes::Bytes;
use corten_oidc::{HttpClient, Remote};
use http::Method;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Record, TTL_SECONDS};
use crate::object::Fields;

const API: &str = "https://api.cloudflare.com/client/v4";

#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Cloudflare {
    api_token: String,
    /// Another server with the same API, and its CA certificates.
    url: Option<String>,
    ca: Option<String>,
}

impl Cloudflare {
    pub(super) fn validate(&self) -> Result<(), String> {
        let token = self.api_token.trim();
        if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("apiToken must be one word".to_owned());
        }
        self.remote().validate(&["https"]).map(drop)
    }

    pub(super) async fn change(&self, record: &Record, is_wanted: bool) -> Result<(), String> {
        let client = HttpClient::new(&self.remote())?;
        let origin = record.zone.origin();
        let zones = self.call(&client, Method::GET, &format!("/zones?name={origin}"), None).await?;
        let zone = zones[0]["id"].as_str().ok_or_else(|| format!("the token has no access to a zone {origin}"))?;
        let path = format!("/zones/{zone}/dns_records");
        let listed = format!("{path}?type=TXT&per_page=1000&name={}", record.name());
        let listed = self.call(&client, Method::GET, &listed, None).await?;
        let existing =
            listed.as_array().into_iter().flatten().find(|it| it.text("content").trim_matches('"') == record.value);
        match (existing, is_wanted) {
            (None, true) => {
                let content = format!("\"{}\"", record.value);
                let body = json!({"type": "TXT", "name": record.name(), "content": content, "ttl": TTL_SECONDS});
                self.call(&client, Method::POST, &path, Some(body)).await.map(drop)
            }
            (Some(existing), false) => {
                self.call(&client, Method::DELETE, &format!("{path}/{}", existing.text("id")), None).await.map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Returns the `result` of a response.
    async fn call(
        &self,
        client: &HttpClient,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, String> {
        let request = http::Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.remote().url.trim_end_matches('/')))
            .header(AUTHORIZATION, format!("Bearer {}", self.api_token.trim()))
            .header(CONTENT_TYPE, "application/json")
            .body(body.map_or_else(Bytes::new, |body| body.to_string().into()));
        let response = client.send(request.map_err(|error| error.to_string())?).await?;
        let document: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        if response.status().is_success() && document["success"] != false {
            return Ok(document["result"].clone());
        }
        Err(format!("Cloudflare returned {}: {:.200}", response.status(), document["errors"][0].text("message")))
    }

    fn remote(&self) -> Remote {
        Remote { url: self.url.clone().unwrap_or_else(|| API.to_owned()), ca: self.ca.clone(), address: None }
    }
}
