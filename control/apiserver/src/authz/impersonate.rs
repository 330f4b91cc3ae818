//! User impersonation.
//!
//! Spec: <https://kubernetes.io/docs/reference/access-authn-authz/authentication/#user-impersonation>

use std::collections::BTreeMap;

use corten_api::label;
use corten_api::status::Status;
use http::header::HeaderName;
use http::{HeaderMap, HeaderValue};
use percent_encoding::percent_decode_str;

use crate::authz::{Attributes, Authorizer, Resource};
use crate::http::request::remove_headers;
use crate::identity::{AUTHENTICATED, Identity, account_groups, parse_account_name};

const USER: HeaderName = HeaderName::from_static("impersonate-user");
const GROUP: HeaderName = HeaderName::from_static("impersonate-group");
const UID: HeaderName = HeaderName::from_static("impersonate-uid");
const EXTRA: &str = "impersonate-extra-";
const AUTHENTICATION: &str = "authentication.k8s.io";
const ANONYMOUS: &str = "system:anonymous";
const UNAUTHENTICATED: &str = "system:unauthenticated";

/// The constrained impersonation mode in which a pod impersonates the node that it runs on.
const ASSOCIATED_NODE: &str = "associated-node";

/// A request extension with the real user of an impersonated request.
#[derive(Clone)]
pub(crate) struct Impersonator(pub(crate) Identity);

/// Authorizes and removes the impersonation headers. Returns the impersonated user, or `None` if there are no such
/// headers. Constrained impersonation is tried first, then the legacy `impersonate` verb.
pub(crate) fn impersonate(
    authorizer: &Authorizer,
    real: &Identity,
    headers: &mut HeaderMap,
    attributes: &Attributes<'_>,
) -> Result<Option<Identity>, Status> {
    let Some(mut requested) = parse_headers(headers)? else { return Ok(None) };
    for header in [USER, GROUP, UID] {
        headers.remove(header);
    }
    remove_headers(headers, EXTRA);
    let mut first_denial = None;
    for &mode in modes(real, &requested) {
        let verb = format!("impersonate-on:{mode}:{}", attributes.verb);
        let request = Attributes { verb: verb.into(), target: attributes.target.clone() };
        match authorizer.check(real, &request).and_then(|()| check(authorizer, real, &requested, Some(mode))) {
            Ok(()) => {
                if node_of(&requested.name).is_some() {
                    requested.groups.push("system:nodes".to_owned());
                }
                return Ok(Some(with_implicit_groups(requested)));
            }
            Err(status) => first_denial = first_denial.or(Some(status)),
        }
    }
    unconstrained(authorizer, real, requested).map(Some).map_err(|status| first_denial.unwrap_or(status))
}

/// Authorizes impersonation with the legacy `impersonate` verb, which covers every request.
pub(crate) fn unconstrained(authorizer: &Authorizer, real: &Identity, requested: Identity) -> Result<Identity, Status> {
    check(authorizer, real, &requested, None).map(|()| with_implicit_groups(requested))
}

/// Returns the constrained impersonation modes that apply to the requested user.
///
/// Behaviour: KEP-5284, and k8s.io/apiserver/pkg/endpoints/filters/impersonation/mode.go of Kubernetes v1.36.
fn modes(real: &Identity, requested: &Identity) -> &'static [&'static str] {
    let Identity { name, uid, groups, extra } = requested;
    let is_plain = uid.is_empty() && groups.is_empty() && extra.is_empty();
    let is_on = |node: &str| {
        let node_names = real.extra.get("authentication.kubernetes.io/node-name");
        parse_account_name(&real.name).is_some() && node_names.is_some_and(|names| *names == [node])
    };
    match (node_of(name), parse_account_name(name)) {
        (None, None) if allows_constrained_mode(requested) => &["user-info"],
        (Some(node), _) if is_plain && is_on(node) => &[ASSOCIATED_NODE, "arbitrary-node"],
        (Some(_), _) if is_plain => &["arbitrary-node"],
        (None, Some(_)) if is_plain => &["serviceaccount"],
        _ => &[],
    }
}

/// Returns whether the requested groups and extras are eligible for constrained impersonation.
fn allows_constrained_mode(requested: &Identity) -> bool {
    let is_key = |key: &str| {
        key.split_once('/')
            .is_some_and(|(domain, path)| label::subdomain_problems(domain).is_empty() && !path.is_empty())
    };
    requested.groups.iter().all(|group| !group.is_empty() && group != "system:masters")
        && requested.extra.iter().all(|(key, values)| is_key(key) && values.iter().all(|value| !value.is_empty()))
}

/// Returns the node name in a node's user name.
fn node_of(user: &str) -> Option<&str> {
    user.strip_prefix("system:node:").filter(|name| label::subdomain_problems(name).is_empty())
}

/// Authorizes impersonation of each requested attribute, in a constrained `mode` or with the legacy `impersonate` verb.
fn check(authorizer: &Authorizer, real: &Identity, requested: &Identity, mode: Option<&str>) -> Result<(), Status> {
    let (verb, group) = match mode {
        Some(mode) => (format!("impersonate:{mode}"), AUTHENTICATION),
        None => ("impersonate".to_owned(), ""),
    };
    let authorize = |resource: Resource<'_>| authorizer.check(real, &Attributes::for_resource(&verb, resource));
    let node = node_of(&requested.name).filter(|_| mode.is_some());
    authorize(match (parse_account_name(&requested.name), node) {
        (Some((namespace, name)), _) => Resource::new(group, "serviceaccounts", namespace, name),
        (None, Some(name)) => Resource::new(group, "nodes", "", if mode == Some(ASSOCIATED_NODE) { "*" } else { name }),
        (None, None) => Resource::new(group, "users", "", &requested.name),
    })?;
    if !requested.uid.is_empty() {
        authorize(Resource::new(AUTHENTICATION, "uids", "", &requested.uid))?;
    }
    for name in &requested.groups {
        authorize(Resource::new(group, "groups", "", name))?;
    }
    for (key, value) in requested.extra.iter().flat_map(|(key, values)| values.iter().map(move |value| (key, value))) {
        authorize(Resource { subresource: key, ..Resource::new(AUTHENTICATION, "userextras", "", value) })?;
    }
    Ok(())
}

/// Parses the requested user from the impersonation headers, without adding implicit groups.
pub(crate) fn parse_headers(headers: &HeaderMap) -> Result<Option<Identity>, Status> {
    let all = |name: &HeaderName| -> Result<Vec<String>, Status> {
        headers.get_all(name).iter().map(|value| text(name, value)).collect()
    };
    let first = |name: &HeaderName| Ok::<_, Status>(all(name)?.into_iter().next().unwrap_or_default());
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, value) in headers {
        let Some(key) = name.as_str().strip_prefix(EXTRA) else { continue };
        let value = text(name, value)?;
        // Keys are percent-encoded, since header names allow fewer characters.
        let key = percent_decode_str(key).decode_utf8().map_or_else(|_| key.to_owned(), |key| key.into_owned());
        extra.entry(key.to_lowercase()).or_default().push(value);
    }
    let user = Identity { name: first(&USER)?, uid: first(&UID)?, groups: all(&GROUP)?, extra };
    if !user.name.is_empty() {
        return Ok(Some(user));
    }
    let groups = user.groups.iter().map(|group| format!("group {group:?}"));
    let extra = user.extra.keys().map(|key| format!("extra {key:?}"));
    let uid = Some(&user.uid).filter(|uid| !uid.is_empty()).map(|uid| format!("uid {uid:?}"));
    let others: Vec<String> = groups.chain(extra).chain(uid).collect();
    if others.is_empty() {
        return Ok(None);
    }
    Err(Status::bad_request(format!("requested [{}] without impersonating a user name", others.join(" "))))
}

/// Decodes a header value. Invalid UTF-8 is rejected, since ignoring the header would run the request as a different
/// user.
fn text(name: &HeaderName, value: &HeaderValue) -> Result<String, Status> {
    let text = std::str::from_utf8(value.as_bytes()).map(str::to_owned);
    text.map_err(|_| Status::bad_request(format!("header {name} is not valid UTF-8")))
}

/// Adds the user's implicit groups.
fn with_implicit_groups(mut user: Identity) -> Identity {
    if let Some((namespace, _)) = parse_account_name(&user.name).filter(|_| user.groups.is_empty()) {
        user.groups = account_groups(namespace).into();
    }
    let is_in_any = |user: &Identity, groups: &[&str]| groups.iter().any(|group| user.is_in(group));
    if user.name == ANONYMOUS {
        if !is_in_any(&user, &[UNAUTHENTICATED]) {
            user.groups.push(UNAUTHENTICATED.to_owned());
        }
    } else if !is_in_any(&user, &[AUTHENTICATED, UNAUTHENTICATED]) {
        user.groups.push(AUTHENTICATED.to_owned());
    }
    user
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(pairs: &[(&'static str, &'static str)]) -> Result<Option<Identity>, String> {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        parse_headers(&headers).map(|user| user.map(with_implicit_groups)).map_err(|status| status.message)
    }

    #[test]
    fn user_is_parsed_from_headers() {
        assert_eq!(read(&[("accept", "x")]), Ok(None));
        let ann = read(&[
            ("impersonate-user", "ann"),
            ("impersonate-group", "a"),
            ("impersonate-group", "b"),
            ("impersonate-uid", "7"),
            ("impersonate-extra-scopes", "x"),
            ("impersonate-extra-scopes", "y"),
            ("impersonate-extra-acme.com%2fproject", "z"),
        ]);
        let ann = ann.expect("fine").expect("a user");
        assert_eq!((ann.name.as_str(), ann.uid.as_str()), ("ann", "7"));
        assert_eq!(ann.groups, ["a", "b", "system:authenticated"]);
        assert_eq!(ann.extra["scopes"], ["x", "y"]);
        assert_eq!(ann.extra["acme.com/project"], ["z"]);
        let groups = |name: &'static str| read(&[("impersonate-user", name)]).expect("fine").expect("a user").groups;
        assert_eq!(groups("system:anonymous"), ["system:unauthenticated"]);
        let account = ["system:serviceaccounts", "system:serviceaccounts:a", "system:authenticated"];
        assert_eq!(groups("system:serviceaccount:a:b"), account);
        let error = read(&[("impersonate-group", "a")]).expect_err("no user");
        assert_eq!(error, "requested [group \"a\"] without impersonating a user name");
    }

    #[test]
    fn utf8_names_are_accepted_and_invalid_utf8_is_rejected() {
        let mut headers = HeaderMap::new();
        headers.insert(USER, HeaderValue::from_bytes("jörg".as_bytes()).expect("a value"));
        assert_eq!(parse_headers(&headers).expect("fine").expect("a user").name, "jörg");
        headers.insert(USER, HeaderValue::from_bytes(b"j\xf6rg").expect("a value"));
        assert_eq!(parse_headers(&headers).expect_err("not as the real user").code, 400);
    }
}
