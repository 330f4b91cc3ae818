//! Build errors and their positions in the Dockerfile.

use std::fmt;

/// A failed build or cache operation. It displays as `Dockerfile:3: message`, then the instruction on a second line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Error {
    /// The class of the failure.
    pub kind: ErrorKind,
    /// The description with all its causes, in BuildKit's words where it has them.
    pub message: String,
    /// The instruction that failed.
    pub location: Option<Box<Location>>,
}

/// The class of an [`Error`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The Dockerfile cannot be parsed.
    Syntax,
    /// An option or an instruction is invalid or unsupported.
    Invalid,
    /// The source at this path is not in its context.
    NotInContext(String),
    /// The command of a `RUN` step failed.
    Exit {
        /// Its arguments, joined by spaces.
        command: String,
        /// Its exit code.
        code: i32,
    },
    /// Any other failure.
    Failed,
}

/// The position of an instruction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Location {
    /// Name of the Dockerfile.
    pub file: String,
    /// First line, from 1.
    pub line: usize,
    /// Last line, including continuations and here-documents.
    pub end_line: usize,
    /// The instruction as written, on one line.
    pub text: String,
}

/// Result of the builder's operations.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub(crate) fn syntax(message: impl Into<String>) -> Self {
        Self { kind: ErrorKind::Syntax, message: message.into(), location: None }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self { kind: ErrorKind::Invalid, message: message.into(), location: None }
    }

    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Self { kind: ErrorKind::Failed, message: message.into(), location: None }
    }

    /// Returns a conversion that puts `what` before a cause.
    pub(crate) fn context<E: fmt::Display>(what: impl fmt::Display) -> impl FnOnce(E) -> Self {
        move |cause| Self::failed(format!("{what}: {cause}"))
    }

    /// Sets the location, unless the error has one.
    pub(crate) fn at(mut self, location: &Location) -> Self {
        self.location.get_or_insert_with(|| Box::new(location.clone()));
        self
    }
}

impl From<corten_image::Error> for Error {
    fn from(error: corten_image::Error) -> Self {
        Self::failed(corten_base::chain(&error))
    }
}

impl From<corten_build_api::PatternError> for Error {
    fn from(error: corten_build_api::PatternError) -> Self {
        Self::invalid(error.to_string())
    }
}

impl From<corten_runtime::Error> for Error {
    fn from(error: corten_runtime::Error) -> Self {
        Self::failed(error.message)
    }
}

impl From<tokio::task::JoinError> for Error {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::failed(error.to_string())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.location {
            Some(at) => write!(f, "{}:{}: {}\n  {:.500}", at.file, at.line, self.message, at.text),
            None => f.write_str(&self.message),
        }
    }
}
