//! Reads the rules of an HTTPRoute: matches, filters and backends.

use std::sync::Arc;
use std::time::Duration;

use corten_routes::{
    Access, Action, Backend, Condition, Cors, HeaderChanges, Match, PathMatch, Redirect, Rewrite, Route, Rule, path,
};
use serde_json::Value;

use super::sites::{self, Candidate};
use super::{Planner, Problem, Problems, problem, references};
use crate::annotations::{header_name, header_value};
use crate::object::{Fields, Object};

const RULE_FIELDS: [&str; 5] = ["name", "matches", "filters", "backendRefs", "timeouts"];
/// Stands for the timeout `0s`, which is none.
const NO_TIMEOUT: Duration = Duration::from_hours(365 * 24);

#[derive(Default)]
pub(super) struct Rules {
    pub(super) candidates: Vec<Candidate>,
    /// Why no rule is served.
    pub(super) rejection: Option<Problem>,
    /// Why some rules are not.
    pub(super) dropped: Option<String>,
    pub(super) unresolved: Option<Problem>,
}

pub(super) fn read(planner: &mut Planner<'_>, object: &Object, warnings: &mut Problems) -> Rules {
    let (common, mut rules, mut errors) = (planner.route(object, warnings), Rules::default(), Vec::new());
    let specs = or_default(object.spec.list("rules"));
    for (index, spec) in specs.iter().enumerate() {
        let mut outcome = common.clone().and_then(|route| rules.behaviour(planner, object, spec, route));
        let is_open = outcome.as_ref().is_ok_and(|(route, _)| route.access == Access::default());
        let mut matches = Vec::new();
        for spec in or_default(spec.list("matches")) {
            match read_match(object, spec) {
                Ok(found) => matches.push(found),
                Err(why) => {
                    outcome = Err(why);
                    let text = spec["path"].text("value");
                    matches.extend(
                        (!is_open)
                            .then(|| (Match { path: sites::literal_start(text), ..Match::default() }, text.len())),
                    );
                }
            }
        }
        let (route, action) = outcome.unwrap_or_else(|why| {
            errors.push(format!("{index}: {why}"));
            (references::refused(object), Action::Refuse)
        });
        let bytes = spec.to_string().len();
        rules.candidates.extend(matches.into_iter().map(|(matches, path_length)| {
            let rule = Rule { matches, route: Arc::clone(&route), requires_tls: false, action: action.clone() };
            Candidate { rule, host_rank: 0, path_length, bytes }
        }));
    }
    let rejection =
        common.err().or_else(|| (errors.len() == specs.len()).then(|| format!("rule {}", errors.join("; "))));
    rules.rejection = rejection.map(|why| problem("UnsupportedValue", why));
    rules.dropped = (!errors.is_empty()).then(|| format!("Dropped Rule {}", errors.join("; ")));
    rules
}

/// An empty list stands for one item that has only defaults.
fn or_default(list: &[Value]) -> &[Value] {
    if list.is_empty() { &[Value::Null] } else { list }
}

impl Rules {
    fn behaviour(
        &mut self,
        planner: &mut Planner<'_>,
        object: &Object,
        spec: &Value,
        mut route: Arc<Route>,
    ) -> Result<(Arc<Route>, Action), String> {
        if let Some((field, _)) = spec.as_object().into_iter().flatten().find(|(it, _)| !RULE_FIELDS.contains(&&***it))
        {
            return Err(format!("{field} is not supported"));
        }
        for (name, value) in spec["timeouts"].as_object().into_iter().flatten() {
            let time =
                value.as_str().and_then(corten_base::duration::parse).ok_or(format!("timeouts.{name} is invalid"))?;
            let limits = &mut Arc::make_mut(&mut route).limits;
            limits.idle = limits.total.unwrap_or(NO_TIMEOUT).min(if time.is_zero() { NO_TIMEOUT } else { time });
            limits.total = Some(limits.idle);
        }
        let backends = spec.list("backendRefs").iter().map(|reference| self.backend(planner, object, reference));
        let mut action = Action::Forward(backends.collect::<Result<_, _>>()?);
        for filter in spec.list("filters") {
            let route = Arc::make_mut(&mut route);
            match filter.text("type") {
                "RequestRedirect" => action = Action::Redirect(redirect(&filter["requestRedirect"])?),
                "URLRewrite" => {
                    route.rewrite_host = optional(&filter["urlRewrite"], "hostname")?;
                    route.rewrite_path = rewrite(&filter["urlRewrite"])?;
                }
                "CORS" => route.cors = Some(cors(&filter["cors"])),
                _ => header_filter(filter, &mut route.request_headers, &mut route.response_headers)?,
            }
        }
        Ok((route, action))
    }

    fn backend(&mut self, planner: &mut Planner<'_>, object: &Object, reference: &Value) -> Result<Backend, String> {
        let key = planner.granted(object, reference, "Service", "InvalidKind");
        let mut backend =
            key.and_then(|key| planner.backend(object, &key, &reference["port"])).unwrap_or_else(|problem| {
                self.unresolved.get_or_insert(problem);
                Backend::default()
            });
        backend.weight = reference.number("weight").unwrap_or(1);
        for filter in reference.list("filters") {
            header_filter(filter, &mut backend.request_headers, &mut backend.response_headers)?;
        }
        Ok(backend)
    }
}

/// Returns a match, and the length of its path.
fn read_match(object: &Object, spec: &Value) -> Result<(Match, usize), String> {
    let regex = |pattern: &str| object.check_regex(pattern).map(|()| format!("^(?:{pattern})$"));
    let text = spec["path"].text_or("value", "/");
    let (path, length) = match spec["path"].text_or("type", "PathPrefix") {
        "PathPrefix" => sites::prefix(text),
        "Exact" => (PathMatch::Exact(path::strict(text).into_owned()), text.len()),
        "RegularExpression" => (PathMatch::Regex(regex(text)?), text.len()),
        other => return Err(format!("path type {other:?} is not supported")),
    };
    let conditions = |field: &str, normalize: fn(&str) -> String| {
        let mut all: Vec<Condition> = Vec::new();
        for item in spec.list(field) {
            let (value, is_regex) = match item.text_or("type", "Exact") {
                "Exact" => (item.text("value").to_owned(), false),
                "RegularExpression" => (regex(item.text("value"))?, true),
                other => return Err(format!("match type {other:?} is not supported")),
            };
            let name = normalize(item.text("name"));
            if all.iter().all(|earlier| earlier.name != name) {
                all.push(Condition { name, value, is_regex });
            }
        }
        Ok(all)
    };
    let (headers, query) = (conditions("headers", str::to_ascii_lowercase)?, conditions("queryParams", str::to_owned)?);
    Ok((Match { path, method: optional(spec, "method")?, headers, query }, length))
}

fn header_filter(filter: &Value, request: &mut HeaderChanges, response: &mut HeaderChanges) -> Result<(), String> {
    let (changes, spec) = match filter.text("type") {
        "RequestHeaderModifier" => (request, &filter["requestHeaderModifier"]),
        "ResponseHeaderModifier" => (response, &filter["responseHeaderModifier"]),
        other => return Err(format!("filter {other} is not supported here")),
    };
    let pair = |it: &Value| Ok::<_, String>((header_name(it.text("name"))?, header_value(it.text("value"))?));
    changes.set = spec.list("set").iter().map(pair).collect::<Result<_, _>>()?;
    changes.add = spec.list("add").iter().map(pair).collect::<Result<_, _>>()?;
    changes.remove = spec.texts("remove").into_iter().map(header_name).collect::<Result<_, _>>()?;
    Ok(())
}

fn redirect(spec: &Value) -> Result<Redirect, String> {
    let status = spec.number("statusCode").unwrap_or(302);
    if !matches!(status, 301..=303 | 307 | 308) {
        return Err(format!("statusCode {status} is not a redirect"));
    }
    let (scheme, host) = (optional(spec, "scheme")?, optional(spec, "hostname")?);
    Ok(Redirect { status, scheme, host, port: spec.number("port"), path: rewrite(spec)? })
}

fn rewrite(spec: &Value) -> Result<Option<Rewrite>, String> {
    let Some(modifier) = spec.get("path") else { return Ok(None) };
    let text = |field| path::strict(modifier.text(field)).into_owned();
    match modifier.text("type") {
        "ReplaceFullPath" => Ok(Some(Rewrite::Full(text("replaceFullPath")))),
        "ReplacePrefixMatch" => Ok(Some(Rewrite::Prefix(text("replacePrefixMatch")))),
        other => Err(format!("path modifier {other:?} is not supported")),
    }
}

fn cors(spec: &Value) -> Cors {
    Cors {
        origins: spec.texts("allowOrigins").into_iter().map(str::to_ascii_lowercase).collect(),
        methods: spec.texts("allowMethods").join(", "),
        headers: spec.texts("allowHeaders").join(", "),
        expose: spec.texts("exposeHeaders").join(", "),
        credentials: spec["allowCredentials"] == true,
        max_age: spec.number("maxAge").unwrap_or(5),
    }
}

/// Reads a field that ends up in the head of a message.
fn optional(spec: &Value, name: &str) -> Result<Option<String>, String> {
    spec[name].as_str().map(header_value).transpose()
}
