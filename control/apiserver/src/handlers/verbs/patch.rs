//! The `patch` verb with JSON, merge and strategic merge patches.

use corten_api::codec::{self, StrictErrors};
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_api::patch::{PatchError, json_patch, merge_patch, remove_nulls_in_lists, strategic_merge_patch};
use corten_api::schema::Schema;
use corten_api::status::Status;
use corten_kinds::AnyKind;
use http::StatusCode;
use http::header::{ACCEPT, CONTENT_TYPE};
use serde_json::{Value, json};

use super::apply::apply;
use crate::encoding::{decode, encode};
use crate::http::negotiate;
use crate::http::request::Request;
use crate::http::response::Response;
use crate::http::route::Target;
use crate::http::warnings::Warnings;
use crate::meta;
use crate::write::managed_fields::{FieldManager, Tracking};
use crate::write::{Pipeline, Write};

/// Patches an object, or a subresource that is read and written as the whole object.
pub(crate) async fn patch(pipeline: &Pipeline, request: &Request, target: &Target) -> Result<Response, Status> {
    if request.is_apply() {
        return apply(pipeline, request, target).await;
    }
    let format = negotiate::accept(request.header(ACCEPT))?;
    let manager = FieldManager::from_request(request, target);
    let patch = Patch::read(request, &*target.kind)?;
    let write =
        Write::from_request(request, target, Tracking::Update(&manager)).shows_managers(patch.may_use_managers());
    let written = pipeline.update(&write, &|old| patch.apply(request, &*target.kind, old)).await?;
    let clock = pipeline.storage().clock();
    encode::object(clock, request, format, &*target.kind, &written.object, StatusCode::OK)
}

/// A patch, by type.
pub(crate) enum Patch {
    Json(Value),
    Merge(Value, StrictErrors),
    Strategic(Value, StrictErrors),
}

impl Patch {
    pub(crate) fn read(request: &Request, kind: &dyn AnyKind) -> Result<Self, Status> {
        let bad = |error| decode::refusal(error, |why| Status::bad_request(format!("error decoding patch: {why}")));
        let parse = || codec::json(&request.body).map_err(bad);
        // Custom resources have no patch strategies.
        let strategic = if kind.custom().is_some() { "" } else { "application/strategic-merge-patch+json, " };
        match request.header(CONTENT_TYPE).unwrap_or_default().split(';').next().unwrap_or_default().trim() {
            "application/json-patch+json" => Ok(Self::Json(parse()?.0)),
            // The Python client sometimes sends a JSON patch with the merge patch content type.
            "application/merge-patch+json" => {
                let (mut value, findings) = parse()?;
                if value.is_array() {
                    return Ok(Self::Json(value));
                }
                remove_nulls_in_lists(&mut value);
                Ok(Self::Merge(value, findings.flush_duplicates()))
            }
            "application/strategic-merge-patch+json" if kind.custom().is_none() => {
                let (value, findings) = parse()?;
                Ok(Self::Strategic(value, findings.flush_duplicates()))
            }
            other => Err(Status::unsupported_media_type(format!(
                "the body of the request was in an unknown format - accepted media types include: application/json-patch+json, application/merge-patch+json, {strategic}application/apply-patch+yaml (not {other:?})"
            ))),
        }
    }

    fn may_use_managers(&self) -> bool {
        match self {
            Self::Json(_) => true,
            Self::Merge(patch, _) | Self::Strategic(patch, _) => patch["metadata"].get("managedFields").is_some(),
        }
    }

    /// Returns the patched object, validated against its schema.
    pub(crate) fn apply(
        &self,
        request: &Request,
        kind: &dyn AnyKind,
        old: &Value,
    ) -> Result<(Value, Warnings), Status> {
        let (new, findings) = if kind.is_view() {
            self.patched(kind.names(), &kind.to_served(old.clone())?)?
        } else {
            self.patched(kind.names(), old)?
        };
        let (new, warnings) = decode::conform_kind(&request.query, kind, new, findings).map_err(undecodable)?;
        Ok((kind.to_stored(new)?, warnings))
    }

    /// Patches an object that is not of a served kind, such as a Scale.
    pub(crate) fn apply_to(&self, request: &Request, names: &Names, old: &Value) -> Result<Value, Status> {
        let (new, findings) = self.patched(names, old)?;
        decode::conform(&request.query, names, new, findings).map(|(new, _)| new).map_err(undecodable)
    }

    fn patched(&self, names: &Names, old: &Value) -> Result<(Value, StrictErrors), Status> {
        let mut new = old.clone();
        let findings = match self {
            Self::Json(patch) => {
                json_patch(&mut new, patch).map_err(|error| patch_error(&error))?;
                // A resourceVersion that the patch did not change is not a precondition.
                if new["metadata"].get("resourceVersion") == old["metadata"].get("resourceVersion") {
                    meta::metadata(&mut new).shift_remove("resourceVersion");
                }
                StrictErrors::default()
            }
            Self::Merge(patch, findings) => {
                if !patch.is_object() {
                    return Err(Status::bad_request("a merge patch must be an object"));
                }
                // Only a resourceVersion in the patch is a precondition.
                meta::metadata(&mut new).shift_remove("resourceVersion");
                merge_patch(&mut new, patch);
                findings.clone()
            }
            Self::Strategic(patch, findings) => {
                meta::metadata(&mut new).shift_remove("resourceVersion");
                let root =
                    Schema::shared().find(names.group, names.version, names.kind).ok_or_else(Status::no_such_path)?;
                strategic_merge_patch(Schema::shared(), root, &mut new, patch).map_err(|error| patch_error(&error))?;
                findings.clone()
            }
        };
        Ok((new, findings))
    }
}

/// Reports a patched object that cannot be decoded as an invalid patch. Unlike upstream, omits the object.
fn undecodable(status: Status) -> Status {
    if status.code != 400 {
        return status;
    }
    let mut errs = FieldErrors::default();
    errs.invalid_omit_value("patch", status.message);
    Status::invalid(&Names::new("", "", "", ""), "", &errs)
}

fn patch_error(error: &PatchError) -> Status {
    match error.code {
        400 => Status::bad_request(error.message.clone()),
        413 => Status::failure(413, "RequestEntityTooLarge", error.message.clone()),
        _ => {
            let message = "the server rejected our request due to an error in our request";
            let mut status = Status::failure(422, "Invalid", message);
            let cause = json!({"reason": "UnexpectedServerResponse", "message": error.message});
            status.details = Some(json!({"causes": [cause]}));
            status
        }
    }
}
