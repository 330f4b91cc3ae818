//! Authentication and authorization reviews. The response is the request object with a status.
//!
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/authorization-resources/>

use std::collections::BTreeMap;

use corten_api::field::{FieldErrors, Problem};
use corten_api::json::text;
use corten_api::names::Names;
use corten_api::selector::{Fields, Labels};
use corten_api::status::Status;
use serde_json::{Value, json};

use crate::authn::jwt::ISSUER;
use crate::authn::{Authenticator, Bearer};
use crate::authz::rules::Rule;
use crate::authz::{Attributes, Authorizer, AuthzTarget, NODE_FIELD, Node, Resource, VOLUME_NODE_LABEL, volume_node};
use crate::handlers::Handlers;
use crate::identity::Identity;
use crate::meta;
use crate::sessions::{self, Sessions};

/// Evaluates a review that conforms to its schema.
pub(crate) async fn review(
    Handlers { authenticator, authorizer, sessions, .. }: &Handlers,
    user: &Identity,
    names: &Names<'_>,
    namespace: Option<&str>,
    mut object: Value,
) -> Result<Value, Status> {
    let status = match names.kind {
        "SelfSubjectReview" => json!({"userInfo": user.to_json()}),
        "TokenReview" => Box::pin(token(authenticator, sessions, &object["spec"])).await?,
        "SelfSubjectRulesReview" => rules(authorizer, user, &object["spec"])?,
        "SelfSubjectAccessReview" => {
            validate(names, &object, None, false)?;
            access(authorizer, user, &object["spec"])
        }
        "SubjectAccessReview" => {
            validate(names, &object, None, true)?;
            access(authorizer, &subject(&object["spec"]), &object["spec"])
        }
        "LocalSubjectAccessReview" => {
            validate(names, &object, Some(namespace.unwrap_or_default()), true)?;
            access(authorizer, &subject(&object["spec"]), &object["spec"])
        }
        _ => return Err(Status::method_not_allowed()),
    };
    if names.kind == "SelfSubjectReview" {
        object["metadata"] = json!({"creationTimestamp": meta::time(authenticator.storage.clock().now())});
    }
    object["status"] = status;
    Ok(object)
}

fn texts(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().filter_map(|item| item.as_str().map(str::to_owned)).collect()
}

/// Returns the subject of a review exactly as given, without implicit groups.
fn subject(spec: &Value) -> Identity {
    let extra: BTreeMap<String, Vec<String>> = spec["extra"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, values)| (key.to_lowercase(), texts(values)))
        .collect();
    Identity {
        name: text(&spec["user"]).to_owned(),
        uid: text(&spec["uid"]).to_owned(),
        groups: texts(&spec["groups"]),
        extra,
    }
}

fn access(authorizer: &Authorizer, user: &Identity, spec: &Value) -> Value {
    let given = &spec["resourceAttributes"];
    let attributes = if given.is_object() {
        let resource = Resource {
            group: text(&given["group"]),
            resource: text(&given["resource"]),
            subresource: text(&given["subresource"]),
            namespace: text(&given["namespace"]),
            name: text(&given["name"]).into(),
            node: selected_node(given).map(Into::into),
        };
        Attributes::for_resource(text(&given["verb"]), resource)
    } else {
        let given = &spec["nonResourceAttributes"];
        Attributes { verb: text(&given["verb"]).into(), target: AuthzTarget::Path(text(&given["path"])) }
    };
    let decision = authorizer.explain(user, &attributes);
    let mut status = json!({"allowed": decision.allowed});
    if !decision.reason.is_empty() {
        status["reason"] = decision.reason.into();
    }
    status
}

/// Returns the node that the review's selectors restrict it to, as in an actual request.
fn selected_node(attributes: &Value) -> Option<String> {
    let of_volumes = (text(&attributes["group"]), text(&attributes["resource"])) == ("", "persistentvolumes");
    let (selector, key) = if of_volumes {
        (&attributes["labelSelector"], VOLUME_NODE_LABEL)
    } else {
        (&attributes["fieldSelector"], NODE_FIELD)
    };
    // Only a single value restricts the request to one node.
    let required_node = |requirement: &Value| match requirement["values"].as_array().map(Vec::as_slice) {
        Some([Value::String(node)]) if requirement["key"] == key && requirement["operator"] == "In" => {
            Some(node.clone())
        }
        _ => None,
    };
    let mut requirements = selector["requirements"].as_array().into_iter().flatten();
    if let Some(node) = requirements.find_map(required_node) {
        return Some(node);
    }
    let raw = text(&selector["rawSelector"]);
    if of_volumes {
        volume_node(&Labels::parse(raw).ok()?).map(str::to_owned)
    } else {
        Fields::parse(raw).ok()?.exact(key).map(str::to_owned)
    }
}

/// Wording: pkg/apis/authorization/validation of Kubernetes. `namespace` is that of a local review.
fn validate(names: &Names, object: &Value, namespace: Option<&str>, needs_subject: bool) -> Result<(), Status> {
    let mut errs = FieldErrors::default();
    let spec = &object["spec"];
    let (resource, path) = (&spec["resourceAttributes"], &spec["nonResourceAttributes"]);
    let shown = |value: &Value, why: &str| Problem::Invalid(value.to_string(), why.to_owned());
    if resource.is_object() && path.is_object() {
        let why = "cannot be specified in combination with resourceAttributes";
        errs.push("spec.nonResourceAttributes", shown(path, why));
    }
    if !resource.is_object() && !path.is_object() {
        let why = "exactly one of nonResourceAttributes or resourceAttributes must be specified";
        errs.push("spec.resourceAttributes", shown(&Value::Null, why));
    }
    if needs_subject && text(&spec["user"]).is_empty() && texts(&spec["groups"]).is_empty() {
        errs.invalid("spec.user", text(&spec["user"]), "at least one of user or group must be specified");
    }
    // The server sets or clears these fields. A name or labels suggest that the client expects the review to be stored.
    let harmless = [
        "creationTimestamp",
        "deletionGracePeriodSeconds",
        "deletionTimestamp",
        "managedFields",
        "namespace",
        "selfLink",
        "uid",
    ];
    let empty = [Value::Null, json!(""), json!(0), json!({}), json!([])];
    let metadata = object["metadata"].as_object().into_iter().flatten();
    let mut given = metadata.filter(|(key, value)| !empty.contains(value) && !harmless.contains(&key.as_str()));
    let object_namespace = text(&object["metadata"]["namespace"]);
    match namespace {
        None if given.next().is_some() => {
            errs.push("metadata", shown(&object["metadata"], "must be empty"));
        }
        Some(_) if given.next().is_some() => {
            errs.push("metadata", shown(&object["metadata"], "must be empty except for namespace"));
        }
        _ => {}
    }
    if let Some(namespace) = namespace {
        if !object_namespace.is_empty() && object_namespace != namespace {
            let why = "the namespace of the provided object does not match the namespace sent on the request";
            return Err(Status::bad_request(why));
        }
        if resource.is_object() && text(&resource["namespace"]) != namespace {
            let why = "must match metadata.namespace";
            errs.invalid("spec.resourceAttributes.namespace", text(&resource["namespace"]), why);
        }
        if path.is_object() {
            errs.push("spec.nonResourceAttributes", shown(path, "disallowed on this kind of request"));
        }
    }
    Status::check_fields(names, "", &errs)
}

/// Returns the rules that apply to a user in a namespace.
fn rules(authorizer: &Authorizer, user: &Identity, spec: &Value) -> Result<Value, Status> {
    let namespace = text(&spec["namespace"]);
    if namespace.is_empty() {
        return Err(Status::bad_request("no namespace on request"));
    }
    let (rules, mut missing) = authorizer.policy(|policy| policy.rules_of(user, namespace));
    // A binding to a missing role grants nothing, so it leaves the list complete.
    let is_node = Node::from_user(user).is_some();
    if is_node {
        missing.insert(0, "node authorizer does not support user rule resolution".to_owned());
    }
    let of_resources = |rule: &&Rule| !rule.resources.is_empty();
    let of_paths = |rule: &&Rule| !rule.paths.is_empty();
    let resources: Vec<Value> = rules.iter().filter(of_resources).map(|rule| json!(rule)).collect();
    let paths = rules.iter().filter(of_paths);
    let paths: Vec<Value> = paths.map(|rule| json!({"nonResourceURLs": rule.paths, "verbs": rule.verbs})).collect();
    let mut status = json!({"incomplete": is_node, "nonResourceRules": paths, "resourceRules": resources});
    match missing.as_slice() {
        [] => {}
        [one] => status["evaluationError"] = one.as_str().into(),
        several => status["evaluationError"] = format!("[{}]", several.join(", ")).into(),
    }
    Ok(status)
}

/// Authenticates the token of a TokenReview.
async fn token(authenticator: &Authenticator, sessions: &Sessions, spec: &Value) -> Result<Value, Status> {
    let token = text(&spec["token"]);
    if token.is_empty() {
        return Err(Status::bad_request("token is required for TokenReview in authentication"));
    }
    let audiences = texts(&spec["audiences"]);
    let mut result = match sessions::is_token(token) {
        true => sessions.review(token, &audiences),
        false => authenticator.bearer(token, &audiences),
    };
    let is_for_this_server = audiences.is_empty() || audiences.iter().any(|audience| audience == ISSUER);
    if let (Err(why), Some(oidc), true) = (&result, authenticator.oidc.of_token(token), is_for_this_server) {
        let verified = oidc.authenticate(token).await.map_err(|status| format!("[{why}, oidc: {}]", status.message));
        result = verified.map(|(user, _)| Bearer { user, audiences: vec![ISSUER.to_owned()] });
    }
    // A session has checked the credential behind it.
    if let Ok(bearer) = &result
        && !sessions::is_token(token)
        && let Err(status) = authenticator.check_revocation(&bearer.user)
    {
        result = Err(status.message);
    }
    Ok(match result {
        Ok(Bearer { user, audiences }) => {
            json!({"audiences": audiences, "authenticated": true, "user": user.to_json()})
        }
        Err(why) => json!({"error": why, "user": {}}),
    })
}
