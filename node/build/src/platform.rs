//! The host's platform, which is the only one that can be built for.

use crate::{Error, Result};

/// The host's architecture, by its OCI name.
pub const ARCHITECTURE: &str = match std::env::consts::ARCH.as_bytes() {
    b"x86_64" => "amd64",
    b"aarch64" => "arm64",
    _ => std::env::consts::ARCH,
};

/// Accepts the spellings of the host's platform, such as `linux/amd64`, `linux/x86_64/v2` and `amd64`.
pub(crate) fn check_platform(platform: &str) -> Result<()> {
    let lower = platform.to_ascii_lowercase();
    let mut parts = lower.strip_prefix("linux/").unwrap_or(&lower).split('/');
    let is_host = parts.next().is_some_and(|name| ["", "linux", ARCHITECTURE, std::env::consts::ARCH].contains(&name));
    if is_host && parts.count() <= 1 && !platform.contains(',') {
        return Ok(());
    }
    let why = "unsupported or unknown operating system or architecture";
    Err(Error::invalid(format!(
        "cannot build for platform {platform:?}: {why}; this host builds only linux/{ARCHITECTURE}"
    )))
}
