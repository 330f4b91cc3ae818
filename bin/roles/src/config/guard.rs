//! Admission of writes to the cluster options, however they arrive.
//!
//! An option can name an identity provider or a file on the servers. The permission to write ConfigMaps, which many
//! operators have, must therefore not be enough to change one.

use std::collections::BTreeSet;
use std::sync::Arc;

use corten_api::Typed;
use corten_api::api::core::v1::ConfigMap;
use corten_api::status::Status;
use corten_apiserver::{Identity, Server, SystemWrite};
use corten_config::cluster::{CONFIG_MAP, Document};

use super::servers::{self, Servers};

/// The resource that RBAC rules name, with the options as its objects. The API does not serve it.
const GROUP: &str = "config.corten.dev";
const RESOURCE: &str = "options";

pub(super) fn install(server: &Server, servers: Arc<Servers>) {
    server.guard_system_objects(move |write| match (write.kind, write.new) {
        ("ConfigMap", _) if write.name == CONFIG_MAP => check_config_map(&servers, write),
        ("Secret", None) => check_unused(&servers, write.name),
        _ => Ok(()),
    });
}

/// Fails unless the user may change the option.
pub(super) fn authorize(servers: &Servers, user: &Identity, option: &str) -> Result<(), Status> {
    let caller = servers.server()?.caller(user.clone());
    caller.authorize("update", GROUP, RESOURCE, "", option).map_err(forbidden)
}

fn check_config_map(servers: &Servers, write: &SystemWrite<'_>) -> Result<(), Status> {
    let decode = |object: &serde_json::Value| ConfigMap::from_ref(object).map_err(Status::internal);
    let Some(object) = write.new.map(decode).transpose()? else {
        return Err(forbidden(format!("{CONFIG_MAP} holds the cluster's options: use `corten config unset KEY`")));
    };
    if object.immutable == Some(true) || object.binary_data.as_ref().is_some_and(|data| !data.is_empty()) {
        return Err(Status::failure(
            422,
            "Invalid",
            format!("{CONFIG_MAP} can neither be immutable nor have binaryData"),
        ));
    }
    let snapshot = servers.store.snapshot();
    let old = write.old.map(decode).transpose()?.map_or_else(Document::initial, |old| servers::parse(&old, &snapshot));
    let new = servers::parse(&object, &snapshot);
    let names = old.entries.keys().chain(new.entries.keys());
    let mut changed: BTreeSet<&String> =
        names.filter(|name| old.entries.get(*name) != new.entries.get(*name)).collect();
    changed.extend(old.unsettled.symmetric_difference(&new.unsettled));
    changed.into_iter().try_for_each(|name| authorize(servers, write.user, name))?;
    servers.validate(&old, &new)
}

fn check_unused(servers: &Servers, secret: &str) -> Result<(), Status> {
    let snapshot = servers.store.snapshot();
    let document = servers::read_object(&snapshot).map(|object| servers::parse(&object, &snapshot)).unwrap_or_default();
    match document.entries.iter().find(|(_, entry)| entry.secret.as_deref() == Some(secret)) {
        Some((option, _)) => Err(forbidden(format!(
            "the Secret {secret} holds the cluster's {option}: first run `corten config unset {option}`"
        ))),
        None => Ok(()),
    }
}

pub(super) fn forbidden(message: String) -> Status {
    Status::failure(403, "Forbidden", message)
}
