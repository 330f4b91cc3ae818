//! Locates and loads registries.yaml.

use std::path::Path;

use anyhow::{Context, bail};
use corten_image::Registries;

use crate::settings::Settings;

const DEFAULT_FILE: &str = "/etc/corten/registries.yaml";

/// Loads the file that `--private-registry` names, or else the default file if it exists.
pub(crate) fn load(file: Option<&Path>) -> corten_image::Result<Registries> {
    file.or(default_file()).map_or_else(|| Ok(Registries::default()), Registries::load)
}

/// Fails if the registry configuration is invalid, or was specified and would have no effect.
pub(crate) fn check(settings: &Settings) -> anyhow::Result<()> {
    let file = settings.private_registry.as_deref();
    if settings.foreign_runtime.is_none() {
        return load(file).map(drop).context("cannot load the registry configuration (--private-registry)");
    }
    if file.is_some() {
        bail!(
            "--private-registry has no effect with --container-runtime-endpoint: that runtime pulls the images, so \
             configure registries there"
        );
    }
    if default_file().is_some() {
        eprintln!(
            "warning: {DEFAULT_FILE} is ignored with --container-runtime-endpoint: that runtime pulls the images"
        );
    }
    Ok(())
}

/// A broken symlink counts as existing, so that it is reported.
fn default_file() -> Option<&'static Path> {
    Some(Path::new(DEFAULT_FILE)).filter(|path| path.symlink_metadata().is_ok())
}
