//! The API server's own writes to a definition. Each fails with 409 unless it is still at the registered revision.

use corten_api::status::Status;
use corten_kinds::Subresource;
use corten_store::{Compare, Op, Outcome, Txn};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::http::route::Target;
use crate::identity::Identity;
use crate::storage;
use crate::storage::kinds::Registered;
use crate::write::managed_fields::{self, FieldManager, Tracking};
use crate::write::{Pipeline, Write};

fn target(registered: &Registered) -> Result<Target, Status> {
    let kind = corten_kinds::builtin("apiextensions.k8s.io", "CustomResourceDefinition");
    let object = Target::object(kind.ok_or_else(Status::no_such_path)?, None, registered.name());
    Ok(Target { subresource: Some(Subresource::Status), ..object })
}

fn manager() -> FieldManager {
    FieldManager { subresource: "status", ..FieldManager::server() }
}

/// Changes a definition through the write pipeline, which removes it once it has no finalizers.
pub(super) async fn update(pipeline: &Pipeline, registered: &Registered, change: fn(&mut Value)) -> Result<(), Status> {
    let (target, admin, manager) = (target(registered)?, Identity::admin(), manager());
    let compute = |old: &Value| {
        let mut new = old.clone();
        new["metadata"]["resourceVersion"] = registered.revision.to_string().into();
        change(&mut new);
        Ok((new, Vec::new()))
    };
    pipeline.update_internal(&Write::new(&admin, &target, Tracking::Update(&manager)), &compute).await.map(drop)
}

/// Replaces the status. The spec is copied as text: decoded, it would take some twenty times its size.
pub(super) async fn set_status(pipeline: &Pipeline, registered: &Registered, status: &Value) -> Result<(), Status> {
    #[derive(Deserialize)]
    struct Parts<'a> {
        metadata: Value,
        #[serde(borrow)]
        spec: &'a RawValue,
        #[serde(default)]
        status: Value,
    }
    let (storage, target, admin, manager) = (pipeline.storage(), target(registered)?, Identity::admin(), manager());
    let (stored, names) = (storage.get_bytes(&target)?, target.kind.names());
    let parts: Parts<'_> = serde_json::from_slice(&stored).map_err(Status::internal)?;
    let mut head = json!({"apiVersion": names.api_version(), "kind": names.kind, "metadata": parts.metadata});

    let tracking = Tracking::Update(&manager);
    let (before, converter) = (managed_fields::take(&mut head), Write::new(&admin, &target, tracking).converter);
    let (old, new) = (json!({"status": parts.status}), json!({"status": status}));
    let (managers, _) = managed_fields::for_update(storage.clock(), &converter, tracking, before, None, (&old, &new));
    managed_fields::put(&mut head, managers);

    let ((encoded, stamp), tail) = (storage::encode(&head)?, format!(",\"status\":{status}}}"));
    let value = [&encoded[..encoded.len() - 1], b",\"spec\":", parts.spec.get().as_bytes(), tail.as_bytes()].concat();
    storage::check_size(&head, value.len())?;
    let put = Op::Put { key: registered.key.clone(), value: value.into(), stamp: Some(stamp), lease: 0 };
    let compare = vec![Compare::ModRevision(registered.key.clone(), registered.revision)];
    match storage.transact(Txn { compare, then: vec![put] }).await? {
        Outcome::Committed { .. } => Ok(()),
        Outcome::Conflict { .. } => Err(Status::modified(names, registered.name())),
    }
}
