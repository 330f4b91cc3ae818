//! The error type.

/// A failure to join or to stay connected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}: {remedy}")]
pub struct Error {
    /// A CamelCase identifier, as in a node condition.
    pub reason: &'static str,
    /// Description of the failure.
    pub message: String,
    /// The action that fixes it.
    pub remedy: String,
}

impl Error {
    pub(crate) fn new(reason: &'static str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { reason, message: message.into(), remedy: remedy.into() }
    }

    /// Describes a failed API request.
    pub(crate) fn request(what: &str, error: &kube::Error) -> Self {
        let connection = match error {
            kube::Error::Service(cause) => cause.downcast_ref().map(|SendError(error)| error.clone()),
            _ => None,
        };
        connection
            .unwrap_or_else(|| Self::new("RequestFailed", format!("cannot {what}: {error}"), "see the server's log"))
    }
}

impl From<corten_pki::PkiError> for Error {
    fn from(error: corten_pki::PkiError) -> Self {
        Self::new("CertificateUnusable", corten_base::chain(&error), "check the data directory and the server's log")
    }
}

/// The failure of an API client's request. Omits the remedy, which every retry would repeat in the log.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.message)]
pub(crate) struct SendError(pub(crate) Error);
