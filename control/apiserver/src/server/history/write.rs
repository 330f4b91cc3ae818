//! The writes of an undo.

use corten_api::names::Scope;
use corten_api::status::Status;
use corten_journal::Header;
use corten_store::Snapshot;
use http::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::Server;
use crate::identity::Identity;
use crate::storage::kinds::Kinds;
use crate::storage::{self, claims};

/// The field manager of an undo.
const MANAGER: &str = "corten-undo";

/// Sends a request for the object of a record, as the user.
pub(super) async fn send(
    server: &Server,
    user: &Identity,
    method: Method,
    header: &Header,
    dry_run: bool,
    body: &Value,
) -> Result<Value, Status> {
    const ESCAPED: &percent_encoding::AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.');
    let Header { group, version, resource, namespace, name, .. } = header;
    let root = if group.is_empty() { "/api".to_owned() } else { format!("/apis/{group}") };
    let namespace = if namespace.is_empty() { String::new() } else { format!("/namespaces/{namespace}") };
    let name = if method == Method::POST { String::new() } else { format!("/{}", utf8_percent_encode(name, ESCAPED)) };
    let uri = format!("{root}/{version}{namespace}/{resource}{name}{}", if dry_run { "?dryRun=All" } else { "" });
    server.send_as(user, MANAGER, method, &uri, body).await
}

/// Returns a deleted object as it can be created now.
pub(super) fn restorable(kinds: &Kinds, snapshot: &Snapshot, header: &Header, old: &Value) -> Value {
    let is_alive = |owner: &Value| is_alive(kinds, snapshot, &header.namespace, owner);
    let mut object = corten_journal::restorable(old, &is_alive, &|claim| snapshot.get(&claims::key(claim)).is_none());
    if header.group.is_empty() && header.kind == "Namespace" {
        corten_admin_api::repositories::inherit_images(&mut object, old);
    }
    object
}

/// Explains that the kind of a record no longer exists.
pub(super) fn not_served(Header { group, version, kind, .. }: &Header) -> String {
    format!("{group}/{version} {kind} is not served: restore its CustomResourceDefinition first")
}

/// Whether the object of an owner reference exists and is not being deleted.
fn is_alive(kinds: &Kinds, snapshot: &Snapshot, namespace: &str, owner: &Value) -> bool {
    let group = owner["apiVersion"].as_str().and_then(|text| text.split_once('/')).map_or("", |(group, _)| group);
    let find = || {
        let kind = kinds.all().find(|kind| kind.names().group == group && owner["kind"] == kind.names().kind)?;
        let namespace = (kind.scope() == Scope::Namespaced).then_some(namespace);
        storage::find::<Value>(snapshot, kind.storage(), namespace, owner["name"].as_str()?).ok()?
    };
    find().is_some_and(|found| {
        found["metadata"]["uid"] == owner["uid"] && found["metadata"]["deletionTimestamp"].is_null()
    })
}
