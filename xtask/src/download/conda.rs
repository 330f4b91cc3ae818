//! Programs from conda-forge that Debian lacks. They need `micromamba`, which xtask does not install.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::{cached, checksums, read_lock};
use crate::run::{is_on_path, run, step, target};

/// Whether this machine can install the locked packages.
fn is_available() -> bool {
    cfg!(target_arch = "x86_64") && is_on_path("micromamba")
}

/// Installs the packages of `xtask/locks/conda/PROGRAM.sha256`, and returns the path of the program.
pub(crate) fn program(program: &str) -> Result<PathBuf> {
    let lock = read_lock(&format!("conda/{program}.sha256"))?;
    let directory = cached(&format!("conda/{program}"), &lock, |directory| {
        ensure!(is_available(), "it comes from conda-forge, which needs micromamba on the PATH and an x86-64 machine");
        step(format!("download {program} from conda-forge"));
        let pins = checksums::parse(&lock)?;
        let specs = pins.iter().map(|pin| spec(pin.file)).collect::<Result<Vec<_>>>()?;
        let cache = std::path::absolute(target().join("clients/conda/cache"))?;
        fs::create_dir_all(&cache)?;
        let create = || {
            let mut command = Command::new("micromamba");
            command.env("CONDA_PKGS_DIRS", &cache).args(["create", "--yes", "--quiet", "--prefix"]);
            command.arg(directory.join("prefix"));
            command
        };
        // Installation runs the packages' scripts, so it comes after the verification.
        run(create()
            .args(["--download-only", "--no-deps", "--override-channels", "--channel", "conda-forge"])
            .args(specs))?;
        let archives = pins.iter().map(|pin| pin.verify(&cache)).collect::<Result<Vec<_>>>()?;
        run(create().arg("--offline").args(archives))?;
        remove_packages(&cache)
    })?;
    Ok(directory.join("prefix/bin").join(program))
}

/// Empties micromamba's cache, which holds each package four times, except for the channel's index.
fn remove_packages(cache: &Path) -> Result<()> {
    for entry in fs::read_dir(cache)? {
        let path = entry?.path();
        if path.is_file() {
            fs::remove_file(path)?;
        } else if !path.ends_with("cache") {
            fs::remove_dir_all(path)?;
        }
    }
    Ok(())
}

/// Converts the file name `NAME-VERSION-BUILD.conda` to `NAME=VERSION=BUILD`.
fn spec(file: &str) -> Result<String> {
    let spec = file.strip_suffix(".conda").or_else(|| file.strip_suffix(".tar.bz2")).and_then(|stem| {
        let (rest, build) = stem.rsplit_once('-')?;
        let (name, version) = rest.rsplit_once('-')?;
        Some(format!("{name}={version}={build}"))
    });
    spec.with_context(|| format!("{file} is not the file name of a conda package"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_name_selects_one_build() {
        assert_eq!(spec("kubernetes-helm-4.2.0-h519d9b9_0.conda").unwrap(), "kubernetes-helm=4.2.0=h519d9b9_0");
        assert_eq!(spec("prometheus-2.34.0-ha8f183a_0.tar.bz2").unwrap(), "prometheus=2.34.0=ha8f183a_0");
        assert!(spec("helm.conda").is_err());
    }
}
