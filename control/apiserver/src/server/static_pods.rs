//! Decoding of static pod manifests, with the same defaulting and validation as API requests.

use corten_api::api::core::v1::Pod;
use corten_api::status::Status;
use corten_api::{Typed, codec};
use corten_base::Timestamp;
use corten_kinds::{Cidr, Claims, Operation, Warnings, WriteContext};

use crate::authz::References;
use crate::encoding::decode;
use crate::http::request::Query;
use crate::meta;

/// Decodes a YAML or JSON manifest into a defaulted pod and its warnings. Unknown fields are ignored, as in upstream's
/// kubelet. Fails if the pod is invalid or references API objects. Needs no running server.
pub fn decode_static_pod(manifest: &[u8], now: Timestamp) -> Result<(Pod, Vec<String>), String> {
    read(manifest, now).map_err(|status| status.message)
}

/// A pod claims no addresses or ports.
struct NoClaims;

impl Claims for NoClaims {
    fn is_free(&self, _claim: &str) -> bool {
        false
    }

    fn random(&self, _bound: usize) -> usize {
        0
    }

    fn service_ranges(&self) -> Vec<Cidr> {
        Vec::new()
    }

    fn service_families(&self) -> &[&'static str] {
        &[]
    }
}

fn read(manifest: &[u8], now: Timestamp) -> Result<(Pod, Vec<String>), Status> {
    let is_json = manifest.trim_ascii_start().starts_with(b"{");
    let parsed = if is_json { codec::json(manifest) } else { codec::yaml(manifest) };
    let (value, findings) = parsed.map_err(|error| Status::bad_request(error.to_string()))?;
    let kind = corten_kinds::builtin("", "Pod").ok_or_else(Status::no_such_path)?;
    let lenient = Query::parse(Some("fieldValidation=Warn"));
    let (mut object, mut all_warnings) = decode::conform(&lenient, kind.names(), value, findings)?;
    decode::omit_empty(&**kind, &mut object);
    meta::metadata(&mut object).entry("namespace").or_insert_with(|| "default".into());
    let warnings = Warnings::default();
    let cx = WriteContext { now, claims: &NoClaims, user: None, warnings: &warnings };
    let object = kind.process(object, Operation::Create, &cx)?;
    if let Some(what) = References::kind_named_by(&object) {
        return Err(Status::bad_request(format!(
            "a static pod runs without the API server, so that it cannot reference {what}"
        )));
    }
    all_warnings.extend(warnings.take());
    Ok((Pod::from_value(object).map_err(Status::internal)?, all_warnings))
}
