//! The result of a command.

/// Errors are printed as one line.
pub(crate) type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;
