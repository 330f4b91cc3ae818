//! The `token` subresource of ServiceAccounts (TokenRequest).

use std::time::Duration;

use corten_api::field::FieldErrors;
use corten_api::json::text;
use corten_api::names::Names;
use corten_api::status::Status;
use http::StatusCode;
use serde_json::{Value, json};

use super::admit_create;
use crate::authn::Authenticator;
use crate::authn::jwt::{BoundObject, ISSUER, Subject};
use crate::authn::origin::{self, Origin};
use crate::authz::impersonate::Impersonator;
use crate::encoding::decode;
use crate::http::request::Request;
use crate::http::response::{self, Response};
use crate::http::route::Target;
use crate::meta;
use crate::storage::{self, Storage};
use crate::write::Pipeline;

static TOKEN_REQUEST: Names = Names::new("authentication.k8s.io", "v1", "TokenRequest", "");

const DEFAULT_SECONDS: i64 = 3600;
const MIN_SECONDS: i64 = 600;
const MAX_SECONDS: i64 = 1 << 32;
/// The lifetime that kubelets request for pod tokens. As upstream, such tokens are extended to a year, because many
/// programs never reload theirs. They still expire with the pod.
const POD_SECONDS: i64 = 3607;
const EXTENDED_SECONDS: i64 = 365 * 86_400;

/// Handles a POST to the `token` subresource of a ServiceAccount.
pub(super) async fn create(
    pipeline: &Pipeline,
    authenticator: &Authenticator,
    request: &Request,
    target: &Target,
) -> Result<Response, Status> {
    let (mut body, warnings) = decode::object(request, &TOKEN_REQUEST)?;
    request.warnings.extend(warnings);
    if body["spec"]["expirationSeconds"].is_null() {
        body["spec"]["expirationSeconds"] = DEFAULT_SECONDS.into();
    }
    let account = pipeline.storage().get(target)?;
    admit_create(pipeline.admission(), request, target, Some(&account), &mut body).await?;
    let namespace = target.namespace();
    let real = request.extensions.get::<Impersonator>().map(|real| &real.0);
    let requesters = real.into_iter().chain([&request.user]).find_map(origin::requesters).unwrap_or_default();
    let issued = issue(authenticator, requesters, namespace, target.name(), &account, body, request.is_dry_run())?;
    Ok(response::value(StatusCode::CREATED, &issued))
}

/// Issues a token for the account `name` in `namespace`, and returns `token_request` with defaults and status. A dry
/// run returns an empty token.
fn issue(
    Authenticator { storage, tokens, revocations, .. }: &Authenticator,
    requesters: Vec<String>,
    namespace: &str,
    name: &str,
    account: &Value,
    mut token_request: Value,
    dry_run: bool,
) -> Result<Value, Status> {
    check_account(&token_request["metadata"], namespace, name, account)?;
    let spec = &token_request["spec"];
    let seconds = spec["expirationSeconds"].as_i64().unwrap_or(DEFAULT_SECONDS);
    let mut errs = FieldErrors::default();
    if seconds < MIN_SECONDS {
        errs.invalid("spec.expirationSeconds", seconds, "may not specify a duration less than 10 minutes");
    } else if seconds > MAX_SECONDS {
        errs.invalid("spec.expirationSeconds", seconds, "may not specify a duration larger than 2^32 seconds");
    }
    Status::check_fields(&TOKEN_REQUEST, "", &errs)?;
    let given = spec["audiences"].as_array().into_iter().flatten();
    let mut audiences: Vec<String> = given.filter_map(|audience| audience.as_str().map(str::to_owned)).collect();
    if audiences.is_empty() {
        audiences.push(ISSUER.to_owned());
    }
    let mut subject = Subject {
        namespace: namespace.to_owned(),
        serviceaccount: BoundObject { name: name.to_owned(), uid: text(&account["metadata"]["uid"]).to_owned() },
        ..Subject::default()
    };
    if spec["boundObjectRef"].is_object() {
        bind(storage, &spec["boundObjectRef"], &mut subject)?;
    }
    subject.origin = Origin::new(revocations, requesters, subject.node.as_ref().map(|node| node.name.as_str()));
    let now = storage.clock().now();
    let mut valid = seconds;
    if subject.pod.is_some() && seconds == POD_SECONDS && audiences == [ISSUER] {
        subject.warnafter = Some(now.as_second() + seconds);
        valid = EXTENDED_SECONDS;
    }
    let token = if dry_run {
        String::new()
    } else {
        tokens.issue(subject, audiences.clone(), valid, now).map_err(Status::internal)?
    };
    let metadata = meta::metadata(&mut token_request);
    metadata.insert("name".to_owned(), name.into());
    metadata.insert("namespace".to_owned(), namespace.into());
    metadata.insert("uid".to_owned(), account["metadata"]["uid"].clone());
    metadata.insert("creationTimestamp".to_owned(), meta::time(now));
    token_request["spec"]["audiences"] = audiences.into();
    token_request["spec"]["expirationSeconds"] = seconds.into();
    let expires = meta::time(now + Duration::from_secs(seconds.unsigned_abs()));
    token_request["status"] = json!({"token": token, "expirationTimestamp": expires});
    Ok(token_request)
}

/// Rejects a request whose metadata names a different account than the path.
fn check_account(metadata: &Value, namespace: &str, name: &str, account: &Value) -> Result<(), Status> {
    let mut errs = FieldErrors::default();
    for (field, expected) in [("name", name), ("namespace", namespace)] {
        if let Some(given) = metadata[field].as_str().filter(|given| !given.is_empty() && *given != expected) {
            let why = format!("must match the service account {field} if specified");
            errs.invalid(format!("metadata.{field}"), given, why);
        }
    }
    Status::check_fields(&TOKEN_REQUEST, name, &errs)?;
    let actual = text(&account["metadata"]["uid"]);
    if let Some(expected) = metadata["uid"].as_str().filter(|expected| !expected.is_empty() && *expected != actual) {
        let why = format!(
            "the UID in the token request ({expected}) does not match the UID of the service account ({actual})"
        );
        return Err(Status::conflict(&Names { plural: TOKEN_REQUEST.kind, ..TOKEN_REQUEST }, name, &why));
    }
    Ok(())
}

/// Binds a token to an object, which must exist.
fn bind(storage: &Storage, reference: &Value, subject: &mut Subject) -> Result<(), Status> {
    let (name, kind) = (text(&reference["name"]), text(&reference["kind"]));
    let account_namespace = Some(subject.namespace.as_str());
    let (resource, plural, namespace) = match (reference["apiVersion"].as_str().unwrap_or_default(), kind) {
        ("v1" | "", "Pod") => ("pods", "pods", account_namespace),
        ("v1" | "", "Secret") => ("secrets", "secrets", account_namespace),
        ("v1" | "", "Node") => ("minions", "nodes", None),
        (version, kind) => {
            let (group, version) = version.split_once('/').unwrap_or(("", version));
            let why = format!("cannot bind token to object of type {group}/{version}, Kind={kind}");
            return Err(Status::bad_request(why));
        }
    };
    let names = Names::new("", "v1", "", plural);
    let snapshot = storage.snapshot();
    let object: Option<Value> = storage::find(&snapshot, resource, namespace, name)?;
    let object = object.ok_or_else(|| Status::not_found(&names, name))?;
    let bound = BoundObject { name: name.to_owned(), uid: text(&object["metadata"]["uid"]).to_owned() };
    if let Some(expected) = reference["uid"].as_str().filter(|expected| !expected.is_empty() && *expected != bound.uid)
    {
        let why = format!(
            "the UID in the bound object reference ({expected}) does not match the UID in record. The object might have been deleted and then recreated"
        );
        return Err(Status::conflict(&Names { plural: kind, ..names }, name, &why));
    }
    match resource {
        "secrets" => subject.secret = Some(bound),
        "minions" => subject.node = Some(bound),
        _ => {
            let account = &subject.serviceaccount.name;
            if object["spec"]["serviceAccountName"] != *account.as_str() {
                let why = format!(
                    "cannot bind token for serviceaccount {account:?} to pod running with different serviceaccount name."
                );
                return Err(Status::bad_request(why));
            }
            // The node claim is informational, so a missing node is not an error.
            if let Some(node) = object["spec"]["nodeName"].as_str().filter(|node| !node.is_empty()) {
                let found: Option<Value> = storage::find(&snapshot, "minions", None, node)?;
                let uid = found.map(|node| text(&node["metadata"]["uid"]).to_owned());
                subject.node = Some(BoundObject { name: node.to_owned(), uid: uid.unwrap_or_default() });
            }
            subject.pod = Some(bound);
        }
    }
    Ok(())
}
