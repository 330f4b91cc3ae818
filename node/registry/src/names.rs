//! Repository names, tags and digests. Each is validated, and so is safe in paths and headers.

use std::fmt;

use corten_image::ImageRef;
use sha2::{Digest as _, Sha256};

use crate::error::{Code, Result};

/// A repository name, such as `team/app`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Name(String);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tag(String);

/// `ALGORITHM:HEX`. Only SHA-256 content can be stored.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Digest(String);

/// The last path segment of a manifest's URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reference {
    Tag(Tag),
    Digest(Digest),
}

/// Whether `localhost/PATH:TAG` is an image name, so that the grammar is the one that nodes accept.
fn is_image_name(path: &str, tag: &str) -> bool {
    let name = format!("localhost/{path}:{tag}");
    !name.contains('@') && name.parse::<ImageRef>().is_ok()
}

impl Name {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        is_image_name(text, "latest").then(|| Self(text.to_owned())).ok_or_else(|| {
            Code::NameInvalid.error(format!(
                "{text:?} must be NAMESPACE/NAME, with at most 255 lowercase letters, digits and separators (. _ - /)"
            ))
        })
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl Tag {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        is_image_name("image", text).then(|| Self(text.to_owned()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl Digest {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let (algorithm, hex) = text.split_once(':').unwrap_or_default();
        let is_valid = matches!((algorithm, hex.len()), ("sha256", 64) | ("sha384", 96) | ("sha512", 128))
            && hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        is_valid.then(|| Self(text.to_owned())).ok_or_else(|| {
            Code::DigestInvalid.error(format!("{text:?} must be sha256: and 64 lowercase hexadecimal digits"))
        })
    }

    pub(crate) fn of(content: &[u8]) -> Self {
        Self(format!("sha256:{}", hex::encode(Sha256::digest(content))))
    }

    /// Fails unless content can be stored under this digest.
    pub(crate) fn check_algorithm(&self) -> Result<()> {
        if self.0.starts_with("sha256:") {
            return Ok(());
        }
        Err(Code::DigestInvalid.error(format!("the algorithm of {self} is unsupported; use sha256")))
    }

    /// Fails unless the content that was received has this digest.
    pub(crate) fn verify(&self, received: &str) -> Result<()> {
        if self.0 == received {
            return Ok(());
        }
        Err(Code::DigestInvalid
            .error(format!("provided digest did not match uploaded content: {self} is not {received}")))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl Reference {
    /// Returns `None` for an invalid tag, which is a bad request in a push but merely unknown in a pull.
    pub(crate) fn parse(text: &str) -> Result<Option<Self>> {
        if text.contains(':') {
            return Ok(Some(Self::Digest(Digest::parse(text)?)));
        }
        Ok(Tag::parse(text).map(Self::Tag))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_leave_their_directory() {
        let (longest, too_long) = ("a".repeat(255), "a".repeat(256));
        for name in ["a", "team/app", "a.b/c__d/e--f", &longest] {
            assert!(Name::parse(name).is_ok(), "{name}");
        }
        for name in
            ["", "..", "a/../b", "/a", "a/", "a//b", "Team/app", "a+b", "a:b", "a@b", "_catalog", "a\n", &too_long]
        {
            assert_eq!(Name::parse(name).unwrap_err().code, Code::NameInvalid, "{name}");
        }
        for tag in ["latest", "_V1.0-rc", &longest[..128]] {
            assert!(Tag::parse(tag).is_some(), "{tag}");
        }
        for tag in ["", ".", "..", "-a", "a/b", "a:b", "a b", &longest[..129]] {
            assert_eq!(Tag::parse(tag), None, "{tag}");
        }
        let hex = &longest[..64];
        assert!(Digest::parse(&format!("sha256:{hex}")).unwrap().check_algorithm().is_ok());
        assert!(Digest::parse(&format!("sha512:{hex}{hex}")).unwrap().check_algorithm().is_err());
        for digest in [hex, "sha256:12", &format!("md5:{hex}"), &format!("sha256:{}", hex.to_uppercase())] {
            assert_eq!(Digest::parse(digest).unwrap_err().code, Code::DigestInvalid, "{digest}");
        }
    }
}
