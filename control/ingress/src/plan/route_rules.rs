//! Reads the rules of a Gateway API route: their filters and backends.

use std::sync::Arc;
use std::time::Duration;

use corten_client::Key;
use corten_routes::{
    Access, Action, Backend, Cors, HeaderChanges, Match, Mirror, Redirect, Retry, Rewrite, Route, Rule, path,
};
use serde_json::Value;

use super::sites::{self, Candidate};
use super::{Planner, Problem, Problems, backend_tls, problem, references, route_matches};
use crate::annotations::{header_name, header_value};
use crate::metadata::Kind;
use crate::object::{Fields, Object};

const RULE_FIELDS: [&str; 6] = ["name", "matches", "filters", "backendRefs", "timeouts", "retry"];
const MAX_RETRIES: u32 = 10;
const MAX_BACKOFF: Duration = Duration::from_mins(1);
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
    /// The BackendTLSPolicies that are for its backends.
    pub(super) policies: Vec<Key>,
}

pub(super) fn read(planner: &mut Planner<'_>, object: &Object, warnings: &mut Problems) -> Rules {
    let (common, mut rules, mut errors) = (planner.route(object, warnings), Rules::default(), Vec::new());
    let specs = or_default(object.spec.list("rules"));
    for (index, spec) in specs.iter().enumerate() {
        let mut outcome = common.clone().and_then(|route| rules.behaviour(planner, object, spec, route));
        let is_open = outcome.as_ref().is_ok_and(|(route, _)| route.access == Access::default());
        let mut matches = Vec::new();
        for spec in or_default(spec.list("matches")) {
            match route_matches::read(object, spec) {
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
            let time = if time.is_zero() { NO_TIMEOUT } else { time };
            limits.idle = limits.total.map_or(time, |_| time.min(limits.idle));
            // With retries, the time of one attempt does not limit the whole exchange.
            let total = if name == "backendRequest" && spec.get("retry").is_some() { NO_TIMEOUT } else { time };
            limits.total = Some(limits.total.unwrap_or(NO_TIMEOUT).min(total));
        }
        if let Some(policy) = spec.get("retry") {
            Arc::make_mut(&mut route).retry = Some(retry(policy)?);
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
                "RequestMirror" => {
                    let mirror = &filter["requestMirror"];
                    let fraction = &mirror["fraction"];
                    let weight = fraction.number("numerator").or(mirror.number("percent")).unwrap_or(100);
                    let backend = Backend { weight, ..self.backend(planner, object, &mirror["backendRef"])? };
                    let total = fraction.number("denominator").unwrap_or(100);
                    route.mirrors.extend(backend.service.is_some().then_some(Mirror { backend, total }));
                }
                "CORS" => route.cors = Some(cors(&filter["cors"])),
                _ => header_filter(filter, &mut route.request_headers, &mut route.response_headers)?,
            }
        }
        Ok((route, action))
    }

    fn backend(&mut self, planner: &mut Planner<'_>, object: &Object, reference: &Value) -> Result<Backend, String> {
        let key = planner.granted(object, reference, "Service", "InvalidKind");
        let found = key.and_then(|key| {
            let (_, port) = planner.port(object, &key, &reference["port"])?;
            let policies = backend_tls::policies(planner.inputs, &key, port).into_iter();
            self.policies.extend(policies.filter(|_| object.kind != Kind::TLSRoute).map(|it| it.metadata.key()));
            planner.backend(object, &key, &reference["port"])
        });
        let mut backend = found.unwrap_or_else(|problem| {
            self.unresolved.get_or_insert(problem);
            // A Service without endpoints gives 503, which gRPC clients take for UNAVAILABLE.
            Backend { service: (object.kind == Kind::GRPCRoute).then(String::new), ..Backend::default() }
        });
        backend.weight = reference.number("weight").unwrap_or(1);
        for filter in reference.list("filters") {
            header_filter(filter, &mut backend.request_headers, &mut backend.response_headers)?;
        }
        Ok(backend)
    }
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

fn retry(spec: &Value) -> Result<Retry, String> {
    let attempts = spec.number("attempts").unwrap_or(1);
    let backoff = corten_base::duration::parse(spec.text_or("backoff", "25ms")).filter(|time| *time <= MAX_BACKOFF);
    let backoff = backoff.filter(|_| attempts <= MAX_RETRIES);
    let statuses = spec.list("codes").iter().filter_map(|code| code.as_u64()?.try_into().ok()).collect();
    let excessive = || format!("retry can have {MAX_RETRIES} attempts, and a backoff of {} s", MAX_BACKOFF.as_secs());
    Ok(Retry { statuses, attempts, backoff: backoff.ok_or_else(excessive)? })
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
        reflects_any_origin: spec["allowCredentials"] == true && spec.texts("allowOrigins").contains(&"*"),
    }
}

/// Reads a field that ends up in the head of a message.
fn optional(spec: &Value, name: &str) -> Result<Option<String>, String> {
    spec[name].as_str().map(header_value).transpose()
}
