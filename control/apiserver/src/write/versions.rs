//! Conversion between the versions of a kind, for field ownership, which each manager records in its own version.
//!
//! The merge code is synchronous and a conversion webhook is not. So for a kind with a webhook, the computation is first
//! rehearsed: it records the conversions that it needs, and these are fetched before it runs again.

use corten_api::apply::{Typed, Versions};
use corten_api::schema::TypeRef;
use corten_api::status::Status;
use corten_kinds::{AnyKind, CustomKind, KINDS};
use parking_lot::Mutex;
use serde_json::Value;

use crate::storage::Storage;

/// A rehearsal needs another round when it converts the result of a conversion.
const MAX_ROUNDS: usize = 16;

/// The version converter of one write.
pub(crate) struct Converter<'a> {
    kind: &'a dyn AnyKind,
    conversions: Mutex<Vec<Conversion>>,
}

/// A conversion by webhook.
struct Conversion {
    object: Value,
    /// Position of the target version in the definition.
    version: usize,
    /// `None` until fetched.
    result: Option<Value>,
}

impl<'a> Converter<'a> {
    pub(super) fn new(kind: &'a dyn AnyKind) -> Self {
        Self { kind, conversions: Mutex::default() }
    }

    pub(super) fn kind(&self) -> &'a dyn AnyKind {
        self.kind
    }

    /// Returns the type of the kind in its served version.
    pub(crate) fn typed(&self) -> Option<Typed<'_>> {
        let (schema, root) = self.kind.schema()?;
        Some(Typed { schema, root, versions: self })
    }

    /// Fetches the webhook conversions that `rehearse` needs. Does not call it if the kind has no webhook.
    pub(super) async fn prefetch(&self, storage: &Storage, rehearse: impl Fn()) -> Result<(), Status> {
        let Some(kind) = self.kind.custom().filter(|kind| kind.definition().conversion_webhook().is_some()) else {
            return Ok(());
        };
        for _ in 0..MAX_ROUNDS {
            rehearse();
            let mut conversions = std::mem::take(&mut *self.conversions.lock());
            let is_complete = conversions.iter().all(|conversion| conversion.result.is_some());
            for conversion in conversions.iter_mut().filter(|conversion| conversion.result.is_none()) {
                let to = kind.sibling(conversion.version);
                conversion.result = Some(storage.convert(conversion.object.clone(), &to).await?);
            }
            *self.conversions.lock() = conversions;
            if is_complete {
                return Ok(());
            }
        }
        Err(Status::internal("the object has field managers in too many versions"))
    }

    fn convert_custom(&self, kind: &CustomKind, object: &Value, api_version: &str) -> Option<(Value, TypeRef)> {
        let definition = kind.definition();
        let version = definition.version_index(api_version)?;
        let root = definition.graph().versions[version];
        if object.get("apiVersion")? == api_version {
            return Some((object.clone(), root));
        }
        if definition.conversion_webhook().is_some() {
            let mut conversions = self.conversions.lock();
            match conversions.iter().find(|known| known.version == version && known.object == *object) {
                Some(Conversion { result: Some(result), .. }) => return Some((result.clone(), root)),
                Some(_) => return None,
                None => {
                    conversions.push(Conversion { object: object.clone(), version, result: None });
                    return None;
                }
            }
        }
        let mut converted = object.clone();
        converted["apiVersion"] = api_version.into();
        Some((converted, root))
    }

    fn builtin(&self, api_version: &str) -> Option<&'static dyn AnyKind> {
        let is_sibling = |other: &&dyn AnyKind| other.storage() == self.kind.storage() && !other.is_virtual();
        KINDS.iter().map(|kind| &**kind).filter(is_sibling).find(|other| other.names().api_version() == api_version)
    }
}

impl Versions for Converter<'_> {
    fn convert(&self, object: &Value, api_version: &str) -> Option<(Value, TypeRef)> {
        if let Some(kind) = self.kind.custom() {
            return self.convert_custom(kind, object, api_version);
        }
        let (from, to) = (self.builtin(object.get("apiVersion")?.as_str()?)?, self.builtin(api_version)?);
        let stored = from.to_stored(object.clone()).ok()?;
        Some((to.to_served(stored).ok()?, to.schema()?.1))
    }
}
