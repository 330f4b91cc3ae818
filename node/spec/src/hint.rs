//! The hints that the node appends to the message of a failed start.
//!
//! A container's status has only a message, and a reason that Kubernetes defines. So the wording is how a hint's code
//! reaches `corten why`, and it is declared only here. Shims outlive upgrades, so the wording must not change. It never
//! repeats an error text from which Docker derives an exit code.

use std::fmt::Display;

const SEPARATOR: &str = "; hint: ";

macro_rules! hints {
    ($($code:ident: $wording:literal,)*) => {
        /// Why a container's program cannot be started.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Hint {
            $(#[doc = $wording] $code,)*
        }

        impl Hint {
            const ALL: &[Self] = &[$(Self::$code),*];

            fn wording(self) -> &'static str {
                match self {
                    $(Self::$code => $wording,)*
                }
            }
        }
    };
}

hints! {
    DirectoryOnFile: "a directory is mounted on the file {}",
    FileOnDirectory: "a file is mounted on the directory {}",
    HiddenByVolume: "the volume at {} hides the image's files there, and lacks the program",
    Elsewhere: "a file of that name is at {}",
    IsDirectory: "the path names a directory",
    DirectoryDenied: "user {} may not enter its directory",
    NoExecMount: "its file system is mounted with noexec",
    NotExecutable: "the file has mode {}, and is not executable for user {}",
    FileCapabilities: "the program has file capabilities that the container lacks: {}",
    Empty: "the file is empty",
    Crlf: "the script has Windows (CRLF) line endings",
    ByteOrderMark: "the script has a byte order mark instead of beginning with a #! line",
    NoShebang: "the script does not begin with a #! line",
    MissingInterpreter: "the script's interpreter {} is not in the image",
    MissingLoader: "the program is linked against {}, and its loader {} is not in the image",
    WrongArchitecture: "the program is built for {}, and this machine is {}",
    WrongSystem: "the program is built for {}",
    NodeSetup: "devices and their hooks are set up on the node, not in the manifest",
}

impl Hint {
    /// Returns the hint's text, with one value for each `{}` of its wording.
    #[must_use]
    pub fn with(self, values: &[&dyn Display]) -> String {
        let value = |index: usize| values.get(index).map(ToString::to_string).unwrap_or_default();
        self.wording().split("{}").enumerate().map(|(index, part)| part.to_owned() + &value(index)).collect()
    }

    /// Appends the text of a hint to a message.
    #[must_use]
    pub fn append(message: &str, text: &str) -> String {
        [message, text].join(SEPARATOR)
    }

    /// Appends this hint, whose wording has no values, to a message.
    #[must_use]
    pub fn after(self, message: &str) -> String {
        Self::append(message, self.wording())
    }

    /// Returns a message without its hint, the hint's text, which may be empty, and its code.
    #[must_use]
    pub fn split(message: &str) -> (&str, &str, Option<Self>) {
        let (message, text) = message.rsplit_once(SEPARATOR).unwrap_or((message, ""));
        let matches = |hint: &Self| {
            let mut parts = hint.wording().split("{}");
            parts.next().is_some_and(|start| text.starts_with(start)) && parts.all(|part| text.contains(part))
        };
        (message, text, Self::ALL.iter().copied().find(matches))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_hint_is_recognized_whatever_its_values_say() {
        for hint in Hint::ALL {
            let text = hint.with(&[&"/the script's interpreter/(CRLF)", &1]);
            assert_eq!(Hint::split(&Hint::append("exec failed", &text)), ("exec failed", &*text, Some(*hint)));
        }
        assert_eq!(Hint::split("exec failed"), ("exec failed", "", None));
    }
}
