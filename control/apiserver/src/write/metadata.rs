//! Metadata fields that the server sets and clients cannot change.

use corten_api::names::Scope;
use corten_api::status::Status;
use corten_kinds::AnyKind;
use serde_json::Value;

use crate::http::route::Target;
use crate::meta;
use crate::storage::Storage;

/// Sets the server-owned metadata of a new object.
pub(super) fn for_create(
    storage: &Storage,
    kind: &dyn AnyKind,
    namespace: Option<&str>,
    mut object: Value,
) -> Result<Value, Status> {
    let metadata = meta::metadata(&mut object);
    if kind.scope() == Scope::Namespaced {
        let given = metadata.get("namespace").and_then(Value::as_str).unwrap_or_default();
        let namespace = namespace.unwrap_or_default();
        if !given.is_empty() && given != namespace {
            return Err(Status::bad_request(
                "the namespace of the provided object does not match the namespace sent on the request",
            ));
        }
        metadata.insert("namespace".to_owned(), namespace.into());
    } else {
        metadata.shift_remove("namespace");
    }
    let generate = metadata.get("generateName").and_then(Value::as_str).unwrap_or_default().to_owned();
    if metadata.get("name").and_then(Value::as_str).is_none_or(str::is_empty) && !generate.is_empty() {
        metadata.insert("name".to_owned(), meta::generate_name(&generate, storage.random()).into());
    }
    metadata.insert("uid".to_owned(), storage.new_uid().into());
    metadata.insert("creationTimestamp".to_owned(), meta::time(storage.clock().now()));
    for field in ["resourceVersion", "deletionTimestamp", "deletionGracePeriodSeconds", "selfLink", "generation"] {
        metadata.shift_remove(field);
    }
    Ok(object)
}

/// Copies server-owned metadata to the new object, and rejects a change of its identity.
pub(super) fn for_update(target: &Target, old: &Value, new: &mut Value) -> Result<(), Status> {
    let kind = &*target.kind;
    let names = kind.names();
    let name = target.name();
    new["apiVersion"] = kind.stored().api_version().into();
    new["kind"] = kind.stored().kind.into();
    check_identity(target, new)?;
    let metadata = meta::metadata(new);
    let before = &old["metadata"];
    if let Some(uid) = metadata.get("uid").and_then(Value::as_str)
        && !uid.is_empty()
        && before["uid"] != *uid
    {
        let why = format!(
            "Precondition failed: UID in precondition: {uid}, UID in object meta: {}",
            before["uid"].as_str().unwrap_or_default()
        );
        return Err(Status::conflict(names, name, &why));
    }
    for field in meta::SERVER_OWNED {
        meta::set(metadata, field, before.get(field).cloned());
    }
    metadata.shift_remove("selfLink");
    Ok(())
}

/// Returns the name of an object that a webhook or policy changed. They can choose it unless the request path has one.
pub(super) fn mutated_name(target: &Target, object: &Value) -> Result<String, Status> {
    if target.name.is_some() {
        check_identity(target, object)?;
    }
    Ok(object["metadata"]["name"].as_str().unwrap_or_default().to_owned())
}

/// Rejects an object whose name or namespace differs from the request path.
pub(crate) fn check_identity(target: &Target, object: &Value) -> Result<(), Status> {
    let name = target.name();
    let metadata = &object["metadata"];
    match metadata["name"].as_str().unwrap_or_default() {
        "" => {
            return Err(Status::bad_request(format!(
                "the name of the object ({name} based on URL) was undeterminable: name must be provided"
            )));
        }
        given if given != name => {
            return Err(Status::bad_request(format!(
                "the name of the object ({given}) does not match the name on the URL ({name})"
            )));
        }
        _ => {}
    }
    if let (Some(given), Some(namespace)) = (metadata["namespace"].as_str(), &target.namespace)
        && !given.is_empty()
        && given != namespace
    {
        return Err(Status::bad_request(format!(
            "the namespace of the object ({given}) does not match the namespace on the request ({namespace})"
        )));
    }
    Ok(())
}
