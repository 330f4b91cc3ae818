//! Custom resources: the CustomResourceDefinition kind, structural schemas, and the kinds that a definition declares.

mod definition;
mod json_path;
mod kind;
mod structural;

pub(crate) use definition::Definitions;
pub use definition::{CLEANUP_FINALIZER, definition_status};
pub use kind::{CustomDefinition, CustomKind, DefinitionSummary};
