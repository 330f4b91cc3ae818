//! Checks what the build of the tests relies on.

use std::collections::BTreeSet;

use anyhow::Result;

use crate::metadata::Package;
use crate::run::Cargo;

pub(super) fn violations(packages: &[Package]) -> Result<Vec<String>> {
    let mut violations = missing_features(packages)?;
    for target in packages.iter().flat_map(|package| &package.targets) {
        let source = target.source()?;
        let has_tests = source.lines().any(|line| line.trim() == "#[test]" || line.trim().starts_with("#[tokio::test"));
        if has_tests != target.is_tested {
            let remedy = if has_tests { "has tests: remove" } else { "has no tests: add" };
            violations.push(format!("{} {remedy} `test = false` in its Cargo.toml", target.binary_id()));
        }
    }
    Ok(violations)
}

/// A filtered run selects the packages without a library, so they must enable every feature that the workspace does.
fn missing_features(packages: &[Package]) -> Result<Vec<String>> {
    let resolve = |selection: &[String]| -> Result<BTreeSet<String>> {
        let tree = Cargo::new("tree").args(["--edges=normal,dev", "--prefix=none", "--format={p} [{f}]", "--locked"]);
        Ok(tree.args(selection).output()?.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
    };
    let programs = packages.iter().filter(|package| !package.has_library());
    let programs = resolve(&Vec::from_iter(programs.map(|package| format!("--package={}", package.name))))?;
    let workspace = resolve(&["--workspace".to_owned()])?;
    let violation = |line| format!("the workspace enables more than {line}: add that to bin/corten's dev-dependencies");
    Ok(programs.difference(&workspace).map(violation).collect())
}
