//! Result of a single probe run.

/// Result of a single probe run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ProbeResult {
    /// Success.
    Healthy,
    /// Success, with a warning to record as an event.
    Warning(String),
    /// Failure, with the reason.
    Unhealthy(String),
    /// The probe could not be run; the container's health is unknown.
    Unknown(String),
}
