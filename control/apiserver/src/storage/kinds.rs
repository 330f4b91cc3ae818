//! The kind registry: the built-in kinds, and those of the stored CustomResourceDefinitions.
//!
//! It is an index of the store, so every server serves the same kinds at the same revision.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use corten_kinds::{AnyKind, CustomDefinition, CustomKind, DefinitionSummary, KINDS, KindRef};
use corten_store::{Entry, Revision};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::synced_index::Index;

/// The key prefix of CustomResourceDefinitions.
pub(crate) const DEFINITIONS_PREFIX: &str = "/registry/apiextensions.k8s.io/customresourcedefinitions/";

/// The kinds at one revision.
#[derive(Clone, Default)]
pub(crate) struct Kinds {
    /// By name: `PLURAL.GROUP`.
    definitions: BTreeMap<Arc<str>, Arc<Registered>>,
}

/// A stored CustomResourceDefinition.
pub(crate) struct Registered {
    pub(crate) key: Bytes,
    pub(crate) revision: Revision,
    pub(crate) summary: DefinitionSummary,
    /// `None` until the definition is established.
    pub(crate) resource: Option<Arc<Resource>>,
}

impl Registered {
    pub(crate) fn name(&self) -> &str {
        self.summary["metadata"]["name"].as_str().unwrap_or_default()
    }
}

/// The kinds of one spec of a definition.
pub(crate) struct Resource {
    pub(crate) definition: Arc<CustomDefinition>,
    /// All versions, served or not, in the order of the spec.
    pub(crate) versions: Vec<KindRef>,
    /// Cancelled when the spec changes or the definition is removed.
    pub(crate) retired: CancellationToken,
}

impl Resource {
    fn new(definition: Arc<CustomDefinition>) -> Self {
        let versions = definition.kinds().into_iter().map(|kind| Arc::new(kind) as KindRef).collect();
        Self { definition, versions, retired: CancellationToken::new() }
    }

    /// Returns the version in which objects are stored.
    pub(crate) fn storage_version(&self) -> Option<&KindRef> {
        self.versions.iter().find(|kind| kind.custom().is_some_and(CustomKind::is_storage_version))
    }

    fn served(&self) -> impl Iterator<Item = &KindRef> {
        self.versions.iter().filter(|kind| kind.custom().is_some_and(CustomKind::is_served))
    }
}

impl Kinds {
    /// Returns all served kinds, the built-in ones first.
    pub(crate) fn all(&self) -> impl Iterator<Item = &KindRef> {
        KINDS.iter().chain(self.custom())
    }

    /// Returns the served versions of all custom resources.
    pub(crate) fn custom(&self) -> impl Iterator<Item = &KindRef> {
        self.resources().flat_map(Resource::served)
    }

    /// Returns one kind for each key prefix in the store.
    pub(crate) fn stored(&self) -> impl Iterator<Item = &KindRef> {
        let builtin = KINDS.iter().filter(|kind| !kind.is_virtual() && !kind.is_view());
        builtin.chain(self.resources().filter_map(Resource::storage_version))
    }

    /// Finds a served kind by its resource name.
    pub(crate) fn find(&self, group: &str, version: &str, plural: &str) -> Option<&KindRef> {
        find_builtin(group, version, plural).or_else(|| {
            let resource = self.definition(&format!("{plural}.{group}"))?.resource.as_ref()?;
            resource.served().find(|kind| has_resource(&***kind, group, version, plural))
        })
    }

    /// Finds a served kind by its kind name.
    pub(crate) fn find_kind(&self, group: &str, version: &str, kind: &str) -> Option<&KindRef> {
        self.all().find(|candidate| {
            let names = candidate.names();
            (names.kind, names.group, names.version) == (kind, group, version)
        })
    }

    /// Returns all definitions, by name.
    pub(crate) fn definitions(&self) -> impl Iterator<Item = &Arc<Registered>> {
        self.definitions.values()
    }

    pub(crate) fn definition(&self, name: &str) -> Option<&Arc<Registered>> {
        self.definitions.get(name)
    }

    /// Returns the definition of a kind, whose spec may have changed since the kind was looked up; `None` if it has
    /// been removed.
    pub(crate) fn current(&self, kind: &CustomKind) -> Option<(&Registered, &Resource)> {
        let registered = self.definition(kind.definition().name())?;
        let resource = registered.resource.as_deref()?;
        (resource.definition.uid() == kind.definition().uid()).then_some((registered, resource))
    }

    /// Returns a token that is cancelled once `kind` is outdated.
    pub(crate) fn retirement(&self, kind: &CustomKind) -> CancellationToken {
        match self.current(kind) {
            Some((_, resource)) if resource.definition.serial() == kind.definition().serial() => {
                resource.retired.clone()
            }
            _ => {
                let retired = CancellationToken::new();
                retired.cancel();
                retired
            }
        }
    }

    fn resources(&self) -> impl Iterator<Item = &Resource> {
        self.definitions.values().filter_map(|registered| registered.resource.as_deref())
    }
}

/// Finds a built-in kind by its resource name.
pub(crate) fn find_builtin(group: &str, version: &str, plural: &str) -> Option<&'static KindRef> {
    KINDS.iter().find(|kind| has_resource(&***kind, group, version, plural))
}

fn has_resource(kind: &dyn AnyKind, group: &str, version: &str, plural: &str) -> bool {
    let names = kind.names();
    (names.plural, names.group, names.version) == (plural, group, version)
}

/// Keeps [`Kinds`] up to date.
#[derive(Default)]
pub(super) struct KindIndex {
    pub(super) kinds: Arc<Kinds>,
    /// Retires a resource when its entry is dropped.
    guards: BTreeMap<Arc<str>, DropGuard>,
}

impl Index for KindIndex {
    const PREFIXES: &'static [&'static str] = &[DEFINITIONS_PREFIX];

    fn set(&mut self, key: &Bytes, entry: Option<&Entry>) {
        let name: Arc<str> = String::from_utf8_lossy(&key[DEFINITIONS_PREFIX.len()..]).into();
        let definitions = &mut Arc::make_mut(&mut self.kinds).definitions;
        let previous = definitions.remove(&name).and_then(|registered| registered.resource.clone());
        let guard = self.guards.remove(&name);
        let Some(entry) = entry else { return };
        let Some(summary) = DefinitionSummary::parse(&entry.value) else {
            return tracing::error!(name = &*name, "cannot decode a stored CustomResourceDefinition; it is not served");
        };
        // A built-in resource keeps its routes and its keys.
        let is_builtin =
            KINDS.iter().any(|kind| (kind.names().plural, kind.names().group) == (summary.plural(), summary.group()));
        let resource = (summary.is_established() && !is_builtin).then(|| {
            let (resource, guard) = match previous.zip(guard) {
                Some((previous, guard)) if previous.definition.adopt(&summary, &entry.value) => (previous, guard),
                _ => {
                    let definition = CustomDefinition::new(summary.clone(), entry.value.clone(), entry.mod_revision);
                    let resource = Resource::new(definition);
                    let guard = resource.retired.clone().drop_guard();
                    (Arc::new(resource), guard)
                }
            };
            self.guards.insert(Arc::clone(&name), guard);
            resource
        });
        definitions
            .insert(name, Arc::new(Registered { key: key.clone(), revision: entry.mod_revision, summary, resource }));
    }
}
