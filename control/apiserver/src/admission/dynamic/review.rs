//! The AdmissionReview protocol: encodes requests and verifies responses.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use corten_api::status::Status;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::known_reason;
use super::subject::View;

const V1: &str = "admission.k8s.io/v1";
const V1_BETA1: &str = "admission.k8s.io/v1beta1";
const KIND: &str = "AdmissionReview";
/// Maximum length of a webhook's message; the rest is cut off.
const MAX_MESSAGE_BYTES: usize = 64 << 10;

/// One exchange with a webhook.
pub(super) struct Review {
    pub(super) api_version: &'static str,
    pub(super) uid: String,
    pub(super) is_mutating: bool,
}

/// A verified response.
pub(super) struct Verdict {
    /// The webhook's status, if it denied the request.
    pub(super) denial: Option<Denial>,
    /// JSON patch operations; empty if the webhook changes nothing.
    pub(super) patch: Vec<Value>,
    pub(super) warnings: Vec<String>,
    pub(super) audit_annotations: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
pub(super) struct Denial {
    code: Option<i32>,
    reason: Option<String>,
    message: Option<String>,
    details: Option<serde_json::Map<String, Value>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ResponseEnvelope {
    api_version: Option<String>,
    kind: Option<String>,
    response: Option<Response>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    uid: Option<String>,
    allowed: Option<bool>,
    status: Option<Denial>,
    patch: Option<String>,
    patch_type: Option<String>,
    warnings: Option<Vec<String>>,
    audit_annotations: Option<BTreeMap<String, String>>,
}

/// Returns the API version for the first of a webhook's `admissionReviewVersions` that is supported.
pub(super) fn negotiate(versions: &[String]) -> &'static str {
    let first = versions.iter().find(|version| ["v1", "v1beta1"].contains(&version.as_str()));
    if first.is_some_and(|version| version == "v1beta1") { V1_BETA1 } else { V1 }
}

impl Review {
    pub(super) fn encode(&self, view: &View) -> Result<Bytes, String> {
        #[derive(Serialize)]
        #[serde(rename_all = "camelCase")]
        struct Envelope<'a> {
            kind: &'a str,
            api_version: &'a str,
            request: Request<'a>,
        }
        #[derive(Serialize)]
        #[serde(rename_all = "camelCase")]
        struct Request<'a> {
            uid: &'a str,
            #[serde(flatten)]
            attributes: &'a Value,
            object: &'a Value,
            old_object: &'a Value,
        }
        let request =
            Request { uid: &self.uid, attributes: &view.attributes, object: &view.object, old_object: &view.old };
        let bytes = serde_json::to_vec(&Envelope { kind: KIND, api_version: self.api_version, request });
        bytes.map(Bytes::from).map_err(|error| format!("could not create admission objects: {error}"))
    }

    /// Decodes and verifies a response. An error counts as a failed call.
    pub(super) fn verify(&self, body: &[u8]) -> Result<Verdict, String> {
        let envelope: ResponseEnvelope = serde_json::from_slice(body).map_err(|error| {
            format!("failed to call webhook: the response is not an AdmissionReview: {}", truncated(&error.to_string()))
        })?;
        let response =
            self.check(envelope).map_err(|why| format!("received invalid webhook response: {}", truncated(&why)))?;
        let is_allowed = response.allowed == Some(true);
        let patch = if is_allowed && self.is_mutating { self.decode_patch(&response)? } else { Vec::new() };
        Ok(Verdict {
            denial: (!is_allowed).then(|| response.status.unwrap_or_default()),
            patch,
            warnings: response.warnings.unwrap_or_default(),
            audit_annotations: response.audit_annotations.unwrap_or_default(),
        })
    }

    fn check(&self, envelope: ResponseEnvelope) -> Result<Response, String> {
        let response = envelope.response.ok_or("webhook response was absent")?;
        // The beta protocol did not require the remaining fields.
        if self.api_version == V1_BETA1 {
            return Ok(response);
        }
        let uid = response.uid.as_deref().unwrap_or_default();
        if uid != self.uid {
            return Err(format!("expected response.uid={:?}, got {uid:?}", self.uid));
        }
        let (version, kind) = (envelope.api_version.unwrap_or_default(), envelope.kind.unwrap_or_default());
        if version != V1 || kind != KIND {
            let slash = if version.contains('/') { "" } else { "/" };
            return Err(format!("expected webhook response of {V1}, Kind={KIND}, got {slash}{version}, Kind={kind}"));
        }
        let has_patch = response.patch.as_ref().is_some_and(|patch| !patch.is_empty());
        let why = match (self.is_mutating, has_patch, response.patch_type.as_deref()) {
            (true, true, None) => "webhook returned response.patch but not response.patchType",
            (true, false, Some(_)) => "webhook returned response.patchType but not response.patch",
            (true, true, Some("")) => "webhook returned invalid response.patchType of \"\"",
            (false, true, _) => "validating webhook may not return response.patch",
            (false, false, Some(_)) => "validating webhook may not return response.patchType",
            _ => return Ok(response),
        };
        Err(why.to_owned())
    }

    fn decode_patch(&self, response: &Response) -> Result<Vec<Value>, String> {
        let Some(encoded) = response.patch.as_deref().filter(|patch| !patch.is_empty()) else { return Ok(Vec::new()) };
        let undecodable = |why: String| format!("received undecodable patch in webhook response: {}", truncated(&why));
        // Some encoders wrap lines.
        let bytes =
            STANDARD.decode(encoded.replace(['\r', '\n'], "")).map_err(|error| undecodable(error.to_string()))?;
        let operations: Option<Vec<Value>> =
            serde_json::from_slice(&bytes).map_err(|error| undecodable(error.to_string()))?;
        let operations = operations.unwrap_or_default();
        match response.patch_type.as_deref() {
            Some(other) if other != "JSONPatch" && self.api_version == V1 && !operations.is_empty() => {
                Err(format!("unsupported patch type {:?}", truncated(other)))
            }
            _ => Ok(operations),
        }
    }
}

impl Denial {
    /// Returns the status for the client.
    pub(super) fn into_status(self, webhook: &str) -> Status {
        let (reason, message) = (self.reason.unwrap_or_default(), self.message.unwrap_or_default());
        let explanation = match [&message, &reason].into_iter().find(|text| !text.is_empty()) {
            Some(text) => format!(": {}", truncated(text)),
            None => " without explanation".to_owned(),
        };
        let code = self.code.and_then(|code| u16::try_from(code).ok()).filter(|code| (400..600).contains(code));
        let message = format!("admission webhook {webhook:?} denied the request{explanation}");
        let status = Status::failure(code.unwrap_or(400), known_reason(&reason), message);
        Status { details: self.details.map(Value::Object), ..status }
    }
}

fn truncated(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_MESSAGE_BYTES)]
}
