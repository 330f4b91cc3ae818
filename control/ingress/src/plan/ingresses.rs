//! Turns Ingresses into rules.
//!
//! Spec: <https://kubernetes.io/docs/concepts/services-networking/ingress/>. Where that leaves a choice, the behaviour
//! is that of ingress-nginx.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use corten_client::Key;
use corten_routes::{Access, Action, Backend, CHALLENGE_PATH, Condition, Match, PathMatch, Route, Rule, path};
use serde_json::{Value, json};

use super::hosts::{self, ANY_HOST};
use super::ingress_classes::{self, Selection};
use super::sites::{self, Candidate, KEY_BYTES};
use super::{HTTP_PORT, HTTPS_PORT, Planner, Problem, Problems, problem, references};
use crate::annotations::Canary;
use crate::object::{Fields, Kind, Object};

/// The valid certificates of the hosts that have TLS, by namespace and host.
type Certificates<'a> = HashMap<(&'a str, &'a str), Vec<String>>;
/// The unique key of a rule: the host, the path, and whether it is a default backend.
type Position<'a> = (&'a str, PathMatch, bool);

struct Ingress<'a> {
    object: &'a Arc<Object>,
    rules: Vec<(&'a str, Candidate)>,
    problems: Problems,
    is_served: bool,
}

pub(super) fn plan(planner: &mut Planner<'_>) {
    let (mut all, mut certificates) = (Vec::new(), Certificates::new());
    for object in planner.inputs.oldest_first(Kind::Ingress) {
        let selected = match ingress_classes::select(planner.inputs, object) {
            None => continue,
            Some(Selection::Explicit) => Ok(()),
            Some(Selection::Implicit) => ingress_classes::check_implicit(planner, object),
        };
        match selected {
            Ok(()) => all.push(Ingress::read(planner, object, &mut certificates)),
            Err(problem) => planner.report(object, Value::Null, [problem].into()),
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
                let merged = merge_canary(planner, primary, options, &candidate.rule.route, &backends[0]);
                canary.is_served &= merged.is_ok();
                canary.problems.extend(merged.err());
            }
        }
    }
    primaries.into_iter().chain(canaries).for_each(|ingress| ingress.publish(planner, &certificates));
}

impl<'a> Ingress<'a> {
    fn read(planner: &mut Planner<'a>, object: &'a Arc<Object>, certificates: &mut Certificates<'a>) -> Self {
        let mut this = Self { object, rules: Vec::new(), problems: Problems::new(), is_served: false };
        let route = planner.route(object, &mut this.problems).map_err(|why| this.refuse(&why)).ok();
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
                let rule = this.rule(planner, PathMatch::default(), backend, route.as_ref());
                this.rules.push((host, Candidate { rule, ..Candidate::default() }));
            }
            if let Some((root, route)) = object.options().app_root.clone().zip(route.clone()) {
                let matches = Match { path: PathMatch::Exact("/".to_owned()), ..Match::default() };
                let rule = Rule { matches, route, action: Action::RedirectTo(302, root), requires_tls: false };
                this.rules
                    .push((host, Candidate { rule, host_rank: hosts::specificity(host), ..Candidate::default() }));
            }
        }
        this.read_tls(planner, &hosts, certificates);
        this
    }

    fn refuse(&mut self, why: &str) {
        self.problems.insert(problem("RouteRefused", why));
    }

    fn add_path(&mut self, planner: &mut Planner<'a>, host: &'a str, entry: &Value, mut route: Option<&Arc<Route>>) {
        let (text, path_type, options) = (entry.text("path"), entry.text("pathType"), self.object.options());
        let may_be_regex = path_type == "ImplementationSpecific" || options.route.rewrite_path.is_some();
        let is_regex = options.uses_regex || (may_be_regex && text.contains(['(', '[', '*', '+', '?', '|', '$', '\\']));
        let (path, path_length) = if path_type == "Exact" {
            (PathMatch::Exact(path::strict(text).into_owned()), text.len())
        } else if !is_regex {
            sites::prefix(text)
        } else if let Err(why) = self.object.check_regex(text) {
            self.refuse(&why);
            if route.take().is_some_and(|route| route.access == Access::default()) {
                return;
            }
            (sites::literal_start(text), text.len())
        } else {
            (PathMatch::Regex(format!("(?i)^(?:{text})")), text.trim_end_matches('/').len())
        };
        let rule = self.rule(planner, path, &entry["backend"], route);
        self.rules.push((host, Candidate { rule, host_rank: hosts::specificity(host), path_length, bytes: 0 }));
    }

    fn rule(
        &mut self,
        planner: &mut Planner<'a>,
        path: PathMatch,
        backend: &Value,
        route: Option<&Arc<Route>>,
    ) -> Rule {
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
        Rule { matches: Match { path, ..Match::default() }, route, requires_tls: false, action }
    }

    /// A host keeps requiring TLS while its certificate is unusable.
    fn read_tls(&mut self, planner: &mut Planner<'a>, own_hosts: &[&'a str], certificates: &mut Certificates<'a>) {
        let object: &'a Arc<Object> = self.object;
        let (entries, uses_acme) = (object.spec.list("tls"), object.options().uses_acme);
        let own_wildcards = Vec::from_iter(own_hosts.iter().filter(|host| host.starts_with('*')));
        for entry in entries.iter().chain((uses_acme && entries.is_empty()).then_some(&Value::Null)) {
            let names = Some(entry.texts("hosts")).filter(|it| !it.is_empty()).unwrap_or_else(|| own_hosts.to_vec());
            let key = match entry.text("secretName") {
                "" => Key::new(object.namespace(), format!("{}-tls", object.metadata.name)),
                name => Key::new(object.namespace(), name),
            };
            // Entries and hosts multiply, in memory and in time.
            let bytes = (names.len() + own_wildcards.len()) * (KEY_BYTES + key.namespace.len() + key.name.len());
            if let Err(excess) = planner.sites.charge(object.namespace(), bytes + names.len() * own_wildcards.len()) {
                // The namespace's rules are refused too, so none is served without TLS.
                self.problems.insert(excess);
                return;
            }
            if uses_acme {
                self.problems.extend(names.iter().filter_map(|name| planner.order(object, &key, name).err()));
            }
            let found =
                planner.certificate(&key, &names, &mut self.problems).map_err(|it| self.problems.insert(it)).ok();
            let wildcards = own_wildcards.iter().copied().filter(|it| names.iter().any(|name| hosts::covers(it, name)));
            for host in names.iter().chain(wildcards) {
                certificates.entry((object.namespace(), host)).or_default().extend(found.clone());
            }
        }
    }

    fn publish(self, planner: &mut Planner<'a>, certificates: &Certificates<'a>) {
        let Self { object, rules, mut problems, is_served } = self;
        let (options, mut ports) = (object.options(), &[HTTP_PORT][..]);
        let mut secured = HashSet::new();
        for (host, mut candidate) in rules {
            let wildcard = (!certificates.is_empty()).then(|| hosts::wildcard(host)).flatten();
            let tls = [host]
                .into_iter()
                .chain(wildcard.as_deref())
                .find_map(|it| certificates.get(&(object.namespace(), it)));
            if let Some(keys) = tls {
                ports = &[HTTP_PORT, HTTPS_PORT];
                planner.plan.table.settings.ports.insert(HTTPS_PORT, true);
                if secured.insert(host) {
                    problems.extend(planner.sites.with_certificates(host, HTTPS_PORT, object.namespace(), keys).err());
                }
                problems.extend(planner.sites.add(host, HTTPS_PORT, object, candidate.clone()).err());
            } else if planner.config.trusted_proxies.is_empty()
                && options.route.access.authentication.as_ref().is_some_and(|it| it.has_sessions)
            {
                problems.insert(problem("TLSRequired", format!("sign-in needs HTTPS; add {host} to spec.tls")));
            }
            // An external ACME client, such as cert-manager, is validated before there is a certificate.
            let is_challenge = matches!(&candidate.rule.matches.path, PathMatch::Exact(path) | PathMatch::Prefix(path)
                if path.starts_with(CHALLENGE_PATH.trim_end_matches('/')));
            candidate.rule.requires_tls =
                !is_challenge && (options.force_ssl_redirect || (tls.is_some() && options.ssl_redirect));
            planner.plan.table.settings.ports.insert(HTTP_PORT, false);
            problems.extend(planner.sites.add(host, HTTP_PORT, object, candidate).err());
        }
        let served = planner.exposure.of(ports);
        problems.extend(served.problem.clone());
        let addresses = (is_served && !served.addresses.is_empty())
            .then(|| Value::from_iter(served.addresses.iter().map(|address| json!({"ip": address}))));
        planner.report(object, json!({"loadBalancer": {"ingress": addresses}}), problems);
    }
}

fn position<'a>(host: &'a str, candidate: &Candidate) -> Position<'a> {
    (host, candidate.rule.matches.path.clone(), candidate.host_rank == 0)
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

/// Gives a canary its share of a rule. The rule's options, and so its access control, apply to both backends.
fn merge_canary(
    planner: &Planner<'_>,
    primary: Option<(&mut Ingress<'_>, usize)>,
    canary: &Canary,
    route: &Route,
    backend: &Backend,
) -> Result<(), Problem> {
    let unmatched =
        "a canary needs an Ingress in this namespace with the same host and path, and without another canary";
    let (Ingress { rules, object, .. }, at) = primary.ok_or_else(|| problem("RouteRefused", unmatched))?;
    let (host, original) = rules[at].clone();
    let Action::Forward(backends) = &mut rules[at].1.rule.action else { return Ok(()) };
    let (own, inherited) = (Route { name: String::new(), ..route.clone() }, &*original.rule.route);
    if own != Route::default() && own != (Route { name: String::new(), ..inherited.clone() }) {
        let message = format!("a canary has the options of {}; remove its other annotations", inherited.name);
        return Err(problem("RouteRefused", message));
    }
    let endpoints = backend.service.as_deref().and_then(|service| planner.plan.table.endpoints.get(service));
    if endpoints.is_none_or(|endpoints| endpoints.is_empty()) {
        return Ok(());
    }
    let backend = Backend { protocol: object.options().protocol.unwrap_or(backend.protocol), ..backend.clone() };
    backends[0].weight = canary.total - canary.weight;
    backends.push(Backend { weight: canary.weight, ..backend.clone() });
    let Some(name) = &canary.header else { return Ok(()) };
    let always = (canary.header_value.as_deref().unwrap_or("always"), Action::Forward(vec![backend]));
    let never = canary.header_value.is_none().then(|| ("never", original.rule.action.clone()));
    for (value, action) in [always].into_iter().chain(never) {
        let mut forced = Candidate { bytes: name.len() + value.len(), ..original.clone() };
        forced.rule.matches.headers.push(Condition { name: name.clone(), value: value.to_owned(), is_regex: false });
        forced.rule.action = action;
        rules.push((host, forced));
    }
    Ok(())
}
