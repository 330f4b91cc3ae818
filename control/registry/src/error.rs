//! Errors, with the codes of the distribution spec.

use std::io;

use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderName, RETRY_AFTER, WWW_AUTHENTICATE};
use serde_json::json;

use crate::response::{self, Response};

/// The result of a registry operation.
pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// An error response.
#[derive(Debug)]
pub(crate) struct Error {
    status: StatusCode,
    pub(crate) code: Code,
    pub(crate) message: String,
    headers: Vec<(HeaderName, String)>,
}

/// An error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    BlobUnknown,
    BlobUploadInvalid,
    BlobUploadUnknown,
    Denied,
    DigestInvalid,
    ManifestBlobUnknown,
    ManifestInvalid,
    ManifestUnknown,
    NameInvalid,
    NameUnknown,
    PaginationNumberInvalid,
    SizeInvalid,
    TooManyRequests,
    Unauthorized,
    Unavailable,
    Unknown,
    Unsupported,
}

impl Code {
    /// Returns the code's name, its usual status, and the phrase that clients and scripts expect in its message.
    fn describe(self) -> (&'static str, StatusCode, &'static str) {
        use StatusCode as Status;
        match self {
            Self::BlobUnknown => ("BLOB_UNKNOWN", Status::NOT_FOUND, "blob unknown to registry"),
            Self::BlobUploadInvalid => ("BLOB_UPLOAD_INVALID", Status::BAD_REQUEST, "blob upload invalid"),
            Self::BlobUploadUnknown => ("BLOB_UPLOAD_UNKNOWN", Status::NOT_FOUND, "blob upload unknown to registry"),
            Self::Denied => ("DENIED", Status::FORBIDDEN, "requested access to the resource is denied"),
            Self::DigestInvalid => ("DIGEST_INVALID", Status::BAD_REQUEST, "digest invalid"),
            Self::ManifestBlobUnknown => ("MANIFEST_BLOB_UNKNOWN", Status::BAD_REQUEST, "blob unknown to registry"),
            Self::ManifestInvalid => ("MANIFEST_INVALID", Status::BAD_REQUEST, "manifest invalid"),
            Self::ManifestUnknown => ("MANIFEST_UNKNOWN", Status::NOT_FOUND, "manifest unknown"),
            Self::NameInvalid => ("NAME_INVALID", Status::BAD_REQUEST, "invalid repository name"),
            Self::NameUnknown => ("NAME_UNKNOWN", Status::NOT_FOUND, "repository name not known to registry"),
            Self::PaginationNumberInvalid => {
                ("PAGINATION_NUMBER_INVALID", Status::BAD_REQUEST, "invalid number of results requested")
            }
            Self::SizeInvalid => ("SIZE_INVALID", Status::BAD_REQUEST, "invalid content length"),
            Self::TooManyRequests => ("TOOMANYREQUESTS", Status::TOO_MANY_REQUESTS, "too many requests"),
            Self::Unauthorized => ("UNAUTHORIZED", Status::UNAUTHORIZED, "authentication required"),
            Self::Unavailable => ("UNAVAILABLE", Status::SERVICE_UNAVAILABLE, "service unavailable"),
            Self::Unknown => ("UNKNOWN", Status::INTERNAL_SERVER_ERROR, "storage error"),
            Self::Unsupported => ("UNSUPPORTED", Status::METHOD_NOT_ALLOWED, "the operation is unsupported"),
        }
    }

    /// Creates an error whose message ends with `detail`.
    pub(crate) fn error(self, detail: impl std::fmt::Display) -> Error {
        let (_, status, phrase) = self.describe();
        let headers = match self {
            Self::Unauthorized => vec![(WWW_AUTHENTICATE, r#"Basic realm="corten""#.to_owned())],
            Self::TooManyRequests | Self::Unavailable => vec![(RETRY_AFTER, "5".to_owned())],
            _ => Vec::new(),
        };
        Error { status, code: self, message: format!("{phrase}: {detail}"), headers }
    }
}

impl Error {
    pub(crate) fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    pub(crate) fn with_headers(mut self, headers: impl IntoIterator<Item = (HeaderName, String)>) -> Self {
        self.headers.extend(headers);
        self
    }

    pub(crate) fn into_response(mut self) -> Response {
        let body = json!({"errors": [{"code": self.code.describe().0, "message": self.message}]});
        self.headers.push((CONTENT_TYPE, "application/json".to_owned()));
        response::bytes(self.status, self.headers, body.to_string().into())
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        let is_full = error.kind() == io::ErrorKind::StorageFull;
        let error = Code::Unknown.error(error);
        if is_full { error.with_status(StatusCode::INSUFFICIENT_STORAGE) } else { error }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::other(error.message)
    }
}

impl From<corten_image::Error> for Error {
    fn from(error: corten_image::Error) -> Self {
        Code::Unknown.error(corten_base::chain(&error))
    }
}

impl From<tokio::task::JoinError> for Error {
    fn from(error: tokio::task::JoinError) -> Self {
        Code::Unknown.error(error)
    }
}
