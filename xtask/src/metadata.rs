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
    pub(crate) targets: Vec<Target>,
}

/// A crate that can have tests.
pub(crate) struct Target {
    pub(crate) package: String,
    pub(crate) name: String,
    pub(crate) kind: Kind,
    /// Whether Cargo builds a test executable for it.
    pub(crate) is_tested: bool,
    root: PathBuf,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    Library,
    Program,
    Test,
}

impl Package {
    pub(crate) fn has_library(&self) -> bool {
        self.targets.iter().any(|target| target.kind == Kind::Library)
    }
}

impl Target {
    fn parse(package: &Value, target: &Value) -> Option<Self> {
        let kind = match target["kind"][0].as_str()? {
            "lib" => Kind::Library,
            "bin" => Kind::Program,
            "test" => Kind::Test,
            _ => return None,
        };
        let (package, name, root) = (text(&package["name"]), text(&target["name"]), text(&target["src_path"]).into());
        Some(Self { package, name, kind, is_tested: target["test"] == true, root })
    }

    /// Returns the name of its test executable in nextest.
    pub(crate) fn binary_id(&self) -> String {
        match self.kind {
            Kind::Library => self.package.clone(),
            Kind::Program => format!("{}::bin/{}", self.package, self.name),
            Kind::Test => format!("{}::{}", self.package, self.name),
        }
    }

    /// Returns the text of all its modules.
    pub(crate) fn source(&self) -> Result<String> {
        module_source(&self.root, &self.root.with_file_name(""))
    }
}

/// Returns the text of a module and of its descendants, which are in `directory`.
fn module_source(file: &Path, directory: &Path) -> Result<String> {
    let own = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    let (mut source, mut path) = (own.clone(), None);
    for line in own.lines() {
        let attribute = line.strip_prefix("#[").and_then(|rest| rest.split_once("path = \""));
        path = path.or(attribute.and_then(|(_, rest)| rest.split('"').next()));
        let declaration = line.strip_prefix("pub").and_then(|rest| rest.split_once(' ')).map_or(line, |split| split.1);
        let name = declaration.strip_prefix("mod ").and_then(|rest| rest.strip_suffix(';'));
        let Some(name) = name.filter(|name| !name.contains(' ')) else { continue };
        let directory = directory.join(name.trim_start_matches("r#"));
        let beside = path.take().map_or_else(|| directory.with_extension("rs"), |path| file.with_file_name(path));
        source += &module_source(&if beside.exists() { beside } else { directory.join("mod.rs") }, &directory)?;
    }
    Ok(source)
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
        targets: package["targets"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|it| Target::parse(package, it))
            .collect(),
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
