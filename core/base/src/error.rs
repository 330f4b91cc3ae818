//! Single-line formatting of error chains, and missing files as `None`.

use std::error::Error;
use std::io;

/// `error` and its causes on one line: `cannot pull web:1: cannot connect: refused`.
///
/// Some libraries end a message with its cause and also return that as its source. Such a cause appears once.
#[must_use]
pub fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let suffix = format!(": {cause}");
        if !text.ends_with(&suffix) {
            text.push_str(&suffix);
        }
        source = cause.source();
    }
    text
}

/// Turns the error `NotFound` into `None`, for a file that need not exist.
pub fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The messages of an error and of its causes.
    #[derive(Debug)]
    struct Messages(&'static str, Option<Box<Self>>);

    impl std::fmt::Display for Messages {
        fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            formatter.write_str(self.0)
        }
    }

    impl Error for Messages {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            self.1.as_deref().map(|cause| cause as _)
        }
    }

    fn chain_of(messages: &[&'static str]) -> String {
        let error = messages.iter().rfold(None, |cause, message| Some(Box::new(Messages(message, cause))));
        chain(&*error.unwrap())
    }

    #[test]
    fn a_cause_that_ends_the_previous_message_appears_once() {
        let repeated = [
            "watch failed: service error: cannot connect",
            "service error: cannot connect",
            "cannot connect",
            "refused",
        ];
        assert_eq!(chain_of(&repeated), "watch failed: service error: cannot connect: refused");
        assert_eq!(chain_of(&["cannot set the timeout", "timeout"]), "cannot set the timeout: timeout");
    }
}
