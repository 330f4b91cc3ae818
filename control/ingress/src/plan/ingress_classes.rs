//! Selects the Ingresses that the proxy serves.

use std::sync::Arc;

use corten_api::well_known::{INGRESS_CLASS, INGRESS_CONTROLLER};

use super::{HTTP_PORT, HTTPS_PORT, Planner, Problem, problem};
use crate::Config;
use crate::inputs::Inputs;
use crate::metadata::Kind;
use crate::names::FIELD_MANAGER;
use crate::object::{Fields, Object};

/// The item of [`Config::replaces`] that is not a class.
pub(super) const CERT_MANAGER: &str = "cert-manager";

/// The controller for which an Ingress was written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Own,
    /// One that the proxy replaces, and whose defaults it follows.
    Replaced,
}

enum Class<'a> {
    Served(Origin),
    Foreign,
    /// No IngressClass has this name.
    Unknown(&'a str),
    /// It names none, and the default is not served.
    Unset,
}

/// Whether it can be selected, whatever the state of the nodes.
pub(super) fn may_be_served(inputs: &Inputs, config: &Config, ingress: &Object) -> bool {
    match class(inputs, config, ingress) {
        Class::Served(_) => true,
        Class::Unset => foreign_class(inputs, config).is_none() || has_own_status(ingress),
        Class::Foreign | Class::Unknown(_) => false,
    }
}

/// Returns `None` for an Ingress of another controller, and a problem for one that no controller may serve.
pub(super) fn select(planner: &mut Planner<'_>, ingress: &Object) -> Option<Result<Origin, Problem>> {
    match class(planner.inputs, planner.config, ingress) {
        Class::Served(origin) => Some(Ok(origin)),
        Class::Foreign => None,
        Class::Unknown(_) if has_address(ingress) => None,
        Class::Unknown(name) => {
            let uses_cert_manager = ingress.options().uses_cert_manager;
            let command =
                replace_command(planner.config, [name].into_iter().chain(uses_cert_manager.then_some(CERT_MANAGER)));
            let caveat = if uses_cert_manager { "; leave out cert-manager if that is installed" } else { "" };
            let message =
                format!("its class {name:.253} does not exist; to serve it with the built-in proxy, run {command}");
            Some(Err(problem("NoIngressClass", message + caveat)))
        }
        Class::Unset => select_without_class(planner, ingress),
    }
}

/// Returns the command that adds items to the cluster option.
pub(super) fn replace_command<'a>(config: &'a Config, added: impl Iterator<Item = &'a str>) -> String {
    let mut items = Vec::from_iter(config.replaces.iter().map(String::as_str));
    // The annotation that names a class can hold any text, which must not become a command.
    let added = added.map(|item| if corten_api::names::is_object_name(item) { item } else { "CLASS" });
    items.extend(added.filter(|item| !config.replaces.iter().any(|known| known == item)));
    format!("`corten config set ingress-replaces {}`", items.join(","))
}

fn class<'a>(inputs: &Inputs, config: &Config, ingress: &'a Object) -> Class<'a> {
    let is_default =
        |class: &&Arc<Object>| class.annotation("ingressclass.kubernetes.io/is-default-class") == Some("true");
    let Some(name) = ingress.spec["ingressClassName"].as_str().or(ingress.annotation("kubernetes.io/ingress.class"))
    else {
        let mut defaults = inputs.all(Kind::IngressClass).filter(is_default);
        return defaults.find_map(|class| origin(config, class)).map_or(Class::Unset, Class::Served);
    };
    match inputs.get(Kind::IngressClass, "", name) {
        Some(class) => origin(config, class).map_or(Class::Foreign, Class::Served),
        None if config.replaces.iter().any(|it| it == name) => Class::Served(Origin::Replaced),
        None => Class::Unknown(name),
    }
}

fn origin(config: &Config, class: &Object) -> Option<Origin> {
    if class.spec["controller"] == INGRESS_CONTROLLER {
        return Some(Origin::Own);
    }
    config.replaces.contains(&class.metadata.name).then_some(Origin::Replaced)
}

fn foreign_class<'a>(inputs: &'a Inputs, config: &Config) -> Option<&'a Arc<Object>> {
    inputs.all(Kind::IngressClass).find(|class| origin(config, class).is_none())
}

/// Refuses an Ingress that may be meant for another controller, or that an upgrade would expose. One that is served
/// stays so, or else a new class, or any namespace that asks for a port, could withdraw it.
fn select_without_class(planner: &mut Planner<'_>, ingress: &Object) -> Option<Result<Origin, Problem>> {
    let Planner { inputs, config, .. } = *planner;
    let is_served = is_served(planner, ingress);
    let user = [HTTP_PORT, HTTPS_PORT].into_iter().find_map(|port| Some((port, planner.exposure.any_user(port)?)));
    let mut served_classes = inputs.all(Kind::IngressClass).filter(|class| origin(config, class).is_some());
    let why = match (foreign_class(inputs, config), user) {
        // Another controller may publish the same addresses, with other ports.
        (Some(_), _) if has_address(ingress) && !has_own_status(ingress) => return None,
        (Some(class), _) if !is_served => format!("another controller has the class {}", class.metadata.name),
        (_, Some((port, user))) if !is_served => format!("{user} uses port {port}"),
        _ if served_classes.any(|it| it.metadata.creation_timestamp <= ingress.metadata.creation_timestamp) => {
            return Some(Ok(Origin::Own));
        }
        _ => format!("is older than IngressClass {INGRESS_CLASS}"),
    };
    let message = format!("it has no class, and {why}; for the built-in proxy, set ingressClassName: {INGRESS_CLASS}");
    Some(Err(problem("NoIngressClass", message)))
}

fn has_address(ingress: &Object) -> bool {
    !ingress.status["loadBalancer"].list("ingress").is_empty()
}

pub(super) fn has_own_status(ingress: &Object) -> bool {
    has_address(ingress) && ingress.metadata.managed_fields.iter().any(|fields| fields.manager == FIELD_MANAGER)
}

/// Whether its status has an address at which the proxy listens.
fn is_served(planner: &mut Planner<'_>, ingress: &Object) -> bool {
    let own = &planner.exposure.of(&[HTTP_PORT]).addresses;
    let mut published = ingress.status["loadBalancer"].list("ingress").iter();
    published.any(|entry| entry.text("ip").parse().is_ok_and(|address| own.contains(&address)))
}
