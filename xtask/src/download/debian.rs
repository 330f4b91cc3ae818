//! Debian's packages, unpacked without installing them.
//!
//! A private apt configuration selects one suite, whatever the machine runs. apt verifies the suite's signature with
//! the keys in `xtask/locks/debian`, because the keyring of an older or another distribution may lack them. Versions
//! are not pinned, because mirrors drop a version when they get the next.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, ensure};

use super::{cached, debian_mirror, lock_path};
use crate::run::{output, run, step, target};

/// The suites whose package lists this process has updated.
static UPDATED: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Unpacks a package of `suite`, and returns the path of `file` in it.
pub(crate) fn file(package: &str, suite: &str, file: &str) -> Result<PathBuf> {
    let directory = cached(&format!("debian/{suite}/{package}"), "", |directory| {
        step(format!("download {package} from Debian {suite}"));
        download_and_unpack(suite, &["download", package], directory)
    })?;
    let path = directory.join(file);
    ensure!(path.exists(), "Debian's package {package} of {suite} does not contain {file}");
    Ok(path)
}

/// Unpacks packages of `suite` and all their dependencies into a root directory.
pub(crate) fn unpack_with_dependencies(packages: &[&str], suite: &str, root: &Path) -> Result<()> {
    let install = ["install", "--yes", "--download-only", "--no-install-recommends"];
    download_and_unpack(suite, &[&install, packages].concat(), root)
}

/// Returns the directory with Debian's archive keys.
pub(crate) fn keyring() -> PathBuf {
    lock_path("debian")
}

/// Returns the line of a sources.list for a suite.
pub(crate) fn source(suite: &str) -> Result<String> {
    Ok(format!("deb {} {suite} main", debian_mirror::find()?))
}

fn download_and_unpack(suite: &str, arguments: &[&str], root: &Path) -> Result<()> {
    let state = std::path::absolute(target().join("clients/debian/apt").join(suite))?;
    update(&state, suite)?;
    let archives = state.join("cache/archives");
    fs::remove_dir_all(&archives)?;
    fs::create_dir_all(archives.join("partial"))?;
    output(apt_get(&state).args(arguments).current_dir(&archives))?;
    fs::create_dir_all(root)?;
    for entry in fs::read_dir(&archives)? {
        let file = entry?.path();
        if file.extension().is_some_and(|extension| extension == "deb") {
            run(Command::new("dpkg-deb").arg("-x").arg(&file).arg(root))?;
            fs::remove_file(file)?;
        }
    }
    Ok(())
}

fn update(state: &Path, suite: &str) -> Result<()> {
    let mut updated = UPDATED.lock().unwrap_or_else(PoisonError::into_inner);
    if updated.iter().any(|other| other == suite) {
        return Ok(());
    }
    for directory in ["lists/partial", "cache/archives/partial", "empty"] {
        fs::create_dir_all(state.join(directory))?;
    }
    fs::write(state.join("sources.list"), source(suite)?.replacen("deb", "deb [target=Packages]", 1) + "\n")?;
    fs::write(state.join("status"), "")?;
    output(apt_get(state).args(["update", "--error-on=any"])).with_context(|| {
        format!("cannot get a verified package list of Debian {suite}; {} selects the mirror", debian_mirror::VARIABLE)
    })?;
    updated.push(suite.to_owned());
    Ok(())
}

/// Returns an `apt-get` that keeps the machine's proxies, but not its sources, keys, pins or state.
fn apt_get(state: &Path) -> Command {
    let mut command = Command::new("apt-get");
    for (key, path) in [
        ("Dir::Cache", state.join("cache")),
        ("Dir::Etc::preferences", state.join("empty/preferences")),
        ("Dir::Etc::preferencesparts", state.join("empty")),
        ("Dir::Etc::sourcelist", state.join("sources.list")),
        ("Dir::Etc::sourceparts", state.join("empty")),
        ("Dir::Etc::trusted", state.join("empty/trusted.gpg")),
        ("Dir::Etc::trustedparts", keyring()),
        ("Dir::State::lists", state.join("lists")),
        ("Dir::State::status", state.join("status")),
    ] {
        command.arg(format!("-o{key}={}", path.display()));
    }
    command.args(["-oAcquire::AllowInsecureRepositories=false", "-oAPT::Get::AllowUnauthenticated=false"]);
    // These halve the size of its state.
    command.args(["-oAcquire::GzipIndexes=true", "-oDir::Cache::srcpkgcache="]);
    // Container images disable this cache, and each download would parse the package list again.
    command.arg("-oDir::Cache::pkgcache=pkgcache.bin");
    // The user `_apt` may not be able to enter the repository.
    command.args(["-oAPT::Sandbox::User=root", "-q"]);
    command
}
