//! The cluster options: their values in the store, this machine's own values, and how the two combine.
//!
//! A [`Document`] is the state in the store. [`Own`] is what the flags and the configuration file say. The [`Cache`]
//! holds the last document, and remembers which own values the cluster has seen, so that only a changed one updates it.

mod cache;
mod document;
mod effective;
mod own;
#[cfg(test)]
mod tests;
mod validate;

pub use cache::{CACHE_FILE, Cache};
pub use document::{CONFIG_MAP, Document, Entry, NAMESPACE, OPTION_LABEL, Source};
pub use effective::{Effective, Origin, Resolved};
pub use own::{Own, REGISTRIES, default_registries_file};
pub use validate::{CheckChange, validate};
