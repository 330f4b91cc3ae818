//! Conversion webhooks: `ConversionReview` requests, and the checks of their responses.

use std::time::Duration;

use corten_api::field::FieldErrors;
use corten_api::json::text;
use corten_api::status::Status;
use corten_kinds::{AnyKind, CustomKind};
use serde_json::{Value, json};

use crate::storage::Storage;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Converts `objects` to the version of `to`. `config` is the definition's `spec.conversion.webhook`.
pub(super) async fn convert(
    storage: &Storage,
    config: &Value,
    to: &CustomKind,
    objects: &mut [&mut Value],
) -> Result<(), Status> {
    let from = objects.first().and_then(|object| object["apiVersion"].as_str()).unwrap_or_default().to_owned();
    let failed = |why: String| {
        Status::failure(500, "", format!("conversion webhook for {from}, Kind={} {why}", to.names().kind))
    };
    let mut versions = config["conversionReviewVersions"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let version = versions.find(|version| ["v1", "v1beta1"].contains(version));
    let version = version.ok_or_else(|| failed("failed: no supported conversion review versions".to_owned()))?;
    let review = json!({
        "kind": "ConversionReview",
        "apiVersion": format!("apiextensions.k8s.io/{version}"),
        "request": {"uid": storage.new_uid(), "desiredAPIVersion": to.api_version(), "objects": objects},
    });
    let body = storage.outbound.post_json(&config["clientConfig"], review.to_string().into(), TIMEOUT).await;
    let body = body.map_err(|error| failed(format!("failed: {error}")))?;
    let response =
        serde_json::from_slice(&body).map_err(|error| failed(format!("failed: invalid response: {error}")))?;
    let converted = converted_objects(&review, response).map_err(|why| failed(format!("failed: {why}")))?;
    if converted.len() != objects.len() {
        return Err(failed(format!("returned {} objects, expected {}", converted.len(), objects.len())));
    }
    for (index, (object, converted)) in objects.iter_mut().zip(converted).enumerate() {
        **object = accept(object, converted, to.api_version())
            .map_err(|why| failed(format!("returned invalid object at index {index}: {why}")))?;
    }
    Ok(())
}

/// Returns the objects of a successful response to `review`.
fn converted_objects(review: &Value, mut reply: Value) -> Result<Vec<Value>, String> {
    let response = &reply["response"];
    if !response.is_object() {
        return Err("no response provided".to_owned());
    }
    // v1beta1 has no such checks.
    if review["apiVersion"] == "apiextensions.k8s.io/v1" {
        if (&reply["apiVersion"], &reply["kind"]) != (&review["apiVersion"], &review["kind"]) {
            let (version, kind) = (text(&reply["apiVersion"]), text(&reply["kind"]));
            return Err(format!(
                "expected webhook response of apiextensions.k8s.io/v1, Kind=ConversionReview, got {version}, Kind={kind}"
            ));
        }
        if response["uid"] != review["request"]["uid"] {
            return Err(format!(
                "expected response.uid={}, got {:?}",
                review["request"]["uid"],
                text(&response["uid"])
            ));
        }
    }
    if response["result"]["status"] != "Success" {
        return Err(match text(&response["result"]["message"]) {
            "" => format!("response.result.status was '{}', not 'Success'", text(&response["result"]["status"])),
            message => message.to_owned(),
        });
    }
    match reply["response"]["convertedObjects"].take() {
        Value::Array(objects) => Ok(objects),
        _ => Ok(Vec::new()),
    }
}

/// Checks a converted object and restores its metadata, of which a webhook may change only labels and annotations.
fn accept(original: &Value, mut converted: Value, api_version: &str) -> Result<Value, String> {
    if converted["apiVersion"] != api_version {
        return Err(format!("expected groupVersion {api_version}, got {}", text(&converted["apiVersion"])));
    }
    for path in ["/kind", "/metadata/name", "/metadata/namespace", "/metadata/uid"] {
        let [before, after] = [original, &converted].map(|object| object.pointer(path).map_or("", text));
        if before != after {
            let field = path.rsplit('/').next().unwrap_or_default();
            return Err(format!("must have the same {field}: {before} != {after}"));
        }
    }
    let mut metadata = original["metadata"].as_object().cloned().unwrap_or_default();
    for field in ["labels", "annotations"] {
        match &converted["metadata"][field] {
            Value::Null => drop(metadata.shift_remove(field)),
            Value::Object(map) if map.values().all(Value::is_string) => {
                drop(metadata.insert(field.to_owned(), map.clone().into()));
            }
            _ => return Err(format!("metadata.{field} must be a map of strings")),
        }
    }
    let mut errs = FieldErrors::default();
    corten_kinds::validate_labels_and_annotations(&metadata, &mut errs);
    if let Some(error) = errs.0.first() {
        return Err(error.to_string());
    }
    converted["metadata"] = metadata.into();
    Ok(converted)
}
