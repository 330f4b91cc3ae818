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
use corten_server::forbidden;

use crate::state::{self, ClusterOptions};

/// The resource that RBAC rules name, with the options as its objects. The API does not serve it.
const GROUP: &str = "config.corten.dev";
const RESOURCE: &str = "options";

pub(crate) fn install(server: &Server, options: Arc<ClusterOptions>) {
    server.guard_system_objects(move |write| match (write.kind, write.new) {
        ("ConfigMap", _) if write.name == CONFIG_MAP => check_config_map(&options, write),
        ("Secret", None) => check_unused(&options, write.name),
        _ => Ok(()),
    });
}

/// Fails unless the user may change the option.
pub(crate) fn authorize(options: &ClusterOptions, user: &Identity, option: &str) -> Result<(), Status> {
    let caller = options.cx.api()?.caller(user.clone());
    caller.authorize("update", GROUP, RESOURCE, "", option).map_err(forbidden)
}

fn check_config_map(options: &ClusterOptions, write: &SystemWrite<'_>) -> Result<(), Status> {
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
    let snapshot = options.cx.store.snapshot();
    let old = write.old.map(decode).transpose()?.map_or_else(Document::initial, |old| state::parse(&old, &snapshot));
    let new = state::parse(&object, &snapshot);
    let names = old.entries.keys().chain(new.entries.keys());
    let mut changed: BTreeSet<&String> =
        names.filter(|name| old.entries.get(*name) != new.entries.get(*name)).collect();
    changed.extend(old.unsettled.symmetric_difference(&new.unsettled));
    changed.into_iter().try_for_each(|name| authorize(options, write.user, name))?;
    options.validate(&old, &new)
}

fn check_unused(options: &ClusterOptions, secret: &str) -> Result<(), Status> {
    let snapshot = options.cx.store.snapshot();
    let document = state::read_object(&snapshot).map(|object| state::parse(&object, &snapshot)).unwrap_or_default();
    match document.entries.iter().find(|(_, entry)| entry.secret.as_deref() == Some(secret)) {
        Some((option, _)) => Err(forbidden(format!(
            "the Secret {secret} holds the cluster's {option}: first run `corten config unset {option}`"
        ))),
        None => Ok(()),
    }
}
