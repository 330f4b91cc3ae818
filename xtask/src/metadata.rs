//! The workspace's packages and source files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::run::{output, root};

/// A member of the workspace.
pub(crate) struct Package {
    pub(crate) name: String,
    pub(crate) directory: PathBuf,
    /// Names of its dependencies, without dev and build dependencies.
    pub(crate) dependencies: Vec<String>,
    /// Names of its integration test binaries.
    #[cfg(test)]
    pub(crate) test_binaries: Vec<String>,
}

/// Returns the members of the workspace.
pub(crate) fn packages() -> Result<Vec<Package>> {
    let arguments = ["metadata", "--no-deps", "--format-version", "1", "--locked"];
    let json = output(Command::new("cargo").args(arguments).current_dir(root()))?;
    let metadata: Value = serde_json::from_str(&json).context("cargo metadata printed no JSON")?;
    let package = |package: &Value| Package {
        name: text(&package["name"]),
        directory: PathBuf::from(text(&package["manifest_path"])).with_file_name(""),
        dependencies: names(&package["dependencies"], |dependency| dependency["kind"].is_null()),
        #[cfg(test)]
        test_binaries: names(&package["targets"], |target| target["kind"][0] == "test"),
    };
    Ok(metadata["packages"].as_array().into_iter().flatten().map(package).collect())
}

fn names(list: &Value, keep: fn(&Value) -> bool) -> Vec<String> {
    list.as_array().into_iter().flatten().filter(|item| keep(item)).map(|item| text(&item["name"])).collect()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Returns the Rust files in a directory and its subdirectories, sorted.
pub(crate) fn rust_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).with_context(|| format!("cannot list {}", directory.display()))? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(rust_files(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}
