//! Text of client errors.

/// Describes a failed request for an event, a condition or a log line.
///
/// This is the API server's message if there is one. The `Display` of [`kube::Error`] dumps the whole Status.
#[must_use]
pub fn error_message(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) if status.message.is_empty() => format!("the server responded with {}", status.code),
        kube::Error::Api(status) => status.message.clone(),
        error => corten_base::chain(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_is_reduced_to_its_message() {
        for (message, expected) in
            [("pods \"a\" not found", "pods \"a\" not found"), ("", "the server responded with 404")]
        {
            let status = kube::core::Status::failure(message, "NotFound").with_code(404);
            assert_eq!(error_message(&kube::Error::Api(status.boxed())), expected);
        }
    }
}
