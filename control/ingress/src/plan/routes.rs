//! Attaches HTTPRoutes, GRPCRoutes and TLSRoutes to the listeners of Gateways.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use corten_api::selector::Labels;
use corten_api::well_known::INGRESS_CONTROLLER;
use corten_routes::Match;
use serde_json::{Value, json};

use super::conditions::{Conditions, merge_entries};
use super::gateways::{Gateway, Listener};
use super::hosts::{ANY_HOST, covers, specificity};
use super::route_rules::{self, Rules};
use super::sites::Candidate;
use super::{Planner, Problem, Problems, problem};
use crate::metadata::{GATEWAY_GROUP, Kind};
use crate::object::{Fields, Object};

/// The first route and Gateway for each port, host, specificity of the host and match.
type Claims<'a> = HashMap<(u16, &'a str, usize, Match), (&'a Object, &'a Object)>;

struct AttachedRoute<'a> {
    object: &'a Arc<Object>,
    hostnames: Vec<&'a str>,
    /// Its references to this controller's Gateways, and why each was rejected.
    parents: Vec<(&'a Value, Option<Problem>)>,
    /// The indexes of Gateways and of their listeners.
    listeners: BTreeSet<(usize, usize)>,
    warnings: Problems,
}

pub(super) fn plan<'a>(planner: &mut Planner<'a>, gateways: &mut [Gateway<'a>]) {
    // A route with a wildcard also serves the hosts that other routes name, so all hosts must be known first.
    let inputs = planner.inputs;
    let objects = [Kind::HTTPRoute, Kind::GRPCRoute, Kind::TLSRoute].into_iter().flat_map(|it| inputs.oldest_first(it));
    let routes: Vec<_> = objects.map(|object| AttachedRoute::read(planner, gateways, object)).collect();
    let mut claims = Claims::new();
    routes.into_iter().for_each(|route| route.publish(planner, gateways, &mut claims));
}

impl<'a> AttachedRoute<'a> {
    fn read(planner: &mut Planner<'a>, gateways: &mut [Gateway<'a>], object: &'a Arc<Object>) -> Self {
        let hostnames = Some(object.spec.texts("hostnames")).filter(|it| !it.is_empty()).unwrap_or(vec![ANY_HOST]);
        let mut route =
            Self { object, hostnames, parents: Vec::new(), listeners: BTreeSet::new(), warnings: Problems::new() };
        for parent in object.spec.list("parentRefs") {
            let is_parent = |gateway: &Gateway<'_>| {
                parent["name"] == gateway.object.metadata.name
                    && parent.text_or("namespace", object.namespace()) == gateway.object.namespace()
                    && (parent.text_or("group", GATEWAY_GROUP), parent.text_or("kind", "Gateway"))
                        == (GATEWAY_GROUP, "Gateway")
            };
            if let Some(index) = gateways.iter().position(is_parent) {
                let rejection = route.attach(planner, parent, index, &mut gateways[index]).err();
                route.parents.push((parent, rejection));
            }
        }
        route
    }

    fn attach(
        &mut self,
        planner: &mut Planner<'a>,
        parent: &Value,
        index: usize,
        gateway: &mut Gateway<'a>,
    ) -> Result<(), Problem> {
        let mut selected: Vec<usize> = (0..gateway.listeners.len()).collect();
        let mut narrow = |keep: &dyn Fn(&Listener<'_>) -> bool, reason, message: &str| {
            selected.retain(|at| keep(&gateway.listeners[*at]));
            if selected.is_empty() { Err(problem(reason, message)) } else { Ok(()) }
        };
        let is_named = |it: &Listener<'_>| {
            parent.get("sectionName").is_none_or(|name| *name == it.spec["name"])
                && parent.get("port").is_none_or(|port| *port == it.port)
        };
        narrow(&is_named, "NoMatchingParent", "the Gateway has no listener with this sectionName and port")?;
        let is_allowed = |it: &Listener<'_>| allows(planner, gateway.object, it, self.object);
        narrow(&is_allowed, "NotAllowedByListeners", "the listeners' allowedRoutes exclude this namespace or kind")?;
        let mut result =
            Err(problem("NoMatchingListenerHostname", "no listener's hostname matches those of the route"));
        for at in selected {
            let Listener { host: own, port, .. } = gateway.listeners[at];
            for name in &self.hostnames {
                let Some(host) = covers(own, name).then_some(*name).or(covers(name, own).then_some(own)) else {
                    continue;
                };
                // A request belongs to the most specific listener only.
                let takes = |it: &Listener<'_>| {
                    it.port == port && covers(it.host, host) && specificity(it.host) > specificity(own)
                };
                if gateway.listeners[at].rejection.is_none() && !gateway.listeners.iter().any(takes) {
                    if let Err(conflict) = planner.hosts.claim(host, gateway.object) {
                        self.warnings.insert(conflict.clone());
                        result = result.or(Err(conflict));
                        continue;
                    }
                    gateway.listeners[at].hosts.insert((host, self.object.namespace()));
                }
                self.listeners.insert((index, at));
                result = Ok(());
            }
        }
        result
    }

    fn publish(mut self, planner: &mut Planner<'a>, gateways: &mut [Gateway<'a>], claims: &mut Claims<'a>) {
        let object = self.object;
        let old = object.status.list("parents");
        let ours = Vec::from_iter(old.iter().filter(|it| it["controllerName"] == INGRESS_CONTROLLER));
        if self.parents.is_empty() {
            if !ours.is_empty() {
                planner.report(object, json!({"parents": merge_entries(old, Vec::new())}), Problems::new());
            }
            return;
        }
        let Rules { candidates, mut rejection, dropped, unresolved, policies } =
            route_rules::read(planner, object, &mut self.warnings);
        let mut hidden = Vec::new();
        let has_several = gateways.len() > 1;
        for (gateway, at) in &self.listeners {
            let Gateway { object: parent, listeners, .. } = &mut gateways[*gateway];
            let listener = &mut listeners[*at];
            listener.attached_routes += usize::from(rejection.is_none());
            for (host, host_rank) in self.hosts(listener) {
                let added = candidates.iter().try_for_each(|candidate| {
                    self.add(planner, host, listener.port, Candidate { host_rank, ..candidate.clone() })?;
                    if has_several {
                        let position = (listener.port, host, host_rank, candidate.rule.matches.clone());
                        hidden.push(conflict(*claims.entry(position).or_insert((object, parent)), (object, parent)));
                    }
                    Ok(())
                });
                rejection = added.err().or(rejection);
            }
            for policy in &policies {
                planner.policy_users.entry(policy.clone()).or_default().insert(parent.metadata.key());
            }
        }
        let rejection = rejection.or_else(|| hidden.first().cloned().flatten().filter(|_| !hidden.contains(&None)));
        self.warnings.extend(hidden.into_iter().flatten());
        let parents = self.parents.iter().map(|(parent, unattached)| {
            let known = ours.iter().copied().find(|it| it["parentRef"] == **parent);
            let mut conditions = Conditions::new(object, known, planner.now);
            let rejection = unattached.as_ref().or(rejection.as_ref());
            conditions.unless("Accepted", rejection);
            conditions.unless("ResolvedRefs", unresolved.as_ref());
            if let (None, Some(message)) = (rejection, &dropped) {
                conditions.add("PartiallyInvalid", true, "UnsupportedValue", message);
            }
            json!({"parentRef": parent, "controllerName": INGRESS_CONTROLLER, "conditions": conditions.list})
        });
        let status = json!({"parents": merge_entries(old, parents.collect())});
        planner.report(object, status, self.warnings);
    }

    /// Returns the hosts of a listener that it serves, each with the specificity of its match.
    fn hosts(&self, listener: &Listener<'a>) -> Vec<(&'a str, usize)> {
        let has_host = |name: &&str| listener.hosts.range((*name, "")..).next().is_some_and(|(host, _)| host == name);
        let hosts: BTreeSet<&'a str> = match self.hostnames.iter().any(|name| name.starts_with('*')) {
            _ if listener.rejection.is_some() => return Vec::new(),
            // A connection has one route, which is that of the most specific site.
            _ if self.object.kind == Kind::TLSRoute => {
                let narrowed =
                    self.hostnames.iter().map(|name| if covers(name, listener.host) { listener.host } else { name });
                narrowed.filter(has_host).collect()
            }
            true => listener.hosts.iter().map(|(host, _)| *host).collect(),
            false => self.hostnames.iter().copied().filter(has_host).collect(),
        };
        let ranked = |host| {
            let matching = self.hostnames.iter().filter(|name| covers(name, host)).map(|name| specificity(name));
            Some((host, matching.max()?.max(specificity(listener.host))))
        };
        hosts.into_iter().filter_map(ranked).collect()
    }

    fn add(&self, planner: &mut Planner<'a>, host: &'a str, port: u16, candidate: Candidate) -> Result<(), Problem> {
        match self.object.kind {
            Kind::TLSRoute if host == ANY_HOST => {
                Err(problem("UnsupportedValue", "it or its listener needs a host name"))
            }
            Kind::TLSRoute => planner.sites.pass_through(host, port, self.object, candidate),
            _ => planner.sites.add(host, port, self.object, candidate),
        }
    }
}

/// All Gateways have the same addresses, so only one of them can serve a request.
fn conflict((first, its_gateway): (&Object, &Object), (route, gateway): (&Object, &Object)) -> Option<Problem> {
    (!std::ptr::eq(first, route) && !std::ptr::eq(its_gateway, gateway)).then(|| {
        let (name, other) = (&first.options().route.name, its_gateway.metadata.key());
        let message =
            format!("{name} of Gateway {other} has the same port, host and match; give them different host names");
        problem("PathConflict", message)
    })
}

fn allows(planner: &Planner<'_>, gateway: &Object, listener: &Listener<'_>, route: &Object) -> bool {
    let namespace = route.namespace();
    let allowed = &listener.spec["allowedRoutes"]["namespaces"];
    let is_selected = || {
        let selector = Labels::from_selector(&serde_json::from_value(allowed["selector"].clone()).ok()?).ok()?;
        Some(selector.matches(planner.inputs.cluster.namespace_labels.get(namespace)?))
    };
    listener.kinds.contains(&route.kind)
        && match allowed.text_or("from", "Same") {
            "All" => true,
            "Same" => namespace == gateway.namespace(),
            "Selector" => is_selected() == Some(true),
            _ => false,
        }
}
