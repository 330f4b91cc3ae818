//! Sends the requests of one topic to one server.

use std::time::{Duration, Instant};

use anyhow::Result;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corten_pki::Pki;
use corten_testkit::Sandbox;
use http::Request;
use http::header::{CONTENT_TYPE, USER_AGENT, WARNING};
use serde_json::{Value, json};

use super::case::Case;
use super::normalize::normalize;
use super::webhook::Webhook;
use crate::servers::{Api, block_on};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
const EVENTUALLY_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CACHE_NOT_READY: &str = "storage is (re)initializing";

struct Session {
    api: Api,
    webhook: Webhook,
    /// The webhook's CA certificate in base64.
    ca_bundle: String,
    /// The API version in which the server has MutatingAdmissionPolicy.
    policy_version: &'static str,
    /// The metadata of the last response that had a resource version.
    metadata: Value,
}

/// Returns the normalized response to each request.
pub(super) fn run(server: &Sandbox, pki: &Pki, policy_version: &'static str, cases: &[Case]) -> Result<Vec<Value>> {
    block_on(server, async || {
        let mut session = Session {
            api: Api::new(server, REQUEST_TIMEOUT).await?,
            webhook: Webhook::start(pki).await?,
            ca_bundle: BASE64_STANDARD.encode(pki.ca_pem()),
            policy_version,
            metadata: Value::Null,
        };
        let mut responses = Vec::new();
        for case in cases {
            let mut response = session.respond(case).await;
            normalize(&mut response);
            responses.push(response);
        }
        Ok(responses)
    })
}

impl Session {
    async fn respond(&mut self, case: &Case) -> Value {
        let deadline = Instant::now() + EVENTUALLY_TIMEOUT;
        loop {
            let response = self.send(case).await.unwrap_or_else(|error| json!({"error": format!("{error:#}")}));
            // While kube-apiserver fills the watch cache of a new resource, it asks clients to send the request again.
            let is_postponed = response["code"] == 429 && response["body"]["message"] == CACHE_NOT_READY;
            let is_final = !is_postponed && (case.eventually.is_none() || case.is_met_by(&response));
            if is_final || Instant::now() > deadline {
                if response["body"]["metadata"]["resourceVersion"].is_string() {
                    self.metadata = response["body"]["metadata"].clone();
                }
                return response;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn send(&self, case: &Case) -> Result<Value> {
        let mut request =
            Request::builder().method(&case.method).uri(self.substitute(&case.path)).header(USER_AGENT, "test");
        for (name, value) in &case.headers {
            request = request.header(name, value);
        }
        let response = self.api.exchange(request.body(self.substitute(&case.body).into_bytes())?).await?;
        let header = |name| -> Vec<_> {
            response.headers().get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes())).collect()
        };
        Ok(json!({
            "code": response.status().as_u16(),
            "warnings": header(WARNING),
            "body": decode(response.body(), &header(CONTENT_TYPE).concat()),
            "reviews": self.webhook.take_reviews(),
        }))
    }

    /// Replaces the variables whose values depend on the server.
    fn substitute(&self, text: &str) -> String {
        let text = text.replace("$caBundle", &self.ca_bundle).replace("$policyVersion", self.policy_version);
        ["resourceVersion", "uid", "continue"].iter().fold(text, |text, field| {
            text.replace(&format!("${field}"), self.metadata[field].as_str().unwrap_or_default())
        })
    }
}

/// Decodes JSON, YAML or the events of a watch. Anything else is text.
fn decode(body: &[u8], content_type: &str) -> Value {
    let text = String::from_utf8_lossy(body);
    let decoded = if content_type == "application/yaml" {
        serde_saphyr::from_str(&text).ok()
    } else {
        let events = || text.lines().map(|line| serde_json::from_str::<Value>(line).ok()).collect();
        serde_json::from_str(&text).ok().or_else(events)
    };
    decoded.unwrap_or_else(|| text.into())
}
