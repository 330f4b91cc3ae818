//! Locates and loads registries.yaml: the node's own, or its copy of the cluster's.

use std::path::Path;

use anyhow::{Context, bail};
use corten_config::cluster::{Origin, REGISTRIES, default_registries_file};
use corten_config::{Configuration, Settings};
use corten_image::Registries;

/// Loads this file, or else the default file if it exists.
pub fn load_file(file: Option<&Path>) -> corten_image::Result<Registries> {
    file.or(default_registries_file()).map_or_else(|| Ok(Registries::default()), Registries::load)
}

/// Loads the registry configuration of a running node.
pub fn load(config: &Configuration) -> corten_image::Result<Registries> {
    // The default file is a worker's own value, and on a server one that it has not noticed yet.
    let default = default_registries_file().filter(|_| !config.own.has(REGISTRIES));
    let file = default.or(config.options.private_registry.as_deref());
    file.map_or_else(|| Ok(Registries::default()), Registries::load)
}

/// Loads the registry configuration of this machine's node for a command. The node need not run.
pub fn load_saved(settings: &Settings) -> anyhow::Result<Registries> {
    let (cache, values) = Configuration::saved_values(settings)?;
    let has_own = settings.sources.given().0.contains_key(REGISTRIES);
    if let Some(default) = default_registries_file().filter(|_| settings.node.is_worker() && !has_own) {
        return Ok(Registries::load(default)?);
    }
    let Some(file) = values.path(REGISTRIES) else { return Ok(Registries::default()) };
    if let Some(document) = cache.document.filter(|_| !file.exists()) {
        document.write_files(&settings.paths.run_dir)?;
    }
    Ok(Registries::load(&file)?)
}

/// Fails if the node's own file is invalid, or was specified and would have no effect.
pub fn check(config: &Configuration) -> anyhow::Result<()> {
    if config.paths().external_runtime.is_none() {
        let is_copy = config.effective.0.get(REGISTRIES).is_some_and(|resolved| resolved.origin != Origin::Own);
        if !is_copy {
            load(config).context("cannot load the registry configuration (--private-registry)")?;
        }
        return Ok(());
    }
    if config.own.has(REGISTRIES) {
        bail!(
            "--private-registry has no effect with --container-runtime-endpoint: that runtime pulls the images, so \
             configure registries there"
        );
    }
    if let Some(path) = default_registries_file() {
        eprintln!(
            "warning: {} is ignored with --container-runtime-endpoint: that runtime pulls the images",
            path.display()
        );
    }
    Ok(())
}
