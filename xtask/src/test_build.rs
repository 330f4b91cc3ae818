//! Builds the tests, with Clippy as the compiler of the workspace's crates.

use std::collections::BTreeSet;
use std::fs;
use std::path::{PathBuf, absolute};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::dashboard;
use crate::metadata::{Kind, Package, Target, packages};
use crate::requirements::{Tests, includes};
use crate::run::{Cargo, output, root, target};

/// Cargo builds the server with the integration tests of its package. A separate build would select other features.
pub(crate) const SERVER_TEST: &str = "corten::command_line";

/// The test executables that were built.
pub(crate) struct Build {
    /// The number of distinct warnings, including those of crates that were up to date.
    warnings: usize,
    /// Nextest's descriptions of the executables and of the workspace.
    pub(crate) binaries: PathBuf,
    pub(crate) workspace: PathBuf,
}

impl Build {
    /// Builds everything, without the incremental state that would double the size of the build.
    pub(crate) fn workspace() -> Result<Self> {
        Self::run(&["--workspace".to_owned()], None)
    }

    /// Builds the test executables with these IDs incrementally.
    pub(crate) fn only(binaries: &[impl AsRef<str>]) -> Result<Self> {
        let packages = packages()?;
        let targets = packages.iter().flat_map(|package| &package.targets);
        let targets = targets.filter(|target| binaries.iter().any(|binary| binary.as_ref() == target.binary_id()));
        Self::run(&selection(&packages, targets), Some(absolute(target().join("debug/incremental"))?))
    }

    fn run(selection: &[String], incremental: Option<PathBuf>) -> Result<Self> {
        let cargo = |verb: &str| -> Result<Cargo> {
            let cargo = dashboard::cargo(verb)?.env("RUSTC_WORKSPACE_WRAPPER", root().join("xtask/rustc-wrapper"));
            // Huge pages make the compiler's allocator faster. The server's own allocator, whose build reads the second
            // variable, is the slowest dependency to compile.
            let cargo = cargo.env("MALLOC_CONF", "thp:always,metadata_thp:always").env("EXTRA_CFLAGS", "-O1");
            Ok(cargo.env("CORTEN_INCREMENTAL_DIR", incremental.clone().unwrap_or_default()))
        };
        let mut diagnostics = BTreeSet::new();
        cargo("test")?.args(["--no-run", "--message-format=json"]).args(selection).for_each_line(|line| {
            // A crate that is compiled with and without its tests repeats its diagnostics.
            if let Some(text) = diagnostic(line).filter(|text| diagnostics.insert(text.clone())) {
                eprint!("{text}");
            }
        })?;
        let directory = target().join("nextest");
        let (binaries, workspace) = (directory.join("binaries.json"), directory.join("workspace.json"));
        fs::create_dir_all(directory)?;
        let list = cargo("nextest")?.args(["list", "--list-type=binaries-only", "--message-format=json"]);
        fs::write(&binaries, list.args(selection).output()?)?;
        fs::write(&workspace, Cargo::new("metadata").args(["--format-version=1", "--no-deps"]).output()?)?;
        Ok(Self { warnings: diagnostics.len(), binaries, workspace })
    }

    /// Returns a command of nextest for these executables, which compiles nothing.
    pub(crate) fn nextest(&self, verb: &str) -> Cargo {
        let nextest = Cargo::new("nextest").arg(verb).args(["--run-ignored", "all"]);
        nextest.arg("--binaries-metadata").arg(&self.binaries).arg("--cargo-metadata").arg(&self.workspace)
    }

    /// Fails if there were warnings, unless the toolchain is newer than the project's: each release of Rust adds lints.
    pub(crate) fn deny_warnings(&self) -> Result<()> {
        const PINNED: &str = env!("CARGO_PKG_RUST_VERSION");
        if self.warnings == 0 {
            return Ok(());
        }
        let version = output(Command::new("rustc").arg("--version").current_dir(root()))?;
        let version = version.split(' ').nth(1).context("rustc printed no version")?;
        ensure!(!version.starts_with(&format!("{PINNED}.")), "the build has {} warnings: see above", self.warnings);
        eprintln!("note: Rust {version} has {} warnings; only those of Rust {PINNED} are errors", self.warnings);
        Ok(())
    }
}

/// A test of a build.
pub(crate) struct Listed {
    pub(crate) binary: String,
    pub(crate) name: String,
    pub(crate) is_selected: bool,
}

impl Listed {
    /// Reads the JSON output of `nextest list`.
    pub(crate) fn parse(json: &str) -> Result<Vec<Self>> {
        let listing: Value = serde_json::from_str(json)?;
        let suites = listing.get("rust-suites").and_then(Value::as_object).context("nextest listed no executables")?;
        let tests = suites.iter().flat_map(|(binary, suite)| {
            suite.get("testcases").and_then(Value::as_object).into_iter().flatten().map(|(name, test)| {
                let is_selected = test.pointer("/filter-match/status").is_some_and(|status| status == "matches");
                Self { binary: binary.clone(), name: name.clone(), is_selected }
            })
        });
        Ok(tests.collect())
    }

    pub(crate) fn is_in(&self, tests: &Tests) -> bool {
        includes(tests, &self.binary, &self.name)
    }
}

/// Returns the text of a compiler's message in Cargo's JSON output.
fn diagnostic(line: &str) -> Option<String> {
    let message: Value = serde_json::from_str(line).ok()?;
    Some(message.pointer("/message/rendered")?.as_str()?.to_owned())
}

/// Returns Cargo's arguments for building the tests of these targets.
///
/// Cargo resolves features for the selected packages, so a smaller selection would rebuild dependencies. The packages
/// without a library are therefore always selected, which builds none of their targets. `tidy` checks that they enable
/// the same features as the workspace.
fn selection<'a>(packages: &[Package], targets: impl Iterator<Item = &'a Target>) -> Vec<String> {
    let programs = packages.iter().filter(|package| !package.has_library());
    let mut arguments: BTreeSet<String> = programs.map(|package| format!("--package={}", package.name)).collect();
    for target in targets {
        arguments.insert(format!("--package={}", target.package));
        arguments.insert(match target.kind {
            Kind::Library => "--lib".to_owned(),
            Kind::Program => format!("--bin={}", target.name),
            Kind::Test => format!("--test={}", target.name),
        });
    }
    arguments.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selection_has_its_targets_and_the_packages_that_fix_the_features() {
        let packages = packages().unwrap();
        let targets = packages.iter().flat_map(|package| &package.targets);
        let targets = targets.filter(|target| ["corten-compose", SERVER_TEST].contains(&target.binary_id().as_str()));
        let expected = "--lib --package=corten --package=corten-bench --package=corten-compose --package=corten-remote \
                        --package=corten-simulation --package=testbox --package=xtask --test=command_line";
        assert_eq!(selection(&packages, targets).join(" "), expected);
    }

    #[test]
    fn only_messages_of_the_compiler_are_diagnostics() {
        let lines = [
            r#"{"reason": "compiler-message", "message": {"rendered": "warning: unused\n"}}"#,
            r#"{"reason": "compiler-artifact", "fresh": true}"#,
            "printed by a macro",
        ];
        assert_eq!(lines.map(diagnostic), [Some("warning: unused\n".to_owned()), None, None]);
    }
}
