//! Read-only status documents of control plane components, served under `/corten/v1/NAME`.
//!
//! They are authorized like any other non-resource path.

use corten_api::status::Status;
use parking_lot::Mutex;
use serde_json::Value;

use crate::http::response::{self, Response};

/// Returns the document for the given path segments, if there is one.
type Source = Box<dyn Fn(&[&str]) -> Option<Value> + Send + Sync>;

/// Registered document sources.
#[derive(Default)]
pub(crate) struct Documents(Mutex<Vec<(&'static str, Source)>>);

impl Documents {
    /// Registers a source, replacing one of the same name.
    pub(crate) fn add(&self, name: &'static str, source: Source) {
        let mut all = self.0.lock();
        all.retain(|(existing, _)| *existing != name);
        all.push((name, source));
    }

    /// Serves `/corten/v1/NAME/PATH`.
    pub(crate) fn serve(&self, name: &str, path: &[&str]) -> Result<Response, Status> {
        let all = self.0.lock();
        let source = all.iter().find(|(existing, _)| *existing == name).map(|(_, source)| source);
        let document = source.and_then(|source| source(path)).ok_or_else(Status::no_such_path)?;
        Ok(response::plain(&document))
    }
}
