//! The host names that commands have given an application, besides those in its files.

use anyhow::{bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Application, Settings};
use crate::load::{Node, Project};
use crate::translate::routes::{self, Address, KEY};

/// Field of a service: the container port of its host names, as its files suggested before any port was unpublished.
const DEFAULT_PORT: &str = "x-default-port";

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::commands) struct Host {
    /// It is empty until a deployment has chosen one.
    pub(in crate::commands) service: String,
    pub(in crate::commands) address: Address,
    pub(in crate::commands) redirect: Option<Address>,
    /// It comes from `app host add`. One from `--host` lasts only until the next `--host`.
    pub(in crate::commands) is_added: bool,
    /// Its service does not have the host names of the files, as with `--host`.
    pub(in crate::commands) replaces_files: bool,
}

impl Host {
    /// Parses `[SERVICE=]ADDRESS`.
    pub(in crate::commands) fn parse(text: &str) -> Result<Self, String> {
        let (service, address) = text.split_once('=').unwrap_or(("", text));
        Ok(Self {
            service: service.to_owned(),
            address: address.parse()?,
            redirect: None,
            is_added: false,
            replaces_files: true,
        })
    }
}

/// Returns the one of the `eligible` services that a host name without a service means.
pub(in crate::commands) fn public_service(
    project: &Project,
    eligible: impl Fn(&str) -> bool,
) -> anyhow::Result<String> {
    let rules: [fn(&Node) -> bool; 4] =
        [routes::has_any, |it| http_port(it).is_some(), |it| !it.items("ports").is_empty(), |_| true];
    let matching = |rule: fn(&Node) -> bool| {
        project.services().filter(|(name, it)| eligible(name) && rule(it)).map(|(name, _)| name).collect()
    };
    let candidates: Vec<&str> =
        rules.into_iter().map(matching).find(|names: &Vec<_>| !names.is_empty()).unwrap_or_default();
    match candidates[..] {
        [name] => Ok(name.to_owned()),
        _ => bail!("write SERVICE=HOST to choose among {}", candidates.join(", ")),
    }
}

impl Application {
    /// Gives each host name a service of the files. One whose service is gone moves to a new service, with that one's
    /// settings, because it has most likely been renamed.
    pub(in crate::commands) fn assign_hosts(&mut self, project: &Project) -> anyhow::Result<()> {
        let is_new = |name: &str| self.definition.as_ref().is_none_or(|it| !it.images.contains_key(name));
        let settings = &mut self.settings;
        for mut host in std::mem::take(&mut settings.hosts) {
            let (name, former) = (host.address.name(), host.service.clone());
            if !project.defined.contains_key(&former) {
                let has_new = project.order.iter().any(|service| is_new(service));
                host.service = match public_service(project, |service| former.is_empty() || is_new(service)) {
                    Ok(service) => service,
                    Err(error) if former.is_empty() || has_new => bail!("{name} needs a service: {error}"),
                    // The review of the deployment reports it.
                    Err(_) if !host.is_added => continue,
                    Err(_) => bail!("{name} leads to {former}, which is gone: run `corten app host remove {name}`"),
                };
                if !former.is_empty() {
                    eprintln!("{name} moves from {former} to {}", host.service);
                }
                let (variables, scale) = (&mut settings.service_variables, &mut settings.scale);
                variables.remove(&former).map(|values| variables.entry(host.service.clone()).or_insert(values));
                scale.remove(&former).map(|count| scale.entry(host.service.clone()).or_insert(count));
            }
            settings.hosts.push(host);
        }
        Ok(())
    }
}

impl Settings {
    /// Returns whether a service has a host name, from a command or from the files.
    pub(in crate::commands) fn is_public(&self, project: &Project, service: &str) -> bool {
        let is_in_files = project.defined.get(service).is_some_and(routes::has_any) && !self.options.is_preview;
        is_in_files || self.hosts.iter().any(|host| host.service == service)
    }

    /// Routes the host names to their services, in place of the published ports.
    pub(super) fn apply_hosts(&self, project: &mut Project) -> anyhow::Result<()> {
        for name in project.order.clone() {
            let own: Vec<&Host> = self.hosts.iter().filter(|host| host.service == name).collect();
            let Some(first) = own.iter().min_by_key(|host| (host.redirect.is_some(), !host.replaces_files)) else {
                continue;
            };
            if project.defined[&name].get("ports").is_some_and(Node::is_override) {
                // It is a one-off container, which publishes the ports that its options name.
                continue;
            }
            let mut all = routes::of(&project.defined[&name])?;
            if all.is_empty() || own.iter().any(|host| host.replaces_files) {
                all.clear();
                keep_default_port(project, &name)?;
                let default = project.defined[&name].text(DEFAULT_PORT).and_then(|port| port.parse().ok());
                let address = Address { port: first.address.port.or(default), ..first.address.clone() };
                unpublish(project, &name, &address);
                all.push((address, first.redirect.clone()));
            }
            for host in own {
                if all.iter().all(|(address, _)| address.name() != host.address.name()) {
                    all.push((host.address.clone(), host.redirect.clone()));
                }
            }
            let entry = |(host, redirect): &(Address, Option<Address>)| json!({"host": host, "redirect": redirect});
            project.edit_selected(&name, |service| service.set(&[KEY], &Value::from_iter(all.iter().map(entry))));
        }
        Ok(())
    }

    /// Replaces the host names of `--host`.
    pub(in crate::commands) fn replace_hosts(&mut self, project: &Project, hosts: Vec<Host>) -> anyhow::Result<()> {
        let mut added = std::mem::take(&mut self.hosts);
        added.retain(|old| old.is_added);
        for mut host in hosts {
            if host.service.is_empty() {
                host.service = public_service(project, |_| true).map_err(|error| error.context("--host"))?;
            }
            ensure!(project.order.contains(&host.service), "--host: no such service: {}", host.service);
            let name = host.address.name();
            ensure!(self.hosts.iter().all(|other| other.address.name() != name), "--host: {name} is given twice");
            // It lasts as before.
            host.is_added = added.extract_if(.., |old| old.address.name() == name).count() > 0;
            self.hosts.push(host);
        }
        self.hosts.append(&mut added);
        Ok(())
    }
}

/// Records the port that a service's host names have by default, unless that has been done.
pub(super) fn keep_default_port(project: &mut Project, name: &str) -> anyhow::Result<()> {
    let service = &project.defined[name];
    let port = (routes::of(service)?.first().and_then(|(address, _)| address.port))
        .or_else(|| http_port(service))
        .or_else(|| target(service.items("ports").iter().find(|entry| is_tcp(entry))?));
    if service.child(DEFAULT_PORT).is_none() {
        project.edit_service(name, |service| service.set(&[DEFAULT_PORT], &json!(port)));
    }
    Ok(())
}

fn unpublish(project: &mut Project, name: &str, address: &Address) {
    let is_replaced = |entry: &Node| {
        is_tcp(entry) && (target(entry) == address.port || matches!(entry.text("published"), Some("80" | "443")))
    };
    for port in project.unpublish(name, is_replaced) {
        eprintln!("{name}: port {port} is not published, because the ingress proxy serves {}", address.host);
    }
}

/// Returns the container port that a service publishes as port 80.
fn http_port(service: &Node) -> Option<u16> {
    target(service.items("ports").iter().find(|port| port.text("published") == Some("80"))?)
}

fn is_tcp(entry: &Node) -> bool {
    entry.text("protocol") == Some("tcp")
}

fn target(entry: &Node) -> Option<u16> {
    entry.text("target")?.parse().ok()
}
