//! A container's references to the networks of others: `--link` on the default network, and `--network container:`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};

use super::Containers;
use super::config::{Config, HostConfig, items, variable_name};
use super::container::Container;
use super::record::Record;
use crate::error::{Error, Result};
use crate::http::{Response, response};
use crate::networks::{self, Link, Mode};

/// Checks the references of a new container, and replaces their names with IDs, which a rename does not change.
/// `config` is as the client sent it.
pub(super) fn resolve(
    containers: &Containers,
    name: Option<&str>,
    config: &Config,
    host: &mut HostConfig,
) -> Result<()> {
    // Clients also expose the ports that they publish, which is reported as such.
    let exposes_ports = !config.exposed_ports.is_empty() && host.port_bindings.iter().all(|ports| ports.is_empty());
    networks::check_shared_namespace(&host.network_mode, !config.hostname.is_empty(), exposes_ports)?;
    let peer = host.network_mode.strip_prefix("container:");
    if peer.is_some() && peer == name {
        return Err(Error::bad_request("cannot join own network namespace"));
    }
    if let Some(Ok(other)) = peer.map(|name| containers.find(name)) {
        host.network_mode = format!("container:{}", other.id);
    }
    let Value::Array(links) = &mut host.links else { return Ok(()) };
    for entry in links.iter_mut().filter(|_| networks::is_default_network(&host.network_mode)) {
        let Some(Link { container, alias }) = entry.as_str().map(Link::parse) else { continue };
        *entry = json!(format!("{}:{alias}", target(containers, &container)?.id));
    }
    Ok(())
}

/// Finds the container that owns the network namespace of a link's target.
fn target(containers: &Containers, name: &str) -> Result<Arc<Container>> {
    let (mut name, mut seen) = (name.to_owned(), BTreeSet::new());
    loop {
        // The status is not 404, on which clients would pull the image.
        let failed = |error| Error::bad_request(format!("could not get container for {name}: {error}"));
        let container = containers.find(&name).map_err(failed)?;
        match container.snapshot().attachments.mode() {
            Mode::Container(other) if seen.insert(container.id.clone()) => other.clone_into(&mut name),
            Mode::Host => {
                return Err(Error::bad_request(format!("conflicting options: {}", networks::HOST_HAS_NO_LINKS)));
            }
            _ => return Ok(container),
        }
    }
}

/// Returns the alias and the target of each link. A link ends with the removal of its target.
fn targets(containers: &Containers, record: &Record) -> Vec<(String, Record)> {
    let links = record.attachments.links().into_iter();
    links.filter_map(|link| Some((link.alias, containers.find(&link.container).ok()?.snapshot()))).collect()
}

/// Adds the variables of the links that `env` does not set. Fails unless all targets run on the default network.
pub(super) fn add_variables(containers: &Containers, record: &Record, env: &mut Vec<String>) -> Result<()> {
    let mut names: BTreeSet<String> = env.iter().map(|entry| variable_name(entry).to_owned()).collect();
    for (alias, target) in targets(containers, record) {
        let variables = target.attachments.link_variables(&record.name, &alias, items(&target.config.env));
        let variables = variables.ok_or_else(|| {
            Error::internal(if target.state.status.run().is_some() {
                format!("Cannot link to /{}, as it does not belong to the default network", target.name)
            } else {
                format!("Cannot link to a non running container: /{} AS /{}/{alias}", target.name, record.name)
            })
        })?;
        env.extend(variables.into_iter().filter(|entry| names.insert(variable_name(entry).to_owned())));
    }
    Ok(())
}

/// Returns `HostConfig.Links` for inspect.
pub(super) fn describe(containers: &Containers, record: &Record) -> Value {
    let describe = |(alias, target): (String, Record)| format!("/{}:/{}/{alias}", target.name, record.name);
    json!(Some(Vec::from_iter(targets(containers, record).into_iter().map(describe))).filter(|links| !links.is_empty()))
}

/// Returns the additional names, `/PARENT/ALIAS`, that links give their targets, by the target's ID.
pub(super) fn names(containers: &Containers) -> BTreeMap<String, Vec<String>> {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    for container in containers.all() {
        let (parent, links) = {
            let record = container.record.lock();
            (record.name.clone(), record.attachments.links())
        };
        for link in links {
            if let Ok(target) = containers.find(&link.container) {
                names.entry(target.id.clone()).or_default().push(format!("/{parent}/{}", link.alias));
            }
        }
    }
    names
}

/// `DELETE /containers/PARENT/ALIAS?link=1`. A running container keeps its hosts entry.
pub(super) async fn remove(parent: Arc<Container>, alias: &str) -> Result<Response> {
    let _guard = parent.lock().await?;
    if !parent.record.lock().attachments.remove_link(alias) {
        return Err(Error::not_found(format!("No such container: {}/{alias}", parent.record.lock().name)));
    }
    parent.save_or_log().await;
    Ok(response::no_content())
}
