//! Selects the Ingresses that the proxy serves.

use std::sync::Arc;

use corten_api::well_known::{INGRESS_CLASS, INGRESS_CONTROLLER};

use super::{HTTP_PORT, HTTPS_PORT, Planner, Problem, problem};
use crate::inputs::Inputs;
use crate::object::{Fields, Kind, Object};

pub(super) enum Selection {
    /// Its class, or the default class, is this controller's.
    Explicit,
    /// It has no class, and no other controller has one either.
    Implicit,
}

pub(super) fn select(inputs: &Inputs, ingress: &Object) -> Option<Selection> {
    let is_ours = |class: &&Arc<Object>| class.spec["controller"] == INGRESS_CONTROLLER;
    let ours = || inputs.all(Kind::IngressClass).filter(is_ours);
    match ingress.spec["ingressClassName"].as_str().or(ingress.annotation("kubernetes.io/ingress.class")) {
        Some(name) => ours().any(|class| class.metadata.name == name).then_some(Selection::Explicit),
        None if ours().any(|class| class.annotation("ingressclass.kubernetes.io/is-default-class") == Some("true")) => {
            Some(Selection::Explicit)
        }
        None => inputs.all(Kind::IngressClass).all(|class| is_ours(&class)).then_some(Selection::Implicit),
    }
}

/// Refuses an Ingress without a class that may be meant for another controller, or that an upgrade would expose.
pub(super) fn check_implicit(planner: &mut Planner<'_>, ingress: &Object) -> Result<(), Problem> {
    let created = ingress.metadata.creation_timestamp;
    let user = [HTTP_PORT, HTTPS_PORT].into_iter().find_map(|port| Some((port, planner.exposure.any_user(port)?)));
    // Otherwise any namespace could withdraw it by asking for the port.
    let why = match user.filter(|_| !is_served(planner, ingress)) {
        Some((port, user)) => format!("{user} uses port {port}"),
        None if planner.inputs.all(Kind::IngressClass).any(|it| it.metadata.creation_timestamp <= created) => {
            return Ok(());
        }
        None => format!("is older than IngressClass {INGRESS_CLASS}"),
    };
    let message = format!("it has no class, and {why}; for the built-in proxy, set ingressClassName: {INGRESS_CLASS}");
    Err(problem("NoIngressClass", message))
}

/// Whether its status has an address at which the proxy listens.
fn is_served(planner: &mut Planner<'_>, ingress: &Object) -> bool {
    let own = &planner.exposure.of(&[HTTP_PORT]).addresses;
    let mut published = ingress.status["loadBalancer"].list("ingress").iter();
    published.any(|entry| entry.text("ip").parse().is_ok_and(|address| own.contains(&address)))
}
