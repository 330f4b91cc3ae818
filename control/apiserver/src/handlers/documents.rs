//! What parts of the control plane know and tell, below `/corten/v1/NAME`: no objects, for reading only.
//!
//! Who may read them is decided as for all paths that are no resources.

use std::sync::{Mutex, PoisonError};

use corten_api::status::Status;
use serde_json::Value;

use crate::http::response::{self, Response};

/// Makes the document of a path, given by its parts; `None` if there is none.
type Source = Box<dyn Fn(&[&str]) -> Option<Value> + Send + Sync>;

/// Parts that have something to tell.
#[derive(Default)]
pub(crate) struct Documents(Mutex<Vec<(&'static str, Source)>>);

impl Documents {
    /// Registers a source, replacing one of the same name.
    pub(crate) fn add(&self, name: &'static str, source: Source) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|(existing, _)| *existing != name);
        all.push((name, source));
    }

    /// Serves `/corten/v1/NAME/PATH`.
    pub(crate) fn serve(&self, name: &str, path: &[&str]) -> Result<Response, Status> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let source = all.iter().find(|(existing, _)| *existing == name).map(|(_, source)| source);
        let document = source.and_then(|source| source(path)).ok_or_else(Status::no_such_path)?;
        Ok(response::plain(&document))
    }
}
