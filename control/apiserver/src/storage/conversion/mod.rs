//! Conversion of custom objects between the stored form and the version of a request.
//!
//! An object that was stored in the requested version under the current schema is returned as it is. Any other is
//! decoded, pruned, defaulted and converted on each read.

mod webhook;

use bytes::Bytes;
use corten_api::status::Status;
use corten_kinds::{AnyKind, CustomKind};
use corten_store::{Entry, Revision};
use serde_json::Value;

use super::{Storage, encode, layout, parse};

/// Stored objects are converted in batches of about this size, which bounds their decoded size and a webhook's request.
const BATCH_BYTES: usize = 512 << 10;

/// A custom object that is ready to be committed.
pub(crate) struct Storable {
    /// The object in the storage version; `None` if it needs no change.
    pub(crate) converted: Option<Value>,
    /// The key and revision of its definition, which must be unchanged at the commit.
    pub(crate) definition: (Bytes, Revision),
}

/// Whether a stored object can be served as `kind` without conversion.
pub(crate) fn is_current(kind: &dyn AnyKind, object: &[u8]) -> bool {
    let Some(kind) = kind.custom() else { return true };
    let revision = layout::resource_version(object).and_then(|digits| digits.parse::<Revision>().ok());
    layout::api_version(object) == Some(kind.api_version())
        && revision.is_some_and(|revision| revision > kind.definition().revision())
}

impl Storage {
    /// Replaces stored objects with their form in `kind`. Objects of built-in kinds are unchanged.
    pub(crate) async fn to_request_version(&self, kind: &dyn AnyKind, objects: &mut [Bytes]) -> Result<(), Status> {
        let Some(custom) = kind.custom() else { return Ok(()) };
        let mut outdated =
            objects.iter_mut().filter(|object| !is_current(kind, object)).collect::<Vec<_>>().into_iter();
        while outdated.len() > 0 {
            let (mut slots, mut batch, mut size) = (Vec::new(), Vec::new(), 0);
            while size < BATCH_BYTES
                && let Some(slot) = outdated.next()
            {
                let mut object: Value = parse(slot)?;
                custom.definition().normalize(&mut object, true);
                size += slot.len();
                batch.push(object);
                slots.push(slot);
            }
            self.convert_custom(custom, &mut batch).await?;
            for (slot, object) in slots.into_iter().zip(&batch) {
                let ((bytes, at), version) = (encode(object)?, object["metadata"]["resourceVersion"].as_str());
                let (head, tail) = bytes.split_at(at as usize);
                *slot = [head, version.unwrap_or_default().as_bytes(), tail].concat().into();
            }
        }
        Ok(())
    }

    /// Like [`Self::to_request_version`], for one entry.
    pub(crate) async fn entry_to_request_version(&self, kind: &dyn AnyKind, entry: &mut Entry) -> Result<(), Status> {
        if !is_current(kind, &entry.value) {
            self.to_request_version(kind, std::slice::from_mut(&mut entry.value)).await?;
            entry.stamp = layout::stamp(&entry.value).and_then(|at| at.try_into().ok());
        }
        Ok(())
    }

    /// Converts an admitted object to the storage version of the current definition, which may be newer than `kind`.
    pub(crate) async fn to_storage_version(
        &self,
        kind: &CustomKind,
        object: &Value,
        is_new: bool,
    ) -> Result<Storable, Status> {
        let kinds = self.kinds();
        let (registered, resource) = kinds.current(kind).ok_or_else(Status::no_such_path)?;
        if is_new && registered.summary.is_terminating() {
            let why = "create not allowed while custom resource definition is terminating";
            return Err(Status::forbidden(kind.names(), object["metadata"]["name"].as_str().unwrap_or_default(), why));
        }
        let definition = (registered.key.clone(), registered.revision);
        if kind.is_storage_version() && resource.definition.serial() == kind.definition().serial() {
            return Ok(Storable { converted: None, definition });
        }
        let target = resource.storage_version().and_then(|kind| kind.custom());
        let target = target.ok_or_else(|| Status::internal("the definition has no storage version"))?;
        let mut converted = object.clone();
        self.convert_custom(target, std::slice::from_mut(&mut converted)).await?;
        target.definition().normalize(&mut converted, true);
        Ok(Storable { converted: Some(converted), definition })
    }

    /// Converts an object from the form that the write pipeline has for any version of a resource to the served form of
    /// `to`.
    pub(crate) async fn convert(&self, mut object: Value, to: &dyn AnyKind) -> Result<Value, Status> {
        let Some(custom) = to.custom() else { return to.to_served(object) };
        self.convert_custom(custom, std::slice::from_mut(&mut object)).await?;
        Ok(object)
    }

    /// Converts an object from the served form of `served_as` to the form that the write pipeline has for `to`.
    pub(crate) async fn convert_back(
        &self,
        object: Value,
        served_as: &dyn AnyKind,
        to: &dyn AnyKind,
    ) -> Result<Value, Status> {
        if to.custom().is_some() { self.convert(object, to).await } else { served_as.to_stored(object) }
    }

    /// Converts the objects that are in another version, and prunes them.
    pub(crate) async fn convert_custom(&self, to: &CustomKind, objects: &mut [Value]) -> Result<(), Status> {
        let mut others: Vec<&mut Value> =
            objects.iter_mut().filter(|object| object["apiVersion"] != to.api_version()).collect();
        match to.definition().conversion_webhook() {
            Some(config) if !others.is_empty() => webhook::convert(self, config, to, &mut others).await?,
            _ => others.iter_mut().for_each(|object| object["apiVersion"] = to.api_version().into()),
        }
        others.into_iter().for_each(|object| to.definition().normalize(object, false));
        Ok(())
    }
}
