//! Attaches HTTPRoutes to the listeners of Gateways.

use std::collections::BTreeSet;
use std::sync::Arc;

use corten_api::selector::Labels;
use corten_api::well_known::INGRESS_CONTROLLER;
use serde_json::{Value, json};

use super::conditions::Conditions;
use super::gateways::{Gateway, Listener};
use super::hosts::{ANY_HOST, covers, specificity};
use super::http_rules::{self, Rules};
use super::sites::Candidate;
use super::{Planner, Problem, Problems, problem};
use crate::object::{Fields, GATEWAY_GROUP, Kind, Object};

struct HttpRoute<'a> {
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
    let objects = planner.inputs.oldest_first(Kind::HTTPRoute).into_iter();
    let routes: Vec<_> = objects.map(|object| HttpRoute::read(planner, gateways, object)).collect();
    routes.into_iter().for_each(|route| route.publish(planner, gateways));
}

impl<'a> HttpRoute<'a> {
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
        let is_allowed = |it: &Listener<'_>| allows(planner, gateway.object, it, self.object.namespace());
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

    fn publish(mut self, planner: &mut Planner<'a>, gateways: &mut [Gateway<'a>]) {
        let object = self.object;
        let (ours, mut parents): (Vec<_>, Vec<_>) =
            object.status.list("parents").iter().cloned().partition(|it| it["controllerName"] == INGRESS_CONTROLLER);
        if self.parents.is_empty() {
            if !ours.is_empty() {
                planner.report(object, json!({"parents": parents}), Problems::new());
            }
            return;
        }
        let Rules { candidates, mut rejection, dropped, unresolved } =
            http_rules::read(planner, object, &mut self.warnings);
        for (gateway, at) in &self.listeners {
            let listener = &mut gateways[*gateway].listeners[*at];
            listener.attached_routes += usize::from(rejection.is_none());
            rejection = self.add_rules(planner, listener, &candidates).or(rejection);
        }
        for (parent, unattached) in &self.parents {
            let mut conditions =
                Conditions::new(object, ours.iter().find(|it| it["parentRef"] == **parent), planner.now);
            let rejection = unattached.as_ref().or(rejection.as_ref());
            conditions.unless("Accepted", rejection);
            conditions.unless("ResolvedRefs", unresolved.as_ref());
            if let (None, Some(message)) = (rejection, &dropped) {
                conditions.add("PartiallyInvalid", true, "UnsupportedValue", message);
            }
            parents.push(
                json!({"parentRef": parent, "controllerName": INGRESS_CONTROLLER, "conditions": conditions.list}),
            );
        }
        // Two controllers must not keep reordering the list.
        let old = object.status.list("parents");
        parents.sort_by_cached_key(|parent| old.iter().position(|it| it == parent).unwrap_or(usize::MAX));
        planner.report(object, json!({"parents": parents}), self.warnings);
    }

    fn add_rules(
        &self,
        planner: &mut Planner<'a>,
        listener: &Listener<'a>,
        candidates: &[Candidate],
    ) -> Option<Problem> {
        let has_host = |name: &&str| listener.hosts.range((*name, "")..).next().is_some_and(|(host, _)| host == name);
        let hosts: BTreeSet<&'a str> = match self.hostnames.iter().any(|name| name.starts_with('*')) {
            _ if listener.rejection.is_some() => return None,
            true => listener.hosts.iter().map(|(host, _)| *host).collect(),
            false => self.hostnames.iter().copied().filter(has_host).collect(),
        };
        let mut failure = None;
        for host in hosts {
            let matching = self.hostnames.iter().filter(|name| covers(name, host)).map(|name| specificity(name));
            let Some(host_rank) = matching.max().map(|rank| rank.max(specificity(listener.host))) else { continue };
            let add = |it: &Candidate| {
                planner.sites.add(host, listener.port, self.object, Candidate { host_rank, ..it.clone() })
            };
            failure = candidates.iter().try_for_each(add).err().or(failure);
        }
        failure
    }
}

fn allows(planner: &Planner<'_>, gateway: &Object, listener: &Listener<'_>, namespace: &str) -> bool {
    let allowed = &listener.spec["allowedRoutes"]["namespaces"];
    let is_selected = || {
        let selector = Labels::from_selector(&serde_json::from_value(allowed["selector"].clone()).ok()?).ok()?;
        Some(selector.matches(planner.inputs.cluster.namespace_labels.get(namespace)?))
    };
    listener.allows_http_routes
        && match allowed.text_or("from", "Same") {
            "All" => true,
            "Same" => namespace == gateway.namespace(),
            "Selector" => is_selected() == Some(true),
            _ => false,
        }
}
