//! The `delete` and `deletecollection` verbs.

use corten_api::codec;
use corten_api::field::FieldErrors;
use corten_api::patch::merge_patch;
use corten_api::schema::Schema;
use corten_api::status::Status;
use http::StatusCode;
use http::header::ACCEPT;
use serde_json::{Value, json};

use super::{options, read};
use crate::authz;
use crate::encoding::{decode, encode};
use crate::http::negotiate;
use crate::http::request::{Query, Request};
use crate::http::response::{self, Response};
use crate::http::route::Target;
use crate::http::warnings::Warnings;
use crate::write::managed_fields::Tracking;
use crate::write::{DeleteOptions, Pipeline, Write};

/// The option that deletes a corrupt object, and the extra verb that it requires, because finalizers and other
/// constraints cannot be read.
const IGNORE_READ_ERRORS: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";
const UNSAFE_DELETE_VERB: &str = "unsafe-delete-ignore-read-errors";

/// Reads the options of a DELETE request.
fn request_options(request: &Request) -> Result<DeleteOptions, Status> {
    let body = if request.body.iter().all(u8::is_ascii_whitespace) { Value::Null } else { decode_options(request)? };
    let options = parse_options(&request.query, &body)?;
    Ok(DeleteOptions { dry_run: options.dry_run || request.is_dry_run(), ..options })
}

/// Merges query parameters and a `DeleteOptions` body. Ignores the `dryRun` query parameter.
pub(crate) fn parse_options(query: &Query, body: &Value) -> Result<DeleteOptions, Status> {
    let text = |value: &Value| value.as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    let flag = |name: &str| query.has(name).then(|| query.flag(name));
    let propagation = merge_option(
        "propagationPolicy",
        query.get("propagationPolicy").map(str::to_owned),
        text(&body["propagationPolicy"]),
    )?;
    let orphan = merge_option("orphanDependents", flag("orphanDependents"), body["orphanDependents"].as_bool())?;
    let grace =
        merge_option("gracePeriodSeconds", query.number("gracePeriodSeconds")?, body["gracePeriodSeconds"].as_i64())?;
    let unreadable = merge_option(IGNORE_READ_ERRORS, flag(IGNORE_READ_ERRORS), body[IGNORE_READ_ERRORS].as_bool())?;
    let mut errs = FieldErrors::default();
    if let (Some(_), Some(policy)) = (orphan, &propagation) {
        errs.invalid("propagationPolicy", policy, "orphanDependents and deletionPropagation cannot be both set");
    }
    if let Some(policy) = &propagation
        && !["Background", "Foreground", "Orphan"].contains(&policy.as_str())
    {
        errs.not_supported("propagationPolicy", policy, &["Foreground", "Background", "Orphan", "nil"]);
    }
    let in_body = body["dryRun"].as_array();
    if let Some(other) = in_body.into_iter().flatten().find(|directive| **directive != "All") {
        errs.not_supported("dryRun", other.as_str().unwrap_or_default(), &["All"]);
    }
    Status::check_fields(&options::DELETE, "", &errs)?;
    let mut as_given = body.clone();
    let merged = json!({"propagationPolicy": propagation, "orphanDependents": orphan, "gracePeriodSeconds": grace});
    merge_patch(&mut as_given, &merged);
    Ok(DeleteOptions {
        as_given,
        // As upstream: a negative period means one second.
        grace: grace.map(|seconds| if seconds < 0 { 1 } else { seconds }),
        propagation: propagation
            .or_else(|| orphan.map(|orphan| if orphan { "Orphan" } else { "Background" }.to_owned())),
        uid: text(&body["preconditions"]["uid"]),
        version: text(&body["preconditions"]["resourceVersion"]),
        dry_run: in_body.is_some_and(|all| !all.is_empty()),
        unreadable: unreadable == Some(true),
        deletes_dependents: orphan == Some(false),
    })
}

/// Merges one option from the query and the body, which must agree if both set it.
fn merge_option<T: PartialEq>(name: &str, query: Option<T>, body: Option<T>) -> Result<Option<T>, Status> {
    match (query, body) {
        (Some(query), Some(body)) if query != body => {
            Err(Status::bad_request(format!("{name} in the body differs from the parameter {name} of the request")))
        }
        (query, body) => Ok(query.or(body)),
    }
}

/// Decodes the `DeleteOptions` in a body. Any API version is accepted: clients send that of the resource's group.
fn decode_options(request: &Request) -> Result<Value, Status> {
    let (mut value, mut findings) = decode::parse(request, ("v1", "DeleteOptions"))?;
    let decode_error = |kind: &str, why: &str| {
        Status::bad_request(format!("{kind} in version \"v1\" cannot be handled as a DeleteOptions: {why}"))
    };
    match value["kind"].as_str() {
        None | Some("" | "DeleteOptions") => {}
        Some(other) => return Err(decode_error(other, "unexpected kind")),
    }
    let root = Schema::shared().find("", "v1", "DeleteOptions").ok_or_else(Status::no_such_path)?;
    codec::conform(Schema::shared(), root, &mut value, &mut findings)
        .map_err(|error| decode_error("DeleteOptions", &error.0))?;
    Ok(value)
}

pub(crate) async fn delete(pipeline: &Pipeline, request: &Request, target: &Target) -> Result<Response, Status> {
    let format = negotiate::accept(request.header(ACCEPT))?;
    let options = request_options(request)?;
    let name = target.name();
    if options.unreadable {
        authz::authorize_verb(&pipeline.admission().authorizer, &request.user, UNSAFE_DELETE_VERB, target)?;
    }
    request.warnings.extend(orphan_warnings(target, &options));
    let deleted = pipeline.delete(Write::from_request(request, target, Tracking::Untracked), &options).await?;
    if !deleted.removed || target.kind.returns_deleted_object() {
        let code = if !deleted.removed && options.deletes_dependents { StatusCode::ACCEPTED } else { StatusCode::OK };
        return encode::object(pipeline.storage().clock(), request, format, &*target.kind, &deleted.object, code);
    }
    let object: Value = serde_json::from_slice(&deleted.object).unwrap_or_default();
    let names = target.kind.names();
    let mut details = json!({"name": name, "kind": names.plural, "uid": object["metadata"]["uid"]});
    if !names.group.is_empty() {
        details["group"] = names.group.into();
    }
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details});
    Ok(response::value(StatusCode::OK, &status))
}

/// Deletes the selected objects, up to `limit`, and responds with their list.
pub(crate) async fn delete_collection(
    pipeline: &Pipeline,
    request: &Request,
    target: &Target,
) -> Result<Response, Status> {
    let format = negotiate::accept(request.header(ACCEPT))?;
    let options = request_options(request)?;
    if options.unreadable {
        let mut errs = FieldErrors::default();
        errs.invalid(
            IGNORE_READ_ERRORS,
            true,
            "is not allowed with DELETECOLLECTION, try again after removing the option",
        );
        return Err(Status::invalid(&options::DELETE, "", &errs));
    }
    let page = read::page(pipeline.storage(), request, target, format).await?;
    for bytes in &page.items {
        let object: Value = serde_json::from_slice(bytes).map_err(Status::internal)?;
        let metadata = &object["metadata"];
        let (namespace, name) = (metadata["namespace"].as_str(), metadata["name"].as_str().unwrap_or_default());
        let item = Target::object(&target.kind, namespace, name);
        match pipeline.delete(Write::from_request(request, &item, Tracking::Untracked), &options).await {
            Err(status) if status.code != 404 => return Err(status),
            _ => {}
        }
    }
    request.warnings.extend(orphan_warnings(target, &options));
    encode::list(pipeline.storage().clock(), None, request, format, target, &page.items, &page.metadata)
}

/// Returns the warning that dependents are orphaned because no propagation policy was set.
fn orphan_warnings(target: &Target, options: &DeleteOptions) -> Warnings {
    let warning = target.kind.orphan_warning().filter(|_| options.propagation.is_none());
    warning.into_iter().map(str::to_owned).collect()
}
