//! API errors: a status code and a message.

use corten_base::chain;
use http::StatusCode;

/// The failure of a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Error {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, message)
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    pub(crate) fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    pub(crate) fn internal(message: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    /// An option or value that Docker accepts and Corten does not.
    pub(crate) fn unsupported(what: impl std::fmt::Display) -> Self {
        Self::bad_request(format!("{what} is not supported by Corten"))
    }

    /// A path that the API does not have.
    pub(crate) fn no_route() -> Self {
        Self::not_found("page not found")
    }

    /// Adds context to an I/O error: `cannot {action}: {error}`.
    pub(crate) fn io(action: impl std::fmt::Display) -> impl FnOnce(std::io::Error) -> Self {
        move |error| Self::internal(format!("cannot {action}: {error}"))
    }
}

impl From<corten_image::Error> for Error {
    fn from(error: corten_image::Error) -> Self {
        match error {
            corten_image::Error::InvalidName { .. } => Self::bad_request(chain(&error)),
            _ => Self::internal(chain(&error)),
        }
    }
}

impl From<corten_runtime::Error> for Error {
    fn from(error: corten_runtime::Error) -> Self {
        Self::internal(error.message)
    }
}

impl From<corten_network::Error> for Error {
    fn from(error: corten_network::Error) -> Self {
        Self::internal(error.message)
    }
}

impl From<tokio::task::JoinError> for Error {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::internal(error.to_string())
    }
}
