//! Platforms: parsing, normalization, and how well one runs on this machine.

use std::fmt;

use corten_distribution::{Error, Result};
use serde::Deserialize;

use crate::json::nullable;

/// Operating systems that may be named without an architecture.
const OPERATING_SYSTEMS: [&str; 5] = ["linux", "windows", "darwin", "macos", "freebsd"];
/// Architectures that may be named without an operating system.
const ARCHITECTURES: [&str; 12] =
    ["386", "i386", "amd64", "x86_64", "arm", "armhf", "arm64", "aarch64", "loong64", "ppc64le", "riscv64", "s390x"];

/// An operating system, an architecture and its variant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Platform {
    #[serde(deserialize_with = "nullable")]
    os: String,
    #[serde(deserialize_with = "nullable")]
    architecture: String,
    #[serde(deserialize_with = "nullable")]
    variant: String,
}

impl Platform {
    /// Returns the platform of this machine.
    #[must_use]
    pub fn native() -> Self {
        Self { os: "linux".to_owned(), architecture: architecture().to_owned(), variant: String::new() }
    }

    /// Returns the platform in an image config.
    #[must_use]
    pub fn of_config(config: &serde_json::Value) -> Self {
        Self::deserialize(config).unwrap_or_default()
    }

    /// Returns an image config that has only this platform.
    #[must_use]
    pub fn to_config(&self) -> serde_json::Value {
        let fields = [("architecture", &self.architecture), ("os", &self.os), ("variant", &self.variant)];
        fields.into_iter().filter(|(_, value)| !value.is_empty()).map(|(key, value)| (key, value.clone())).collect()
    }

    /// Whether an image for this platform is the best match for `wanted`. An image without an architecture is.
    #[must_use]
    pub fn matches(&self, wanted: &Self) -> bool {
        self.architecture.is_empty() || self.rank(wanted) == Some(0)
    }

    /// Parses the displayed form, `os/architecture/variant`.
    pub(crate) fn parse(text: &str) -> Self {
        let mut parts = text.splitn(3, '/').map(str::to_owned);
        let mut next = || parts.next().unwrap_or_default();
        Self { os: next(), architecture: next(), variant: next() }
    }

    /// Whether an image for this platform runs on `host`. An image without an architecture is assumed to.
    #[must_use]
    pub fn runs_on(&self, host: &Self) -> bool {
        self.architecture.is_empty() || self.rank(host).is_some()
    }

    /// Whether an image for this platform runs on this machine.
    pub(crate) fn runs_here(&self) -> bool {
        self.runs_on(&Self::native())
    }

    /// Returns the platform without aliases, and with the variant only where the architecture has no default one.
    #[must_use]
    pub fn canonical(&self) -> Self {
        let normalized = self.normalized();
        let (architecture, variant) = normalized.split_once('/').unwrap_or_default();
        let variant = if variant.is_empty() { String::new() } else { format!("v{variant}") };
        Self { os: self.os.clone(), architecture: architecture.to_owned(), variant }
    }

    /// Returns the operating system, the architecture and the variant.
    #[must_use]
    pub fn parts(&self) -> [&str; 3] {
        [&self.os, &self.architecture, &self.variant]
    }

    /// Returns the architecture of the nodes that run an image for this platform: this machine's, if it does.
    pub(crate) fn node_architecture(&self) -> String {
        if self.runs_here() {
            return architecture().to_owned();
        }
        self.normalized().split('/').next().unwrap_or_default().to_owned()
    }

    /// Preference on the machine `host`, 0 being the best; `None` if it does not run there.
    pub(crate) fn rank(&self, host: &Self) -> Option<usize> {
        if !self.os.is_empty() && !self.os.eq_ignore_ascii_case(&host.os) {
            return None;
        }
        let (image_name, host_name) = (self.normalized(), host.normalized());
        let family: &[&str] = match host_name.split('/').next() {
            Some("amd64") => &["amd64/4", "amd64/3", "amd64/2", "amd64/", "386/"],
            Some("arm64" | "arm") => &["arm64/", "arm/8", "arm/7", "arm/6", "arm/5"],
            _ => &[],
        };
        let older = family.iter().skip_while(|name| **name != host_name).skip(1);
        [host_name.as_str()].into_iter().chain(older.copied()).position(|name| name == image_name)
    }

    /// Returns `architecture/variant` without aliases.
    pub(crate) fn normalized(&self) -> String {
        let (architecture, variant) = (self.architecture.to_ascii_lowercase(), self.variant.to_ascii_lowercase());
        let (architecture, variant) = match (architecture.as_str(), variant.trim_start_matches('v')) {
            ("amd64" | "x86_64" | "x86-64", "" | "1") => ("amd64", ""),
            ("386" | "i386", _) => ("386", ""),
            ("arm64" | "aarch64", "" | "8" | "8.0") => ("arm64", ""),
            ("arm", "") | ("armhf", _) => ("arm", "7"),
            ("armel", _) => ("arm", "6"),
            other => other,
        };
        format!("{architecture}/{variant}")
    }
}

/// Parses `OS/ARCHITECTURE[/VARIANT]`, or a common operating system or architecture, and replaces aliases.
impl std::str::FromStr for Platform {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let is_word = |part: &str| {
            !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
        };
        let invalid = |why: &str| Err(Error::invalid(format!("platform {text:?}"), why));
        let lowercase = text.to_ascii_lowercase();
        let platform = match lowercase.split('/').collect::<Vec<_>>()[..] {
            [os, ..] if !is_word(os) => return invalid(&format!("{os:?} is an invalid OS component")),
            [os] if OPERATING_SYSTEMS.contains(&os) => Self { os: os.to_owned(), ..Self::native() },
            [name] if ARCHITECTURES.contains(&name) => Self { architecture: name.to_owned(), ..Self::native() },
            ref parts @ ([_, _] | [_, _, _]) if parts.iter().copied().all(is_word) => Self::parse(&lowercase),
            _ => return invalid("unknown operating system or architecture"),
        };
        let canonical = platform.canonical();
        Ok(if canonical.architecture == platform.architecture { platform } else { canonical })
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("{:.20}/{:.20}/{:.20}", self.os, self.architecture, self.variant);
        write!(f, "{}", text.trim_end_matches('/').escape_debug())
    }
}

/// This machine's architecture, as OCI names it.
#[must_use]
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "x86" => "386",
        "aarch64" => "arm64",
        "powerpc64" if cfg!(target_endian = "little") => "ppc64le",
        "loongarch64" => "loong64",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aliases_are_replaced() {
        for (text, expected) in [
            ("Linux/x86_64", "linux/amd64"),
            ("aarch64", "linux/arm64"),
            ("linux/armhf", "linux/arm/v7"),
            ("linux/arm64/v8", "linux/arm64/v8"),
        ] {
            assert_eq!(text.parse::<Platform>().unwrap().to_string(), expected);
        }
        assert!(["/", " ", "linux/", "console"].iter().all(|text| text.parse::<Platform>().is_err()));
    }

    #[test]
    fn arm_machines_prefer_the_newest_variant_that_they_run() {
        let offered = [("arm", "v6"), ("arm", ""), ("aarch64", "v8"), ("arm64", "v9"), ("amd64", "")];
        let offered = offered.map(|(name, variant)| Platform {
            os: "linux".into(),
            architecture: name.into(),
            variant: variant.into(),
        });
        let ranks = |host: &str| offered.each_ref().map(|platform| platform.rank(&host.parse().unwrap()));
        assert_eq!(ranks("arm64"), [Some(3), Some(2), Some(0), None, None]);
        assert_eq!(ranks("arm"), [Some(1), Some(0), None, None, None]);
        assert_eq!(ranks("linux/arm/v6"), [Some(0), None, None, None, None]);
        assert_eq!(ranks("linux/amd64/v2"), [None, None, None, None, Some(1)]);
        assert_eq!(ranks("windows/amd64"), [None; 5]);
    }
}
