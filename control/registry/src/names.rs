//! Repository names, tags and digests. Each is validated, and so is safe in paths and headers.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;

use corten_image::{BlobWriter, ImageRef};
use sha2::{Digest as _, Sha256, Sha384, Sha512};

use crate::error::{Code, Error, Result};

/// The digest algorithms, each with the number of its hexadecimal digits.
const ALGORITHMS: [(&str, usize); 3] = [("sha256", 64), ("sha384", 96), ("sha512", 128)];

/// A repository name, such as `team/app`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Name(String);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tag(String);

/// `ALGORITHM:HEX`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Digest(Arc<str>);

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

    /// Returns the first component.
    pub(crate) fn namespace(&self) -> &str {
        self.0.split('/').next().unwrap_or_default()
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl Tag {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        is_image_name("image", text).then(|| Self(text.to_owned()))
    }

    /// Returns the error of a push to an invalid tag.
    pub(crate) fn invalid(text: &str) -> Error {
        Code::ManifestInvalid
            .error(format!("the tag {text:?} must have 1 to 128 letters, digits, _ . and -, and not start with . or -"))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl Digest {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let (algorithm, hex) = text.split_once(':').unwrap_or_default();
        let is_valid = ALGORITHMS.contains(&(algorithm, hex.len()))
            && hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        is_valid.then(|| Self(text.into())).ok_or_else(|| {
            Code::DigestInvalid
                .error(format!("{text:?} must be sha256:, sha384: or sha512: and the hash in lowercase hexadecimal"))
        })
    }

    pub(crate) fn of(content: &[u8]) -> Self {
        Self(format!("sha256:{}", hex::encode(Sha256::digest(content))).into())
    }

    /// Fails unless `name` is a supported algorithm.
    pub(crate) fn check_algorithm(name: &str) -> Result<()> {
        if ALGORITHMS.iter().any(|(known, _)| *known == name) {
            return Ok(());
        }
        Err(Code::DigestInvalid.error(format!("the algorithm {name:?} is unsupported; use sha256, sha384 or sha512")))
    }

    /// Whether it has the algorithm of the image store.
    pub(crate) fn is_sha256(&self) -> bool {
        self.0.starts_with("sha256:")
    }

    /// Hashes `content` with this digest's algorithm, and fails unless it has this digest.
    pub(crate) fn verify_content(&self, content: impl Read) -> Result<()> {
        let (algorithm, _) = self.0.split_once(':').unwrap_or_default();
        let hex = match algorithm {
            "sha384" => hash::<Sha384>(content),
            "sha512" => hash::<Sha512>(content),
            _ => hash::<Sha256>(content),
        };
        self.verify(&format!("{algorithm}:{}", hex?))
    }

    /// Fails unless the data of a writer has this digest. Blocks.
    pub(crate) fn verify_written(&self, writer: &BlobWriter) -> Result<()> {
        if self.is_sha256() {
            return self.verify(&writer.written().digest);
        }
        // Clients need not state the algorithm before the last request, so the data is read again.
        self.verify_content(File::open(writer.path())?)
    }

    /// Fails unless the content that was received has this digest.
    fn verify(&self, received: &str) -> Result<()> {
        if self.as_str() == received {
            return Ok(());
        }
        Err(Code::DigestInvalid
            .error(format!("provided digest did not match uploaded content: {self} is not {received}")))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

fn hash<H: sha2::Digest>(mut content: impl Read) -> io::Result<String> {
    let (mut hasher, mut buffer) = (H::new(), vec![0; 64 << 10]);
    loop {
        match content.read(&mut buffer)? {
            0 => return Ok(hex::encode(hasher.finalize())),
            count => hasher.update(&buffer[..count]),
        }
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

    pub(crate) fn as_str(&self) -> &str {
        match self {
            Self::Tag(tag) => tag.as_str(),
            Self::Digest(digest) => digest.as_str(),
        }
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
        assert!(Digest::parse(&format!("sha256:{hex}")).unwrap().is_sha256());
        assert!(!Digest::parse(&format!("sha512:{hex}{hex}")).unwrap().is_sha256());
        for digest in [hex, "sha256:12", &format!("md5:{hex}"), &format!("sha256:{}", hex.to_uppercase())] {
            assert_eq!(Digest::parse(digest).unwrap_err().code, Code::DigestInvalid, "{digest}");
        }
    }
}
