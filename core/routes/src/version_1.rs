//! The table for the proxies of release 0.1.0, which run on workers that have not been upgraded.
//!
//! They keep doing what they did in that release: a rule that needs a later feature to be safe or correct refuses its
//! requests, and the other features have no effect.

use std::sync::Arc;

use crate::{Access, Action, Cors, ForwardAuth, Match, Rewrite, Route, Rule, Settings, Site, Table, Template};

const SIGN_IN_VARIABLES: [&str; 5] = ["scheme", "host", "http_host", "request_uri", "escaped_request_uri"];

/// Returns a table without anything that version 1 lacks.
#[must_use]
pub fn convert(table: Table) -> Table {
    let Table { settings, sites, endpoints, certificates, providers, passwords: _, backend_tls: _, compose: _ } = table;
    let sites = sites.into_iter().map(|(key, it)| (key, Arc::new(site(Arc::unwrap_or_clone(it))))).collect();
    let settings = Settings { default_certificate: None, ..settings };
    Table { settings, sites, endpoints, certificates, providers, ..Table::default() }
}

fn site(site: Site) -> Site {
    let Site { port, host, is_deep_wildcard, certificates, rules, passthrough, listener: _ } = site;
    let rules = if passthrough.is_some() { vec![Rule::default()] } else { rules.into_iter().map(rule).collect() };
    Site { port, host, is_deep_wildcard, certificates, rules, ..Site::default() }
}

fn rule(rule: Rule) -> Rule {
    let Rule { matches, route: original, requires_tls, action } = rule;
    let is_known = matches.except.is_none()
        && match &action {
            Action::Forward(backends) => backends.iter().all(|backend| backend.tls.is_none()),
            Action::RedirectTo(_, location) => !location.contains('$'),
            Action::Refuse | Action::Redirect(_) => true,
        };
    let (route, action) = match route(&original).filter(|_| is_known) {
        Some(route) => (route, action),
        None => (Route { name: original.name.clone(), ..Route::default() }, Action::Refuse),
    };
    Rule { matches: Match { except: None, ..matches }, route: Arc::new(route), requires_tls, action }
}

fn route(route: &Route) -> Option<Route> {
    let Route {
        name,
        access: Access { allow, deny, authentication, forward, basic: None, is_either: false, throttle: _ },
        cors,
        limits,
        rewrite_path,
        rewrite_host,
        request_headers,
        response_headers,
        is_unlogged,
        request_templates,
        response_templates: _,
        hsts: _,
        compresses: _,
        balancing: _,
        retry: _,
        mirrors: _,
    } = route.clone()
    else {
        return None;
    };
    let is_group = |name: &str| name.parse::<u8>().is_ok();
    // The prefix was ignored. Any other header may be one that the backend trusts.
    let is_known = request_templates.iter().all(|(name, _)| name == "x-forwarded-prefix")
        && forward.as_ref().is_none_or(is_known_service)
        && !matches!(&rewrite_path, Some(Rewrite::Template(text)) if !uses_only(text, is_group));
    is_known.then(|| Route {
        name,
        access: Access { allow, deny, authentication, forward, ..Access::default() },
        cors: cors.map(|cors| Cors { reflects_any_origin: false, ..cors }),
        limits,
        rewrite_path,
        rewrite_host,
        request_headers,
        response_headers,
        is_unlogged,
        ..Route::default()
    })
}

fn is_known_service(forward: &ForwardAuth) -> bool {
    let ForwardAuth {
        service: _,
        target,
        method,
        request_templates,
        sign_in_url,
        return_parameter,
        response_headers: _,
    } = forward;
    [target, method, return_parameter].into_iter().all(Option::is_none)
        && request_templates.is_empty()
        && sign_in_url.as_ref().is_none_or(|url| uses_only(url, |name| SIGN_IN_VARIABLES.contains(&name)))
}

fn uses_only(text: &str, is_known: impl Fn(&str) -> bool) -> bool {
    !text.contains("${") && Template::split(text).1.all(|(name, _)| is_known(name))
}
