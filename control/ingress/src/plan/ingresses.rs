//! Turns Ingresses into rules.
//!
//! Spec: <https://kubernetes.io/docs/concepts/services-networking/ingress/>. Where that leaves a choice, the behaviour
//! is that of ingress-nginx.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use corten_client::Key;
use corten_routes::{Access, Action, Backend, CHALLENGE_PATH, Match, PathMatch, Route, Rule};
use serde_json::{Value, json};

use super::hosts::{self, ANY_HOST};
use super::ingress_classes::{self, Origin};
use super::ingress_hosts::{self, Certificates};
use super::sites::{self, Candidate};
use super::{
    HTTP_PORT, HTTPS_PORT, Planner, Problems, canaries, ingress_headers, ingress_paths, ingress_restrictions, problem,
    references,
};
use crate::metadata::Kind;
use crate::object::{Fields, Object};

/// The unique key of a rule: the host, the path, and whether it is a default backend.
type Position<'a> = (&'a str, Match, bool);

pub(super) struct Ingress<'a> {
    pub(super) object: &'a Arc<Object>,
    origin: Origin,
    /// The hosts of its rules that belong to its namespace, in alphabetical order.
    pub(super) hosts: Vec<&'a str>,
    pub(super) rules: Vec<(&'a str, Candidate)>,
    pub(super) problems: Problems,
    /// The size of the headers that it takes from ConfigMaps.
    header_bytes: usize,
    needs_tls_port: bool,
    is_served: bool,
}

pub(super) fn plan(planner: &mut Planner<'_>) {
    let (mut all, mut certificates) = (Vec::new(), Certificates::new());
    for object in planner.inputs.oldest_first(Kind::Ingress) {
        match ingress_classes::select(planner, object) {
            None => planner.plan.foreign.push(Arc::clone(object)),
            Some(Ok(origin)) => all.push(Ingress::read(planner, object, origin, &mut certificates)),
            Some(Err(problem)) => planner.report(object, Value::Null, [problem].into()),
        }
    }
    let (mut canaries, mut primaries): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|it| it.object.options().canary.is_some());
    let mut positions = index(&mut primaries);
    for canary in &mut canaries {
        for (host, candidate) in std::mem::take(&mut canary.rules) {
            let position = position(host, &candidate);
            let is_own = positions
                .get(&position)
                .is_some_and(|at| primaries[at.0].object.namespace() == canary.object.namespace());
            let primary =
                is_own.then(|| positions.remove(&position)).flatten().map(|(at, rule)| (&mut primaries[at], rule));
            if let (Some(options), Action::Forward(backends)) =
                (&canary.object.options().canary, &candidate.rule.action)
            {
                let offer = (&*candidate.rule.route, &backends[0]);
                let merged = canaries::merge(planner, primary, options, offer, &mut canary.problems);
                canary.is_served &= merged.is_ok();
                canary.problems.extend(merged.err());
            }
        }
    }
    primaries.iter_mut().for_each(|ingress| ingress.add_rules(planner, &certificates));
    primaries.iter_mut().for_each(|ingress| ingress_hosts::add_other_names(planner, ingress, &certificates));
    primaries.into_iter().chain(canaries).for_each(|ingress| ingress.report(planner));
}

impl<'a> Ingress<'a> {
    fn read(
        planner: &mut Planner<'a>,
        object: &'a Arc<Object>,
        origin: Origin,
        certificates: &mut Certificates<'a>,
    ) -> Self {
        let (hosts, rules, problems) = Default::default();
        let mut this =
            Self { object, origin, hosts, rules, problems, header_bytes: 0, needs_tls_port: false, is_served: false };
        let route = this.route(planner).map_err(|why| this.refuse(&why)).ok();
        let (spec, mut hosts) = (&object.spec, Vec::new());
        for rule in spec.list("rules").iter().chain(spec.list("rules").is_empty().then_some(&Value::Null)) {
            let host = Some(rule.text("host")).filter(|host| !host.is_empty()).unwrap_or(ANY_HOST);
            if let Err(conflict) = planner.hosts.claim(host, object) {
                this.problems.insert(conflict);
                continue;
            }
            hosts.push(host);
            rule["http"].list("paths").iter().for_each(|entry| this.add_path(planner, host, entry, route.as_ref()));
        }
        hosts.sort_unstable();
        hosts.dedup();
        for host in &hosts {
            if let Some(backend) = spec.get("defaultBackend") {
                let route = this.route_for(planner, route.as_ref(), "/");
                let rule = this.rule(planner, Match::default(), backend, route.as_ref());
                this.rules.push((host, Candidate { rule, ..Candidate::default() }));
            }
            if let Some(root) = &object.options().app_root
                && let Some(route) = this.route_for(planner, route.as_ref(), "/")
            {
                let matches = Match { path: PathMatch::Exact("/".to_owned()), ..Match::default() };
                let rule = Rule { matches, route, action: Action::RedirectTo(302, root.clone()), requires_tls: false };
                this.rules
                    .push((host, Candidate { rule, host_rank: hosts::specificity(host), ..Candidate::default() }));
            }
        }
        this.rules.iter_mut().for_each(|(_, candidate)| candidate.bytes += this.header_bytes);
        this.hosts = hosts;
        ingress_hosts::read_tls(planner, &mut this, certificates);
        this
    }

    fn refuse(&mut self, why: &str) {
        self.problems.insert(problem("RouteRefused", why));
    }

    fn route(&mut self, planner: &mut Planner<'a>) -> Result<Arc<Route>, String> {
        let mut route = planner.route(self.object, &mut self.problems)?;
        self.problems.extend(ingress_restrictions::check(planner, self.object, &route.access)?);
        self.header_bytes = ingress_headers::add(planner, self.object, &mut route, &mut self.problems)?;
        Ok(route)
    }

    /// Returns the options of one path, if the namespace has room for them.
    fn route_for(&mut self, planner: &mut Planner<'a>, route: Option<&Arc<Route>>, path: &str) -> Option<Arc<Route>> {
        let mut route = Arc::clone(route?);
        let bytes = self.object.options().bytes + self.header_bytes;
        planner.sites.reserve(self.object.namespace(), bytes).map_err(|excess| self.problems.insert(excess)).ok()?;
        if route.rewrite_path.is_some() && !ingress_paths::is_rewritten(self.object, path) {
            Arc::make_mut(&mut route).rewrite_path = None;
        }
        Some(route)
    }

    fn add_path(&mut self, planner: &mut Planner<'a>, host: &'a str, entry: &Value, route: Option<&Arc<Route>>) {
        let text = entry.text("path");
        let mut route = self.route_for(planner, route, text);
        let (matches, path_length) = match ingress_paths::read(self.object, self.origin, text, entry.text("pathType")) {
            Ok(found) => found,
            Err(why) => {
                self.refuse(&why);
                if route.take().is_some_and(|route| route.access == Access::default()) {
                    return;
                }
                (Match { path: sites::literal_start(text), ..Match::default() }, text.len())
            }
        };
        let rule = self.rule(planner, matches, &entry["backend"], route.as_ref());
        self.rules.push((host, Candidate { rule, host_rank: hosts::specificity(host), path_length, bytes: 0 }));
    }

    fn rule(&mut self, planner: &mut Planner<'a>, matches: Match, backend: &Value, route: Option<&Arc<Route>>) -> Rule {
        self.is_served |= route.is_some();
        let action = match (route, &self.object.options().redirect, backend.get("service")) {
            (None, ..) => Action::Refuse,
            (_, Some((status, location)), _) => Action::RedirectTo(*status, location.clone()),
            (_, _, None) => {
                self.refuse("a backend must be a Service, not a resource");
                Action::Refuse
            }
            (_, _, Some(service)) => {
                let (key, port) = (Key::new(self.object.namespace(), service.text("name")), &service["port"]);
                let port = port.get("name").filter(|name| *name != "").unwrap_or(&port["number"]);
                Action::Forward(vec![planner.backend(self.object, &key, port).unwrap_or_else(|missing| {
                    self.problems.insert(missing);
                    Backend { service: Some(key.to_string()), weight: 1, ..Backend::default() }
                })])
            }
        };
        let route = route.cloned().unwrap_or_else(|| references::refused(self.object));
        Rule { matches, route, requires_tls: false, action }
    }

    fn add_rules(&mut self, planner: &mut Planner<'a>, certificates: &Certificates<'a>) {
        let object: &'a Arc<Object> = self.object;
        let options = object.options();
        let mut secured = HashSet::new();
        for (host, mut candidate) in std::mem::take(&mut self.rules) {
            let tls = ingress_hosts::certificates_of(certificates, object, host);
            let is_passed_through = options.passes_tls_through && self.pass_through(planner, host, &candidate);
            if is_passed_through {
                self.needs_tls_port = true;
            } else if tls.is_some() || self.origin == Origin::Replaced || planner.default_covers(host) == Ok(true) {
                self.needs_tls_port = true;
                if secured.insert(host) {
                    let keys = tls.unwrap_or_default();
                    if keys.is_empty() {
                        self.problems.extend(planner.default_expiry(host));
                    }
                    self.problems
                        .extend(planner.sites.with_certificates(host, HTTPS_PORT, object.namespace(), keys).err());
                }
                self.problems.extend(planner.sites.add(host, HTTPS_PORT, object, candidate.clone()).err());
            } else if planner.config.trusted_proxies.is_empty()
                && options.route.access.authentication.as_ref().is_some_and(|it| it.has_sessions)
            {
                self.problems.insert(problem("TLSRequired", format!("sign-in needs HTTPS; add {host} to spec.tls")));
            }
            // An external ACME client, such as cert-manager, is validated before there is a certificate.
            let (PathMatch::Exact(path) | PathMatch::Prefix(path) | PathMatch::Regex(path)) =
                &candidate.rule.matches.path;
            let is_challenge =
                path.trim_start_matches('^').replace('\\', "").starts_with(CHALLENGE_PATH.trim_end_matches('/'));
            let has_tls = tls.is_some() || is_passed_through;
            candidate.rule.requires_tls =
                !is_challenge && (options.force_ssl_redirect || (has_tls && options.ssl_redirect));
            planner.plan.table.settings.ports.insert(HTTP_PORT, false);
            self.problems.extend(planner.sites.add(host, HTTP_PORT, object, candidate).err());
        }
        planner.plan.table.settings.ports.extend(self.needs_tls_port.then_some((HTTPS_PORT, true)));
    }

    /// As in ingress-nginx, only the path `/` of a host can be passed through. Returns whether this is one.
    fn pass_through(&mut self, planner: &mut Planner<'a>, host: &'a str, candidate: &Candidate) -> bool {
        let is_root = host != ANY_HOST && candidate.path_length == 0 && candidate.rule.matches.headers.is_empty();
        if is_root {
            self.problems.extend(planner.sites.pass_through(host, HTTPS_PORT, self.object, candidate.clone()).err());
        } else {
            self.problems.insert(problem("AnnotationIgnored", "ssl-passthrough applies only to the path / of a host"));
        }
        is_root
    }

    fn report(self, planner: &mut Planner<'a>) {
        let Self { object, mut problems, needs_tls_port, is_served, .. } = self;
        let served = planner.exposure.of(if needs_tls_port { &[HTTP_PORT, HTTPS_PORT] } else { &[HTTP_PORT] });
        problems.extend(served.problem.clone());
        let addresses = (is_served && !served.addresses.is_empty())
            .then(|| Value::from_iter(served.addresses.iter().map(|address| json!({"ip": address}))));
        planner.report(object, json!({"loadBalancer": {"ingress": addresses}}), problems);
    }
}

fn position<'a>(host: &'a str, candidate: &Candidate) -> Position<'a> {
    (host, candidate.rule.matches.clone(), candidate.host_rank == 0)
}

/// Returns the Ingress and the rule that serve each position, and reports the other claims to it.
fn index<'a>(all: &mut [Ingress<'a>]) -> HashMap<Position<'a>, (usize, usize)> {
    let (mut positions, objects) = (HashMap::new(), Vec::from_iter(all.iter().map(|ingress| ingress.object)));
    for (at, Ingress { rules, problems, .. }) in all.iter_mut().enumerate() {
        for (rule, (host, candidate)) in rules.iter().enumerate() {
            let first = *positions.entry(position(host, candidate)).or_insert((at, rule));
            if first != (at, rule) {
                let (PathMatch::Exact(path) | PathMatch::Prefix(path) | PathMatch::Regex(path)) =
                    &candidate.rule.matches.path;
                let message =
                    format!("{host}{path} is served by an earlier rule of Ingress {}", objects[first.0].metadata.key());
                problems.insert(problem("PathConflict", message));
            }
        }
    }
    positions
}
