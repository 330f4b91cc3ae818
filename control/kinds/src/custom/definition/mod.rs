//! CustomResourceDefinition strategy. Definitions reach hundreds of kilobytes, so they stay JSON values throughout.
//!
//! Wording: k8s.io/apiextensions-apiserver.

mod approval;
mod canonical;
mod conversion;
mod schema;
mod status;
mod structure;
mod validate;
mod versions;

use corten_api::field::FieldErrors;
use corten_api::json::{items, text};
use corten_api::meta::ObjectMeta;
use corten_api::names::{Names, Scope};
use corten_api::status::Status;
use corten_base::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};

pub use status::definition_status;

use crate::meta::{self, NameRule};
use crate::table::{CREATED_AT, NAME};
use crate::{AnyKind, ColumnHead, Operation, Row, Subresource, WriteContext};

/// The finalizer that keeps a definition until its custom resources are deleted.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

const NAMES: Names<'static> = Names {
    group: "apiextensions.k8s.io",
    version: "v1",
    kind: "CustomResourceDefinition",
    plural: "customresourcedefinitions",
    singular: "customresourcedefinition",
    short: &["crd", "crds"],
    categories: &["api-extensions"],
};

pub(crate) struct Definitions;

impl AnyKind for Definitions {
    fn names(&self) -> &Names<'_> {
        &NAMES
    }

    fn scope(&self) -> Scope {
        Scope::Cluster
    }

    fn subresources(&self) -> &[Subresource] {
        &[Subresource::Status]
    }

    fn storage(&self) -> &str {
        "apiextensions.k8s.io/customresourcedefinitions"
    }

    fn verbs(&self) -> &'static [&'static str] {
        &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"]
    }

    fn updates_unconditionally(&self) -> bool {
        false
    }

    fn columns(&self) -> &[ColumnHead<'_>] {
        &[NAME, CREATED_AT]
    }

    fn row(&self, object: &[u8], _now: Timestamp) -> Result<Row, Status> {
        #[derive(Deserialize)]
        struct Partial {
            metadata: Value,
        }
        let Partial { metadata } = serde_json::from_slice(object).map_err(Status::internal)?;
        Ok(Row { cells: vec![metadata["name"].clone(), metadata["creationTimestamp"].clone()], conditions: None })
    }

    fn defaulted(&self, object: &Value) -> Result<Value, Status> {
        let mut object = object.clone();
        canonical::spec(&mut object["spec"]).map_err(malformed)?;
        Ok(object)
    }

    fn process(&self, mut new: Value, operation: Operation<'_>, cx: &WriteContext<'_>) -> Result<Value, Status> {
        let (old, writes_status) = match operation {
            Operation::Create => (None, false),
            Operation::Update { old } => (Some(old), false),
            Operation::UpdateStatus { old } | Operation::UpdateSubresource { old, .. } => (Some(old), true),
        };
        let (mut spec, mut status) = match old {
            Some(old) if writes_status => (old["spec"].clone(), new["status"].take()),
            _ => (new["spec"].take(), old.map(|old| old["status"].clone()).unwrap_or_default()),
        };
        if !writes_status {
            canonical::spec(&mut spec).map_err(malformed)?;
        }
        canonical::status(&mut status).map_err(malformed)?;
        if !writes_status || items(&status["storedVersions"]).is_empty() {
            add_stored_version(&spec, &mut status);
        }

        let is_changed = old.is_none_or(|old| !writes_status && old["spec"] != spec);
        let before = old.map(|old| ObjectMeta::deserialize(&old["metadata"])).transpose().map_err(Status::internal)?;
        let mut metadata = ObjectMeta::deserialize(new["metadata"].take()).map_err(malformed)?;
        let generation = before.as_ref().and_then(|before| before.generation).unwrap_or(0);
        metadata.generation = Some(generation + i64::from(is_changed));
        let mut object = json!({"apiVersion": NAMES.api_version(), "kind": NAMES.kind, "metadata": metadata});
        (object["spec"], object["status"]) = (spec, status);

        let mut errs = FieldErrors::default();
        meta::validate_custom(&metadata, before.as_ref(), Scope::Cluster, NameRule::Subdomain, &mut errs);
        if is_changed {
            validate::spec(&object, old, &mut errs, cx.warnings);
        }
        validate::names(&object["status"]["acceptedNames"], "status.acceptedNames", &mut errs);
        if !writes_status {
            validate::stored_versions(&object, &mut errs);
            approval::validate(&object, old, &mut errs);
        }
        Status::check_fields(&NAMES, text(&object["metadata"]["name"]), &errs)?;
        Ok(object)
    }

    fn mark_deleted(&self, object: &mut Value) {
        let finalizers = &mut object["metadata"]["finalizers"];
        if !items(finalizers).iter().any(|name| name == CLEANUP_FINALIZER) {
            *finalizers = items(finalizers).iter().cloned().chain([CLEANUP_FINALIZER.into()]).collect();
        }
        // As upstream, the deletion of a definition has no grace period and is not a new generation.
        if let Some(metadata) = object["metadata"].as_object_mut() {
            metadata.shift_remove("deletionGracePeriodSeconds");
            if let Some(generation) = metadata.get("generation").and_then(Value::as_i64) {
                metadata.insert("generation".to_owned(), (generation - 1).into());
            }
        }
        let now = object["metadata"]["deletionTimestamp"].clone();
        let message = "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon";
        status::set_condition(&mut object["status"], "Terminating", (true, "InstanceDeletionPending", message), &now);
    }
}

fn malformed(why: impl std::fmt::Display) -> Status {
    let Names { kind, version, .. } = NAMES;
    Status::bad_request(format!("{kind} in version {version:?} cannot be handled as a {kind}: {why}"))
}

fn add_stored_version(spec: &Value, status: &mut Value) {
    let stored = &mut status["storedVersions"];
    if let Some(version) = items(&spec["versions"]).iter().find(|version| version["storage"] == true)
        && !items(stored).contains(&version["name"])
    {
        *stored = items(stored).iter().chain([&version["name"]]).cloned().collect();
    }
}
