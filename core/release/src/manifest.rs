//! `release.json`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use semver::Version;
use serde::{Deserialize, Serialize};

use crate::{Content, Error, MANIFEST};

/// The version of a release, and its files for servers and workers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// [`Self::FORMAT`].
    pub format: u32,
    /// The version that `corten version` prints.
    pub version: String,
    /// The commit that it prints.
    pub commit: String,
    /// By architecture, as `uname -m` names it: `x86_64` or `aarch64`.
    pub servers: BTreeMap<String, Server>,
}

/// The full program for one architecture.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    /// The binary. The archive and the packages all contain exactly this one.
    pub binary: Content,
    /// The oldest glibc with which it runs, such as `2.28`.
    pub glibc: String,
    /// A `.tar.gz` file with the binary as `DIRECTORY/corten`.
    pub archive: Artifact,
    /// The Debian package.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deb: Option<Artifact>,
    /// The RPM package.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rpm: Option<Artifact>,
}

/// A file of a release.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Artifact {
    /// Its name in the release's directory.
    pub name: String,
    /// Its size and digest.
    #[serde(flatten)]
    pub content: Content,
}

/// A kind of package.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PackageFormat {
    /// Installed by dpkg.
    Deb,
    /// Installed by rpm.
    Rpm,
}

impl Manifest {
    /// The version of this document.
    pub const FORMAT: u32 = 1;

    /// Afterwards, names and digests are safe in paths and URLs.
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        #[derive(Deserialize)]
        struct Header {
            format: u32,
        }
        let invalid = |fault: String| Error(format!("{MANIFEST} is invalid: {fault}"));
        let Header { format } = serde_json::from_str(text).map_err(|error| invalid(error.to_string()))?;
        if format != Self::FORMAT {
            let known = Self::FORMAT;
            return Err(Error(format!(
                "{MANIFEST} has format {format}, and this program reads {known}; upgrade to an earlier release first"
            )));
        }
        let manifest: Self = serde_json::from_str(text).map_err(|error| invalid(error.to_string()))?;
        Version::parse(&manifest.version).map_err(|_| invalid(format!("{:?} is not a version", manifest.version)))?;
        if !is_word(&manifest.commit) {
            return Err(invalid(format!("{:?} is not a commit", manifest.commit)));
        }
        if let Some(artifact) = manifest.artifacts().find(|it| !is_word(&it.name) || !it.content.is_valid()) {
            return Err(invalid(format!("the name or the digest of {:?} is malformed", artifact.name)));
        }
        Ok(manifest)
    }

    /// Returns the program for an architecture.
    pub fn server(&self, architecture: &str) -> Result<&Server, Error> {
        self.servers.get(architecture).ok_or_else(|| {
            let present = Vec::from_iter(self.servers.keys().map(String::as_str)).join(" and ");
            Error(format!("the release has no program for {architecture}, only for {present:?}"))
        })
    }

    /// Returns the archives and packages of all architectures.
    pub fn artifacts(&self) -> impl Iterator<Item = &Artifact> {
        self.servers.values().flat_map(Server::artifacts)
    }

    /// Returns the version and the commit, as in `0.2.0 (0123456789ab)`.
    #[must_use]
    pub fn label(&self) -> String {
        format!("{} ({})", self.version, self.commit)
    }
}

impl Server {
    /// Returns the archive and the packages.
    pub fn artifacts(&self) -> impl Iterator<Item = &Artifact> {
        [&self.archive].into_iter().chain(&self.deb).chain(&self.rpm)
    }

    /// Returns the package of this format.
    #[must_use]
    pub fn package(&self, format: PackageFormat) -> Option<&Artifact> {
        match format {
            PackageFormat::Deb => self.deb.as_ref(),
            PackageFormat::Rpm => self.rpm.as_ref(),
        }
    }
}

fn is_word(text: &str) -> bool {
    text.len() <= 128
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-+~".contains(c))
}

/// Fails unless a node of version `from` may be upgraded to `to`: to a later or another build of its minor version, or
/// to the next minor version.
pub fn check_step(from: &str, to: &str) -> Result<(), Error> {
    let parse = |text: &str| Version::parse(text).map_err(|_| Error(format!("{text:?} is not a version")));
    let old = parse(from)?;
    let new = parse(to)?;
    if new.cmp_precedence(&old).is_lt() {
        return Err(Error(format!("{to} is older than {from}, and only an unfinalized upgrade can be rolled back")));
    }
    if new.major != old.major || new.minor > old.minor + 1 {
        let next = format!("{}.{}", old.major, old.minor + 1);
        return Err(Error(format!("{from} cannot skip to {to}; upgrade to {next} first")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_upgrade_advances_by_at_most_one_minor_version() {
        for (from, to, refusal) in [
            ("0.2.0", "0.2.0", ""),
            ("0.2.3", "0.3.7", ""),
            ("0.3.0-rc.1", "0.3.0", ""),
            ("0.2.0", "0.4.0", "0.2.0 cannot skip to 0.4.0; upgrade to 0.3 first"),
            ("0.2.0", "1.2.0", "0.2.0 cannot skip to 1.2.0"),
            ("0.2.1", "0.2.0", "0.2.0 is older than 0.2.1"),
            ("0.3.0", "0.3.0-rc.1", "0.3.0-rc.1 is older than 0.3.0"),
        ] {
            let error = check_step(from, to).err().map(|error| error.0).unwrap_or_default();
            assert!(error.starts_with(refusal) && error.is_empty() == refusal.is_empty(), "{from} {to}: {error}");
        }
    }

    #[test]
    fn a_manifest_cannot_name_a_path_or_have_a_later_format() {
        let parse = |format: u32, name: &str, digest: &str| {
            let archive = json!({"name": name, "size": 1, "sha256": digest});
            let server = json!({"binary": archive, "glibc": "2.28", "archive": archive, "later": true});
            let manifest =
                json!({"format": format, "version": "0.3.0", "commit": "abc", "servers": {"x86_64": server}});
            Manifest::parse(&manifest.to_string()).map_err(|error| error.0)
        };
        let digest = "a".repeat(64);
        let manifest = parse(1, "corten.tar.gz", &digest).unwrap();
        let error = manifest.server("aarch64").unwrap_err().0;
        assert_eq!(error, "the release has no program for aarch64, only for \"x86_64\"");
        assert!(parse(2, "corten.tar.gz", &digest).unwrap_err().contains("has format 2"));
        for (name, digest) in [("../corten", digest.as_str()), ("-rf", &digest), ("", &digest), ("corten", "../x")] {
            assert!(parse(1, name, digest).unwrap_err().contains("malformed"), "{name} {digest}");
        }
    }
}
