//! The platforms of a build. It can be for any platform, but `RUN` needs the host's.

use corten_image::Platform;

use crate::{Error, Result};

/// Parses the value of `--platform`. An empty one names no platform.
pub(crate) fn parse(text: &str) -> Result<Option<Platform>> {
    let parsed = (!text.is_empty()).then(|| text.parse::<Platform>()).transpose();
    Ok(parsed.map_err(|error| Error::invalid(error.to_string()))?.as_ref().map(Platform::canonical))
}

/// Whether the host can run programs for a platform. Variants are not compared, because the CPU's is unknown.
pub(crate) fn is_runnable(platform: &Platform) -> bool {
    platform.runs_on(&Platform::native()) || platform.parts()[..2] == ["linux", corten_image::architecture()]
}
