//! Tools from `cargo install`. The crate's checksum is pinned, and its own `Cargo.lock` pins its dependencies.

use std::env;
use std::path::PathBuf;

use anyhow::{Context, Result};

use super::{checksums, read_lock};
use crate::run::{Cargo, is_on_path, step};

const LOCK: &str = "cargo.sha256";

/// Installs a program whose crate has the same name, unless it is on the PATH.
pub(crate) fn install(program: &str) -> Result<()> {
    if is_on_path(program) {
        return Ok(());
    }
    let lock = read_lock(LOCK)?;
    let pins = checksums::parse(&lock)?;
    let pinned = pins.iter().find_map(|pin| Some((pin, version(pin.file, program)?)));
    let (pin, version) = pinned.with_context(|| format!("{program} is not in xtask/locks/{LOCK}"))?;
    let package = format!("{program}@{version}");
    step(format!("install {package}"));
    // This downloads the crate without running any of its code. `cargo install` then takes it from the cache.
    Cargo::new("info").args(["--registry", "crates-io", &package]).output()?;
    pin.verify(&home()?.join("registry/cache"))?;
    Cargo::new("install").args(["--locked", &package]).run()
}

fn version<'a>(file: &'a str, name: &str) -> Option<&'a str> {
    let version = file.strip_prefix(name)?.strip_prefix('-')?.strip_suffix(".crate")?;
    version.starts_with(|first: char| first.is_ascii_digit()).then_some(version)
}

fn home() -> Result<PathBuf> {
    let home = env::var_os("CARGO_HOME").map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(".cargo")));
    home.context("neither CARGO_HOME nor HOME is set")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_read_only_from_the_named_crate() {
        assert_eq!(version("cargo-deny-0.22.3.crate", "cargo-deny"), Some("0.22.3"));
        assert_eq!(version("cargo-deny-0.22.3.crate", "cargo"), None);
    }
}
