//! Image references: `web`, `localhost/testbox:v1`, `registry:5000/a/b@sha256:…`.
//!
//! Grammar and normalization: <https://github.com/distribution/reference>. As in other runtimes, a name with both a tag
//! and a digest resolves by digest, and the tag is ignored.

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

use crate::error::{Error, Result};

pub(crate) const DOCKER_HUB: &str = "docker.io";
/// Legacy name of Docker Hub.
pub(crate) const DOCKER_INDEX: &str = "index.docker.io";
const INVALID_FORMAT: &str = "invalid reference format";
const MAX_REPOSITORY_BYTES: usize = 255;
const MAX_TAG_BYTES: usize = 128;

/// A parsed and normalized image reference: `web` is `docker.io/library/web:latest`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageRef {
    registry: String,
    repository: String,
    /// A tag, or a digest; only a digest contains a colon.
    version: String,
}

impl ImageRef {
    /// Returns a placeholder name on a registry, for requests that concern no repository.
    pub(crate) fn on_registry(host: &str) -> Option<Self> {
        let registry = if host == DOCKER_INDEX { DOCKER_HUB } else { host }.to_owned();
        is_host(host).then(|| Self { registry, repository: String::new(), version: String::new() })
    }

    /// Returns the registry's host and port.
    #[must_use]
    pub fn registry(&self) -> &str {
        &self.registry
    }

    /// Returns the repository without its registry.
    #[must_use]
    pub fn repository(&self) -> &str {
        &self.repository
    }

    /// Returns the digest, or else the tag.
    #[must_use]
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Returns the repository as Docker shows it: `web` for `docker.io/library/web:1`.
    #[must_use]
    pub fn familiar_repository(&self) -> String {
        if self.registry != DOCKER_HUB || split(&self.repository).1 != self.repository {
            return format!("{}/{}", self.registry, self.repository);
        }
        let official = self.repository.strip_prefix("library/").filter(|name| !name.contains('/'));
        official.unwrap_or(&self.repository).to_owned()
    }

    /// Returns the name as Docker shows it: `web:1` for `docker.io/library/web:1`.
    #[must_use]
    pub fn familiar(&self) -> String {
        format!("{}{}{}", self.familiar_repository(), if self.digest().is_some() { '@' } else { ':' }, self.version)
    }

    /// Whether both names have the same registry and repository.
    #[must_use]
    pub fn is_same_repository(&self, other: &Self) -> bool {
        (&self.registry, &self.repository) == (&other.registry, &other.repository)
    }

    /// Returns `sha256:…` if the reference is pinned to a digest.
    #[must_use]
    pub fn digest(&self) -> Option<&str> {
        self.version.contains(':').then_some(&self.version)
    }

    /// Returns the reference to a digest in the same repository: `docker.io/library/web@sha256:…`.
    pub fn with_digest(&self, digest: &str) -> String {
        format!("{}/{}@{digest}", self.registry, self.repository)
    }
}

impl FromStr for ImageRef {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        parse(name).map_err(|why| Error::InvalidName {
            name: name.to_owned(),
            why: format!("couldn't parse image name: {why}"),
        })
    }
}

impl fmt::Display for ImageRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.digest().is_some() { '@' } else { ':' };
        write!(f, "{}/{}{separator}{}", self.registry, self.repository, self.version)
    }
}

fn parse(name: &str) -> Result<ImageRef, String> {
    if name.len() == 64 && name.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
        return Err(format!("invalid repository name ({name}), cannot specify 64-byte hexadecimal strings"));
    }
    let (host, rest) = split(name);
    let library = if host == DOCKER_HUB && !rest.contains('/') { "library/" } else { "" };
    let rest = format!("{library}{rest}");
    let (rest, digest) = rest.split_once('@').map_or((&*rest, None), |(rest, digest)| (rest, Some(digest)));
    let (path, tag) = rest.split_once(':').unwrap_or((rest, "latest"));
    if path.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Err(format!("invalid reference format: repository name ({path}) must be lowercase"));
    }
    if !is_host(host) || !path.split('/').all(is_path_component) || !is_tag(tag) {
        return Err(INVALID_FORMAT.to_owned());
    }
    if path.len() > MAX_REPOSITORY_BYTES {
        return Err(format!("repository name must not be more than {MAX_REPOSITORY_BYTES} characters"));
    }
    digest.map(check_digest).transpose()?;
    Ok(ImageRef { registry: host.to_owned(), repository: path.to_owned(), version: digest.unwrap_or(tag).to_owned() })
}

/// Letters and digits, separated by `.`, `_`, `__` or dashes.
fn is_path_component(text: &str) -> bool {
    let is_alphanumeric = |letter: char| letter.is_ascii_alphanumeric();
    let is_separator = |part: &str| part.bytes().all(|byte| byte == b'-') || matches!(part, "." | "_" | "__");
    text.starts_with(is_alphanumeric)
        && text.ends_with(is_alphanumeric)
        && text.split(is_alphanumeric).all(is_separator)
}

pub(crate) fn is_tag(text: &str) -> bool {
    (1..=MAX_TAG_BYTES).contains(&text.len())
        && !text.starts_with(['.', '-'])
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

fn check_digest(digest: &str) -> Result<(), &'static str> {
    let (algorithm, hex) = digest.split_once(':').ok_or(INVALID_FORMAT)?;
    match (algorithm, hex.len()) {
        _ if hex.len() < 32 || !hex.bytes().all(|byte| byte.is_ascii_hexdigit()) => Err(INVALID_FORMAT),
        _ if hex.bytes().any(|byte| byte.is_ascii_uppercase()) => Err("invalid checksum digest format"),
        ("sha256", 64) | ("sha384", 96) | ("sha512", 128) => Ok(()),
        ("sha256" | "sha384" | "sha512", _) => Err("invalid checksum digest length"),
        _ => Err("unsupported digest algorithm"),
    }
}

/// Splits a name into registry host and remainder. The first component is a host only if it cannot be a path component.
fn split(name: &str) -> (&str, &str) {
    match name.split_once('/') {
        Some((DOCKER_INDEX, rest)) => (DOCKER_HUB, rest),
        Some((host, rest))
            if host == "localhost"
                || host.contains(|letter: char| ".:".contains(letter) || letter.is_ascii_uppercase()) =>
        {
            (host, rest)
        }
        _ => (DOCKER_HUB, name),
    }
}

/// Returns whether `text` is a domain or an IP address (IPv6 in brackets), with an optional port.
pub(crate) fn is_host(text: &str) -> bool {
    let is_port = |text: &str| match text.strip_prefix(':') {
        Some(port) => !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()),
        None => text.is_empty(),
    };
    if let Some((address, port)) = text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return address.parse::<Ipv6Addr>().is_ok() && is_port(port);
    }
    let (domain, port) = text.split_at(text.find(':').unwrap_or(text.len()));
    let is_label = |label: &str| {
        let has_outer_dash = label.starts_with('-') || label.ends_with('-');
        !label.is_empty() && !has_outer_dash && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    domain.split('.').all(is_label) && is_port(port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_normalized_like_docker() {
        let digest = format!("sha256:{}", "0".repeat(64));
        for (name, full) in [
            ("web", "docker.io/library/web:latest"),
            ("team/web:1", "docker.io/team/web:1"),
            ("localhost/testbox:v1", "localhost/testbox:v1"),
            ("registry:5000/a/b", "registry:5000/a/b:latest"),
            ("docker.io/web", "docker.io/library/web:latest"),
            ("docker.io/library/web:1", "docker.io/library/web:1"),
            ("index.docker.io/team/web", "docker.io/team/web:latest"),
            ("index.docker.io/web", "docker.io/library/web:latest"),
            ("localhost:5000/web", "localhost:5000/web:latest"),
            ("localhost", "docker.io/library/localhost:latest"),
            ("example.com:5000", "docker.io/library/example.com:5000"),
            ("Registry/web", "Registry/web:latest"),
            ("127.0.0.1:5000/web:V1", "127.0.0.1:5000/web:V1"),
            ("[::1]:5000/a/web", "[::1]:5000/a/web:latest"),
            ("a__b/c--d/e.f_g", "docker.io/a__b/c--d/e.f_g:latest"),
            (format!("web@{digest}").as_str(), format!("docker.io/library/web@{digest}").as_str()),
            (format!("web:1@{digest}").as_str(), format!("docker.io/library/web@{digest}").as_str()),
            (format!("localhost:5000/web:1@{digest}").as_str(), format!("localhost:5000/web@{digest}").as_str()),
        ] {
            let parsed = name.parse::<ImageRef>().expect(name);
            assert_eq!(parsed.to_string(), full, "{name}");
            assert_eq!(full.parse::<ImageRef>().expect(full), parsed, "{name}");
            assert_eq!(parsed.familiar().parse::<ImageRef>().expect(full), parsed, "{name}");
        }
    }

    #[test]
    fn familiar_names_omit_the_default_registry() {
        for name in ["web:1", "team/web:1", "library/a/b:1", "localhost/web:1", "docker.io/a.b/web:1"] {
            assert_eq!(name.parse::<ImageRef>().expect(name).familiar(), name);
        }
    }

    #[test]
    fn invalid_names_are_rejected_with_upstream_messages() {
        let (hex, upper, long) = ("a".repeat(64), "A".repeat(64), "a".repeat(256));
        let format = "invalid reference format";
        let paths = ["", "a b", "/web", "web/", "a//b", "a___b", "a-", "_a", "a.-b", "a/../b", "a?b"];
        let hosts = ["-.com/web", "example.com:/web", "[::g]/web", "[::1/web", "https://example.com/web"];
        let ends = ["web:", "web:ä", "web:.1", "web:a:b", "web:a#b", "web@", "@sha256:12", "web@sha256:12"];
        for name in paths.iter().chain(&hosts).chain(&ends) {
            refused(name, format);
        }
        refused("Web:1", "invalid reference format: repository name (library/Web) must be lowercase");
        refused("docker.io/Team/web", "invalid reference format: repository name (Team/web) must be lowercase");
        refused(&hex, &format!("invalid repository name ({hex}), cannot specify 64-byte hexadecimal strings"));
        refused(&long, "repository name must not be more than 255 characters");
        refused(&format!("web:{long}"), format);
        refused(&format!("web@md5:{hex}"), "unsupported digest algorithm");
        refused(&format!("web@sha256:{}", &hex[..32]), "invalid checksum digest length");
        refused(&format!("web@sha256:{upper}"), "invalid checksum digest format");
    }

    fn refused(name: &str, reason: &str) {
        let error = name.parse::<ImageRef>().expect_err(name);
        let Error::InvalidName { why, .. } = error else { panic!("{error}") };
        assert_eq!(why, format!("couldn't parse image name: {reason}"), "{name}");
    }
}
