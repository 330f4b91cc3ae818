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

/// The file of a module.
pub(crate) struct SourceFile {
    pub(crate) path: PathBuf,
    /// The module's path in its crate, which is empty for the root.
    pub(crate) module: Vec<String>,
    /// Whether only tests compile it.
    pub(crate) is_test: bool,
    pub(crate) text: String,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    Library,
    Program,
    Test,
}

impl SourceFile {
    /// Returns its path in the repository.
    pub(crate) fn name(&self) -> &Path {
        self.path.strip_prefix(root()).unwrap_or(&self.path)
    }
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
        Ok(self.files()?.into_iter().map(|file| file.text).collect())
    }

    /// Returns the files of all its modules, starting with the root.
    pub(crate) fn files(&self) -> Result<Vec<SourceFile>> {
        module_files(self.root.clone(), &self.root.with_file_name(""), Vec::new(), self.kind == Kind::Test)
    }
}

/// Returns the file of a module and those of its descendants, which are in `directory`.
fn module_files(path: PathBuf, directory: &Path, module: Vec<String>, is_test: bool) -> Result<Vec<SourceFile>> {
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let (mut files, mut attributes) = (Vec::new(), Vec::new());
    for line in text.lines() {
        if line.starts_with("#[") {
            attributes.push(line);
            continue;
        }
        let attributes = std::mem::take(&mut attributes);
        let declaration = line.strip_prefix("pub").and_then(|rest| rest.split_once(' ')).map_or(line, |split| split.1);
        let name = declaration.strip_prefix("mod ").and_then(|rest| rest.strip_suffix(';'));
        let Some(name) = name.filter(|name| !name.contains(' ')) else { continue };
        let name = name.trim_start_matches("r#");
        let directory = directory.join(name);
        let explicit = attributes.iter().find_map(|line| line.split_once("path = \"")?.1.split('"').next());
        let beside = explicit.map_or_else(|| directory.with_extension("rs"), |file| path.with_file_name(file));
        let file = if beside.exists() { beside } else { directory.join("mod.rs") };
        let is_test =
            is_test || attributes.iter().any(|line| *line == "#[cfg(test)]" || line.starts_with("#[cfg(all(test,"));
        files.extend(module_files(file, &directory, [&module[..], &[name.to_owned()]].concat(), is_test)?);
    }
    files.insert(0, SourceFile { path, module, is_test, text });
    Ok(files)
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
#[cfg(test)]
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
