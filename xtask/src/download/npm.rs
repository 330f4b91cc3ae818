//! npm packages. `npm ci` verifies them against the hashes in their lock files.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::{cached, lock_path, node, read_lock};
use crate::run::{run, step};

/// Returns a directory whose node_modules has the packages of `xtask/locks/npm/NAME`.
pub(crate) fn packages(name: &str) -> Result<PathBuf> {
    cached(&format!("npm/{name}"), &read_lock(&format!("npm/{name}/package-lock.json"))?, |directory| {
        step(format!("download the npm packages for {name}"));
        for file in ["package.json", "package-lock.json"] {
            fs::copy(lock_path(&format!("npm/{name}/{file}")), directory.join(file))?;
        }
        install(directory)
    })
}

/// Installs the locked dependencies of the package in a directory, without running their scripts.
pub(crate) fn install(directory: &Path) -> Result<()> {
    let options = ["--ignore-scripts", "--include=dev", "--prefer-offline", "--no-audit", "--no-fund"];
    run(node::command("npm")?.args(["ci", "--prefix"]).arg(directory).args(options))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::run::root;

    /// npm installs a package without a hash unverified, and ignores the machine's mirror for one with a URL.
    #[test]
    fn every_locked_package_has_a_hash_and_no_url() {
        let applications = ["front/dashboard/web", "examples/shop/identity", "examples/shop/services"];
        let clients = fs::read_dir(lock_path("npm")).unwrap().map(|entry| entry.unwrap().path());
        for directory in clients.chain(applications.map(|path| root().join(path))) {
            let lock: Value = serde_json::from_slice(&fs::read(directory.join("package-lock.json")).unwrap()).unwrap();
            for (name, package) in lock["packages"].as_object().unwrap().iter().filter(|(name, _)| !name.is_empty()) {
                let has_hash = package["integrity"].as_str().is_some_and(|hash| hash.starts_with("sha512-"));
                assert!(has_hash && package["resolved"].is_null(), "{name} in {}", directory.display());
            }
        }
    }
}
