//! GatewayClasses, Gateways and their listeners. All Gateways share the proxies and their addresses.
//!
//! Spec: <https://gateway-api.sigs.k8s.io/reference/spec/>

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use corten_api::well_known::INGRESS_CONTROLLER;
use serde_json::{Value, json};

use super::conditions::Conditions;
use super::hosts::ANY_HOST;
use super::{HTTP_PORT, HTTPS_PORT, Planner, Problem, Problems, problem, routes};
use crate::inputs::Inputs;
use crate::metadata::{GATEWAY_GROUP, Kind};
use crate::object::{Fields, Object};

/// SSH, DNS and its server, the kubelet API and node ports.
const RESERVED_PORTS: [RangeInclusive<u16>; 6] = [0..=0, 22..=22, 53..=53, 1001..=1009, 10250..=10250, 30000..=32767];
const MAX_PORTS: usize = 200;
/// The limit of the Gateway's schema.
const MAX_ADDRESSES: usize = 16;

pub(super) struct Gateway<'a> {
    pub(super) object: &'a Arc<Object>,
    pub(super) listeners: Vec<Listener<'a>>,
    rejection: Option<Problem>,
    warnings: Problems,
}

pub(super) struct Listener<'a> {
    pub(super) spec: &'a Value,
    pub(super) port: u16,
    pub(super) host: &'a str,
    pub(super) certificates: Vec<String>,
    /// The kinds of its routes.
    pub(super) kinds: Vec<Kind>,
    /// Why it is not accepted.
    pub(super) rejection: Option<Problem>,
    unresolved: Option<Problem>,
    /// The hosts of its sites, each with the namespace that asks for it.
    pub(super) hosts: BTreeSet<(&'a str, &'a str)>,
    pub(super) attached_routes: usize,
}

pub(super) fn is_ours(inputs: &Inputs, gateway: &Object) -> bool {
    let class = inputs.get(Kind::GatewayClass, "", gateway.spec.text("gatewayClassName"));
    class.is_some_and(|class| class.spec["controllerName"] == INGRESS_CONTROLLER && parameters(&class.spec).is_none())
}

pub(super) fn plan(planner: &mut Planner<'_>) {
    let inputs = planner.inputs;
    for class in inputs.all(Kind::GatewayClass).filter(|class| class.spec["controllerName"] == INGRESS_CONTROLLER) {
        let mut conditions = Conditions::new(class, Some(&class.status), planner.now);
        conditions.unless("Accepted", parameters(&class.spec).as_ref());
        planner.report(class, json!({"conditions": conditions.list}), Problems::new());
    }
    let ours = inputs.oldest_first(Kind::Gateway).into_iter().filter(|gateway| is_ours(inputs, gateway));
    let mut gateways: Vec<_> = ours.map(|object| Gateway::read(planner, object)).collect();
    routes::plan(planner, &mut gateways);
    gateways.into_iter().for_each(|gateway| gateway.publish(planner));
}

fn parameters(spec: &Value) -> Option<Problem> {
    spec.get("parametersRef").map(|_| problem("InvalidParameters", "parametersRef is not supported; remove it"))
}

impl<'a> Gateway<'a> {
    fn read(planner: &mut Planner<'a>, object: &'a Arc<Object>) -> Self {
        let (spec, mut warnings) = (&object.spec, Problems::new());
        let rejection = if let Err(why) = planner.route(object, &mut warnings) {
            Some(problem("Invalid", why))
        } else if spec.list("addresses").iter().any(|address| address.get("value").is_some()) {
            Some(problem("UnsupportedAddress", "a Gateway has the addresses of the proxies; remove spec.addresses"))
        } else if spec["tls"].as_object().is_some_and(|tls| !tls.is_empty()) {
            Some(problem("Invalid", "client certificates are not supported; remove spec.tls"))
        } else {
            parameters(&spec["infrastructure"])
        };
        if spec["allowedListeners"]["namespaces"].text_or("from", "None") != "None" {
            warnings
                .insert(problem("FieldIgnored", "ListenerSets are not supported, so allowedListeners has no effect"));
        }
        let mut gateway = Self { object, listeners: Vec::new(), rejection, warnings };
        gateway.listeners = spec.list("listeners").iter().map(|spec| gateway.listener(planner, spec)).collect();
        gateway
    }

    fn listener(&mut self, planner: &mut Planner<'a>, spec: &'a Value) -> Listener<'a> {
        let (port, host) = (spec.number("port").unwrap_or_default(), spec.text_or("hostname", ANY_HOST));
        let named = spec["allowedRoutes"].list("kinds");
        let supported: &[Kind] = match spec.text("protocol") {
            "HTTP" | "HTTPS" => &[Kind::HTTPRoute, Kind::GRPCRoute],
            "TLS" if spec["tls"]["mode"] == "Passthrough" => &[Kind::TLSRoute],
            _ => &[],
        };
        let names = |it: &Value, kind: &Kind| {
            it["kind"] == format!("{kind:?}") && it.text_or("group", GATEWAY_GROUP) == GATEWAY_GROUP
        };
        let kinds = supported.iter().filter(|kind| named.is_empty() || named.iter().any(|it| names(it, kind)));
        let is_supported = |it: &Value| supported.iter().any(|kind| names(it, kind));
        let mut listener = Listener {
            spec,
            port,
            host,
            certificates: Vec::new(),
            kinds: kinds.copied().collect(),
            rejection: self.rejection.clone().or_else(|| self.open(planner, spec, port, host).err()),
            unresolved: (!named.iter().all(is_supported))
                .then(|| problem("InvalidRouteKinds", format!("this listener supports only {supported:?}"))),
            hosts: [(host, self.object.namespace())].into(),
            attached_routes: 0,
        };
        for reference in if listener.terminates_tls() { spec["tls"].list("certificateRefs") } else { &[] } {
            let found = planner.granted(self.object, reference, "Secret", "InvalidCertificateRef").and_then(|key| {
                self.warnings.extend(planner.order(self.object, &key, host).err());
                planner.certificate(self.object, &key, &[host], &mut self.warnings)
            });
            match found {
                Ok(key) => listener.certificates.push(key),
                Err(problem) => listener.unresolved = Some(problem),
            }
        }
        listener
    }

    /// Claims a listener's port and host.
    fn open(&self, planner: &mut Planner<'a>, spec: &Value, port: u16, host: &'a str) -> Result<(), Problem> {
        let (tls, ports) = (&spec["tls"], &mut planner.plan.table.settings.ports);
        let is_tls = match spec.text("protocol") {
            "HTTP" => false,
            "HTTPS" if tls.text_or("mode", "Terminate") == "Terminate" => true,
            "TLS" if tls["mode"] == "Passthrough" => true,
            "TLS" => return Err(problem("UnsupportedValue", "a TLS listener needs tls.mode: Passthrough")),
            _ => return Err(problem("UnsupportedProtocol", "only HTTP, HTTPS and TLS are supported")),
        };
        if tls["options"].as_object().is_some_and(|options| !options.is_empty()) {
            return Err(problem("UnsupportedValue", "tls.options is not supported; remove it"));
        }
        if RESERVED_PORTS.iter().any(|range| range.contains(&port)) || planner.config.reserved_ports.contains(&port) {
            return Err(problem("PortUnavailable", format!("the nodes need port {port} themselves; choose another")));
        }
        let assigned =
            matches!(port, HTTP_PORT | HTTPS_PORT).then_some(port == HTTPS_PORT).or(ports.get(&port).copied());
        if assigned.is_none() && ports.len() >= MAX_PORTS {
            return Err(problem("PortUnavailable", format!("the proxy already has {MAX_PORTS} ports")));
        }
        let clashes = |other: &Value| {
            let compatible: &[&str] = if is_tls { &["HTTPS", "TLS", "UDP"] } else { &["HTTP", "UDP"] };
            other["port"] == port && !compatible.contains(&other.text("protocol"))
        };
        if assigned == Some(!is_tls) || self.object.spec.list("listeners").iter().any(clashes) {
            return Err(problem("ProtocolConflict", format!("port {port} has another protocol; choose another port")));
        }
        planner.hosts.claim(host, self.object)?;
        ports.insert(port, is_tls);
        Ok(())
    }

    fn publish(mut self, planner: &mut Planner<'a>) {
        let (object, mut addresses, mut listeners, mut failures) =
            (self.object, BTreeSet::new(), Vec::new(), Vec::new());
        for listener in &self.listeners {
            let failure = listener.publish(planner, &mut self.warnings);
            if listener.rejection.is_none() {
                addresses.extend(&planner.exposure.of(&[listener.port]).addresses);
            }
            listeners.push(listener.status(object, planner, failure.as_ref()));
            failures.extend(failure);
        }
        let rejected: Vec<_> =
            self.listeners.iter().filter(|it| it.rejection.is_some()).map(|it| it.spec.text("name")).collect();
        let mut conditions = Conditions::new(object, Some(&object.status), planner.now);
        if self.rejection.is_none() && !rejected.is_empty() {
            let message = format!("these listeners are not valid: {}", rejected.join(", "));
            conditions.add("Accepted", rejected.len() < listeners.len(), "ListenersNotValid", &message);
        } else {
            conditions.unless("Accepted", self.rejection.as_ref());
        }
        let pending = failures.iter().find(|failure| failure.reason == "Pending");
        conditions.unless("Programmed", pending.or(failures.first().filter(|_| failures.len() == listeners.len())));
        let addresses =
            addresses.iter().take(MAX_ADDRESSES).map(|it: &std::net::IpAddr| json!({"type": "IPAddress", "value": it}));
        let status =
            json!({"conditions": conditions.list, "listeners": listeners, "addresses": Value::from_iter(addresses)});
        planner.report(object, status, self.warnings);
    }
}

impl<'a> Listener<'a> {
    fn terminates_tls(&self) -> bool {
        self.rejection.is_none() && self.spec["protocol"] == "HTTPS"
    }

    /// Completes its sites. Returns why it is not programmed.
    fn publish(&self, planner: &mut Planner<'a>, warnings: &mut Problems) -> Option<Problem> {
        if let Some(rejection) = &self.rejection {
            return Some(problem("Invalid", &rejection.message));
        }
        // A TLS listener has sites only for its routes, so that it takes no connection from the others on its port.
        let is_relay = self.spec["protocol"] == "TLS";
        for (host, namespace) in &self.hosts {
            if is_relay && (*host == ANY_HOST || !planner.sites.has(host, self.port)) {
                continue;
            }
            match planner.sites.with_certificates(host, self.port, namespace, &self.certificates) {
                Ok(site) => {
                    site.is_deep_wildcard = true;
                    site.listener = self.terminates_tls().then_some(self.host).or(site.listener);
                }
                Err(excess) => {
                    warnings.insert(problem(excess.reason, format!("namespace {namespace}: {}", excess.message)));
                }
            }
        }
        if self.spec["protocol"] == "HTTPS" && self.certificates.is_empty() {
            return Some(problem(
                "Invalid",
                self.unresolved.as_ref().map_or("it has no certificate", |it| &it.message),
            ));
        }
        let served = planner.exposure.of(&[self.port]);
        warnings.extend(served.problem.clone());
        let message = served.problem.as_ref().map_or("the proxy is starting", |problem| &problem.message);
        served.addresses.is_empty().then(|| problem("Pending", message))
    }

    fn status(&self, gateway: &Object, planner: &Planner<'_>, failure: Option<&Problem>) -> Value {
        let old = gateway.status.list("listeners").iter().find(|old| old["name"] == self.spec["name"]);
        let mut conditions = Conditions::new(gateway, old, planner.now);
        conditions.unless("Accepted", self.rejection.as_ref());
        conditions.unless("Programmed", failure);
        conditions.unless("ResolvedRefs", self.unresolved.as_ref());
        match self.rejection.as_ref().filter(|rejection| rejection.reason.ends_with("Conflict")) {
            Some(Problem { reason, message }) => conditions.add("Conflicted", true, reason, message),
            None => conditions.add("Conflicted", false, "NoConflicts", ""),
        }
        let kinds = self.kinds.iter().map(|kind| json!({"group": GATEWAY_GROUP, "kind": format!("{kind:?}")}));
        json!({
            "name": self.spec["name"],
            "attachedRoutes": self.attached_routes,
            "supportedKinds": Value::from_iter(kinds),
            "conditions": conditions.list,
        })
    }
}
