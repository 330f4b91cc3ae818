//! The crate's error type.

use std::fmt::Display;

/// A failed network operation.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// What failed and why.
    pub message: String,
}

impl Error {
    /// Formats the message as "cannot `what`: `why`".
    pub(crate) fn cannot(what: impl Display, why: impl Display) -> Self {
        Self { message: format!("cannot {what}: {why}") }
    }
}
