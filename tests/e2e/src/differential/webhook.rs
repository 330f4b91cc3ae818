//! The admission and conversion webhook that case files can register.

use std::sync::Arc;

use anyhow::Result;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use corten_pki::Pki;
use http::header::CONTENT_TYPE;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

const ADDRESS: &str = "127.0.0.1:8443";

type Reviews = Arc<Mutex<Vec<Value>>>;

/// An HTTPS server that runs as long as the runtime that started it.
pub(super) struct Webhook {
    reviews: Reviews,
}

impl Webhook {
    pub(super) async fn start(pki: &Pki) -> Result<Self> {
        let (listener, tls) = (TcpListener::bind(ADDRESS).await?, TlsAcceptor::from(pki.apiserver_tls()?));
        let webhook = Self { reviews: Reviews::default() };
        let reviews = Arc::clone(&webhook.reviews);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (handshake, reviews) = (tls.accept(stream), Arc::clone(&reviews));
                tokio::spawn(async move {
                    let stream = TokioIo::new(handshake.await?);
                    let service = service_fn(|request| handle(request, Arc::clone(&reviews)));
                    auto::Builder::new(TokioExecutor::new()).serve_connection(stream, service).await
                });
            }
        });
        Ok(webhook)
    }

    /// Returns the AdmissionReviews that have arrived since the last call, each with its URI.
    pub(super) fn take_reviews(&self) -> Vec<Value> {
        std::mem::take(&mut self.reviews.lock())
    }
}

async fn handle(request: Request<Incoming>, reviews: Reviews) -> Result<Response<Full<Bytes>>> {
    let (parts, body) = request.into_parts();
    let review: Value = serde_json::from_slice(&body.collect().await?.to_bytes())?;
    let (request, mut response) = (&review["request"], json!({}));
    if review["kind"] == "ConversionReview" {
        response = convert(request);
    } else {
        reviews.lock().push(json!({"path": parts.uri.path(), "query": parts.uri.query(), "review": review}));
        let object = if request["object"].is_null() { &request["oldObject"] } else { &request["object"] };
        if let Some(annotation) = object["metadata"]["annotations"][&parts.uri.path()[1..]].as_str() {
            response = serde_json::from_str(annotation)?;
        }
        if response == "hang" {
            std::future::pending::<()>().await;
        }
        response = admit(request, response);
    }
    let body = match response {
        Value::String(garbage) => garbage,
        _ => json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response}).to_string(),
    };
    Ok(Response::builder().header(CONTENT_TYPE, "application/json").body(Full::from(body))?)
}

/// Completes the fields that the object asks for to an admission response.
fn admit(request: &Value, mut response: Value) -> Value {
    if let Some(fields) = response.as_object_mut() {
        fields.entry("uid").or_insert(request["uid"].clone());
        fields.entry("allowed").or_insert(true.into());
        if let Some(patch) = fields.get_mut("patch") {
            *patch = BASE64_STANDARD.encode(patch.to_string()).into();
            fields.entry("patchType").or_insert("JSONPatch".into());
        }
    }
    response
}

/// Moves `spec.OLD_VERSION` to `spec.NEW_VERSION`. Fails for objects whose value is `fail`, and renames those whose
/// value is `rename`.
fn convert(request: &Value) -> Value {
    let version = |api_version: &Value| api_version.as_str()?.rsplit('/').next().map(str::to_owned);
    let mut objects = request["objects"].as_array().cloned().unwrap_or_default();
    for object in &mut objects {
        let versions = version(&object["apiVersion"]).zip(version(&request["desiredAPIVersion"]));
        object["apiVersion"] = request["desiredAPIVersion"].clone();
        let Some(((from, to), spec)) = versions.zip(object["spec"].as_object_mut()) else { continue };
        let Some(value) = spec.remove(&from) else { continue };
        spec.insert(to, value.clone());
        if value == "fail" {
            return json!({"uid": request["uid"], "result": {"status": "Failure", "message": "cannot convert"}});
        }
        if value == "rename" {
            object["metadata"]["name"] = "renamed".into();
        }
    }
    json!({"uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": objects})
}
