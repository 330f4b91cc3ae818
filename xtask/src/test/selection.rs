//! Which tests a command runs, and which executables they need.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};

use super::suites::{self, Suite};
use crate::metadata::{Package, Target, packages};
use crate::requirements::{BENCH, DOCKER, E2E, HA};
use crate::test_build::{Listed, SERVER_TEST};

/// A set of tests.
pub(super) struct Selection {
    /// Their filter in nextest's language.
    pub(super) filter: String,
    /// If there are any, the name of each test contains one of them.
    pub(super) names: Vec<String>,
    /// The IDs of the executables that may have such tests; `None` for all.
    pub(super) binaries: Option<Vec<String>>,
}

impl Selection {
    /// The default tests.
    pub(super) fn main() -> Self {
        Self { filter: suites::main_filter(), names: Vec::new(), binaries: None }
    }

    /// The tests of some suites, or with names only those that contain one.
    pub(super) fn of_suites(suites: &[&Suite], names: &[&str]) -> Result<Self> {
        let filter = Vec::from_iter(suites.iter().map(|suite| suite.filter())).join(" or ");
        let binaries = Vec::from_iter(suites.iter().flat_map(|suite| suite.tests).map(|(binary, _)| *binary));
        Self::narrow(filter, &packages()?, names, |target| binaries.contains(&target.binary_id().as_str()))
    }

    /// The tests of some crates or of all. Names select among the long tests too.
    pub(super) fn of_crates(crates: &[&str], names: &[&str]) -> Result<Self> {
        let packages = packages()?;
        let crates = crates.iter().map(|name| find_package(&packages, name)).collect::<Result<Vec<_>>>()?;
        let mut filter = if names.is_empty() { suites::main_filter() } else { suites::local_filter() };
        if !crates.is_empty() {
            let crates = Vec::from_iter(crates.iter().map(|name| format!("package(={name})")));
            filter = format!("({filter}) and ({})", crates.join(" or "));
        }
        Self::narrow(filter, &packages, names, |target| crates.is_empty() || crates.contains(&target.package.as_str()))
    }

    fn narrow(filter: String, packages: &[Package], names: &[&str], keep: impl Fn(&Target) -> bool) -> Result<Self> {
        let mut binaries = Vec::new();
        for target in packages.iter().flat_map(|package| &package.targets).filter(|it| it.is_tested && keep(it)) {
            let source = target.source()?;
            let segments = name_segments(&source);
            if names.is_empty() || names.iter().any(|name| may_have_test(&segments, name)) {
                binaries.push(target.binary_id());
            }
        }
        ensure!(!binaries.is_empty() || !names.is_empty(), "that crate has no tests");
        ensure!(!binaries.is_empty(), "no test's name contains {}", names.join(" or "));
        Ok(Self { filter, names: names.iter().map(|&name| name.to_owned()).collect(), binaries: Some(binaries) })
    }

    /// Returns the IDs of the executables to build; `None` for all.
    pub(super) fn to_build(&self) -> Option<Vec<&str>> {
        let mut binaries: Vec<&str> = self.binaries.as_ref()?.iter().map(String::as_str).collect();
        if binaries.iter().any(|binary| [BENCH, DOCKER, E2E, HA].contains(binary)) {
            binaries.push(SERVER_TEST);
        }
        Some(binaries)
    }
}

/// Returns the full name of a package, given that, the part after `corten-`, or its directory.
fn find_package<'a>(packages: &'a [Package], name: &str) -> Result<&'a str> {
    let is_named = |package: &&Package| package.name == name || package.name.strip_prefix("corten-") == Some(name);
    let is_in_directory = |package: &&Package| name.contains('/') && package.directory.ends_with(name);
    match packages.iter().find(|package| is_named(package) || is_in_directory(package)) {
        Some(package) => Ok(&package.name),
        None => {
            bail!("there is no crate {name:?}: use a name such as compose, or a path such as front/compose")
        }
    }
}

/// Fails if a filter would not find one of these tests in the source, so that a filtered run would omit it.
pub(super) fn check_names(tests: &[Listed]) -> Result<()> {
    for target in packages()?.iter().flat_map(|package| &package.targets) {
        let (binary, source) = (target.binary_id(), target.source()?);
        let segments = name_segments(&source);
        let missed = tests.iter().find(|test| test.binary == binary && !may_have_test(&segments, &test.name));
        if let Some(Listed { name, .. }) = missed {
            bail!("`name_segments` in xtask/src/test/selection.rs does not find the test {name} of {binary}");
        }
    }
    Ok(())
}

/// Returns the words of a target's source that can be segments of a test's full name.
fn name_segments(source: &str) -> BTreeSet<&str> {
    let (mut segments, mut is_test) = (BTreeSet::new(), false);
    for line in source.lines() {
        let words = || line.split(|it: char| !it.is_alphanumeric() && it != '_');
        let after = |keyword| words().skip_while(|word| *word != keyword).nth(1);
        is_test |= line.contains("#[test]") || line.contains("#[tokio::test");
        if is_test && let Some(name) = after("fn") {
            segments.insert(name);
            is_test = false;
        }
        segments.extend(after("mod"));
        // A macro that defines tests takes their names from its callers: a line of the module, or another macro.
        if line.contains("!(") && (!line.starts_with(' ') || line.contains("!($")) {
            segments.extend(words());
        }
    }
    segments
}

/// Whether a test whose full name contains the text can be made of these segments.
fn may_have_test(segments: &BTreeSet<&str>, text: &str) -> bool {
    text.split(':').all(|part| segments.iter().any(|segment| segment.contains(part)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn built(crates: &[&str], names: &[&str]) -> Result<String> {
        Ok(Selection::of_crates(crates, names)?.to_build().unwrap().join(" "))
    }

    #[test]
    fn a_filter_may_be_any_part_of_a_name() {
        let source =
            ["mod services;", "for_each!(cluster_ips, vxlan);", "#[test]", "fn node_ports() {", "fn helper(pods"];
        let source = source.join("\n");
        let segments = name_segments(&source);
        for text in ["services::cluster_ips::vxlan", "vices::clus", "::node_ports", "services:", "services::", "ips"] {
            assert!(may_have_test(&segments, text), "{text}");
        }
        for text in ["pods::", "helper", "services::external_ips", "wireguard"] {
            assert!(!may_have_test(&segments, text), "{text}");
        }
    }

    #[test]
    fn only_the_executables_with_such_tests_are_built() {
        assert_eq!(built(&["compose"], &[]).unwrap(), "corten-compose");
        assert_eq!(built(&["control/why"], &[]).unwrap(), "corten-why::why");
        assert_eq!(built(&["corten-apiserver"], &[]).unwrap(), "corten-apiserver corten-apiserver::api");
        assert_eq!(built(&[], &["pods::security_context_is_applied"]).unwrap(), "corten-e2e::e2e corten::command_line");
    }

    #[test]
    fn an_empty_selection_is_refused_before_the_build() {
        for (crates, names, refusal) in [
            (&["composer"][..], &[][..], "there is no crate \"composer\""),
            (&["typed"], &[], "that crate has no tests"),
            (
                &["compose"],
                &["pods::security_context_is_applied"],
                "no test's name contains pods::security_context_is_applied",
            ),
        ] {
            let error = built(crates, names).unwrap_err().to_string();
            assert!(error.contains(refusal), "{error}");
        }
    }
}
