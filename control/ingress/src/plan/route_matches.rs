//! Reads the matches of HTTPRoutes and GRPCRoutes.

use corten_routes::{Condition, Match, PathMatch, path};
use serde_json::Value;

use super::sites;
use crate::annotations::header_value;
use crate::metadata::Kind;
use crate::object::{Fields, Object};

/// Returns a match, and the length of its path.
pub(super) fn read(object: &Object, spec: &Value) -> Result<(Match, usize), String> {
    let is_grpc = object.kind == Kind::GRPCRoute;
    let (path, length) = if is_grpc { grpc_path(object, &spec["method"])? } else { http_path(object, &spec["path"])? };
    let headers = conditions(object, spec.list("headers"), str::to_ascii_lowercase)?;
    let query = conditions(object, spec.list("queryParams"), str::to_owned)?;
    let method = spec["method"].as_str().map(header_value).transpose()?;
    Ok((Match { path, except: None, method, headers, query }, length))
}

fn http_path(object: &Object, spec: &Value) -> Result<(PathMatch, usize), String> {
    let text = spec.text_or("value", "/");
    match spec.text_or("type", "PathPrefix") {
        "PathPrefix" => Ok(sites::prefix(text)),
        "Exact" => Ok((PathMatch::Exact(path::strict(text).into_owned()), text.len())),
        "RegularExpression" => Ok((PathMatch::Regex(regex(object, text)?), text.len())),
        other => Err(format!("path type {other:?} is not supported")),
    }
}

/// A longer service has precedence, and then a longer method.
fn grpc_path(object: &Object, spec: &Value) -> Result<(PathMatch, usize), String> {
    let (service, method) = (spec.text("service"), spec.text("method"));
    let part = |pattern: &str| if pattern.is_empty() { "[^/]+".to_owned() } else { format!("(?:{pattern})") };
    let path = match (spec.text_or("type", "Exact"), service, method) {
        (_, "", "") => PathMatch::default(),
        ("Exact", _, "") => PathMatch::Prefix(format!("/{service}")),
        ("Exact", "", _) => PathMatch::Regex(regex(object, &format!("/[^/]+/{}", regex::escape(method)))?),
        ("Exact", ..) => PathMatch::Exact(format!("/{service}/{method}")),
        ("RegularExpression", ..) => PathMatch::Regex(regex(object, &format!("/{}/{}", part(service), part(method)))?),
        (other, ..) => return Err(format!("match type {other:?} is not supported")),
    };
    Ok((path, service.len() * 2 + usize::from(!method.is_empty())))
}

fn conditions(object: &Object, items: &[Value], normalize: fn(&str) -> String) -> Result<Vec<Condition>, String> {
    let mut all: Vec<Condition> = Vec::new();
    for item in items {
        let (value, is_regex) = match item.text_or("type", "Exact") {
            "Exact" => (item.text("value").to_owned(), false),
            "RegularExpression" => (regex(object, item.text("value"))?, true),
            other => return Err(format!("match type {other:?} is not supported")),
        };
        let name = normalize(item.text("name"));
        if all.iter().all(|earlier| earlier.name != name) {
            all.push(Condition { name, value, is_regex });
        }
    }
    Ok(all)
}

fn regex(object: &Object, pattern: &str) -> Result<String, String> {
    object.check_regex(pattern).map(|()| format!("^(?:{pattern})$"))
}
