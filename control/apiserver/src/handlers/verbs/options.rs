//! Validation of request options (query parameters).
//!
//! Wording: k8s.io/apimachinery/pkg/apis/meta/internalversion/validation.

use corten_api::field::{FieldErrors, Problem};
use corten_api::names::Names;
use corten_api::status::Status;
use http::Method;

use crate::http::request::{Query, Request};
use crate::write::managed_fields;

const fn options(kind: &'static str) -> Names<'static> {
    Names::new("meta.k8s.io", "v1", kind, "")
}

static LIST: Names = options("ListOptions");
static CREATE: Names = options("CreateOptions");
static UPDATE: Names = options("UpdateOptions");
static PATCH: Names = options("PatchOptions");
pub(super) static DELETE: Names = options("DeleteOptions");

const MATCH: &str = "resourceVersionMatch";
const INITIAL: &str = "sendInitialEvents";

/// Checks the parameters of a list.
pub(super) fn list(query: &Query) -> Result<(), Status> {
    let mut errs = FieldErrors::default();
    if query.has(INITIAL) {
        errs.forbidden(INITIAL, "sendInitialEvents is forbidden for list");
    }
    if let Some(version_match) = query.get(MATCH) {
        let version = query.get("resourceVersion");
        if version.is_none() {
            errs.forbidden(MATCH, "resourceVersionMatch is forbidden unless resourceVersion is provided");
        }
        if query.get("continue").is_some() {
            errs.forbidden(MATCH, "resourceVersionMatch is forbidden when continue is provided");
        }
        if !["Exact", "NotOlderThan"].contains(&version_match) {
            errs.not_supported(MATCH, version_match, &["Exact", "NotOlderThan", ""]);
        }
        if version_match == "Exact" && version == Some("0") {
            errs.forbidden(MATCH, "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"");
        }
    }
    Status::check_fields(&LIST, "", &errs)?;
    if query.get("continue").is_some() && query.get("resourceVersion").is_some_and(|version| version != "0") {
        return Err(Status::bad_request("specifying resource version is not allowed when using continue"));
    }
    Ok(())
}

/// Checks the parameters of a watch.
pub(super) fn watch(query: &Query) -> Result<(), Status> {
    let mut errs = FieldErrors::default();
    let (initial, version_match) = (query.has(INITIAL), query.get(MATCH));
    if version_match.is_some() && !initial {
        errs.forbidden(MATCH, "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided");
    }
    if initial && version_match != Some("NotOlderThan") {
        errs.forbidden(MATCH, "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan");
    }
    if let Some(other) = version_match.filter(|version_match| *version_match != "NotOlderThan") {
        errs.not_supported(MATCH, other, &["NotOlderThan"]);
    }
    if version_match.is_some() && query.get("continue").is_some() {
        errs.forbidden(MATCH, "resourceVersionMatch is forbidden when continue is provided");
    }
    Status::check_fields(&LIST, "", &errs)
}

/// Checks the parameters that all writes have.
pub(crate) fn write(request: &Request, verb: &str) -> Result<(), Status> {
    let query = &request.query;
    let mut errs = FieldErrors::default();
    let names = match verb {
        "create" => &CREATE,
        "update" => &UPDATE,
        "patch" => &PATCH,
        "delete" | "deletecollection" => &DELETE,
        _ => return Ok(()),
    };
    let given = query.all("dryRun");
    if given.iter().any(|directive| !["", "All"].contains(&directive.as_str())) {
        errs.not_supported("dryRun", given, &["All"]);
    }
    if request.method != Method::DELETE {
        validate_field_manager(request, &mut errs);
        let known = ["", "Ignore", "Strict", "Warn"];
        if let Some(other) = query.get("fieldValidation").filter(|other| !known.contains(other)) {
            errs.not_supported("fieldValidation", other, &known);
        }
    }
    Status::check_fields(names, "", &errs)
}

fn validate_field_manager(request: &Request, errs: &mut FieldErrors) {
    const PATH: &str = "fieldManager";
    let manager = request.query.get(PATH).unwrap_or_default();
    let apply = request.is_apply();
    if apply && manager.is_empty() {
        errs.required(PATH, "is required for apply patch");
    }
    if request.method == Method::PATCH && !apply && request.query.has("force") {
        errs.forbidden("force", "may not be specified for non-apply patch");
    }
    if manager.len() > managed_fields::MAX_MANAGER_LEN {
        errs.push(PATH, Problem::TooLong(managed_fields::MAX_MANAGER_LEN));
    }
    if let Some((at, letter)) = manager.chars().enumerate().find(|(_, letter)| letter.is_control()) {
        errs.invalid(PATH, manager, format!("invalid character U+{:04X} (at position {at})", u32::from(letter)));
    }
}
