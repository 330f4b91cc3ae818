//! The crates that are linked into the servers and the clients.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::architecture::Architecture;
use crate::cross;
use crate::run::{Cargo, root};

/// The programs' packages.
pub(super) const PROGRAMS: [&str; 2] = ["corten", cross::PACKAGE];

/// A crate of the workspace or of the registry.
#[derive(Default)]
pub(super) struct Crate {
    pub(super) name: String,
    pub(super) version: String,
    /// An SPDX expression.
    pub(super) license: String,
    pub(super) authors: Vec<String>,
    /// The digest of its archive. The workspace's crates have none.
    pub(super) sha256: Option<String>,
    pub(super) directory: PathBuf,
    pub(super) dependencies: BTreeSet<Id>,
}

/// A name and a version.
pub(super) type Id = (String, String);

/// Returns those of all platforms, so that the parts of a release agree wherever they are built.
pub(super) fn crates() -> Result<Vec<Crate>> {
    let servers = Architecture::ALL.map(|architecture| architecture.triple("gnu")).to_vec();
    let clients = cross::PLATFORMS.map(|(_, triple)| triple.to_owned()).to_vec();
    let mut metadata = Cargo::new("metadata").args(["--locked", "--format-version=1"]);
    let mut trees = String::new();
    for (package, triples) in PROGRAMS.into_iter().zip([servers, clients]) {
        // Unlike `cargo metadata`, this resolves the features of one package.
        let tree =
            Cargo::new("tree").args(["--locked", "--edges=normal,no-proc-macro", "--prefix=depth", "-p", package]);
        trees += &tree.args(triples.iter().map(|triple| format!("--target={triple}"))).output()?;
        metadata = metadata.args(triples.iter().map(|triple| format!("--filter-platform={triple}")));
    }
    let metadata: Value = serde_json::from_str(&metadata.output()?)?;
    let lock = fs::read_to_string(root().join("Cargo.lock"))?;
    let describe = |((name, version), dependencies): (Id, _)| {
        let mut packages = metadata["packages"].as_array().into_iter().flatten();
        let package = packages.find(|package| package["name"] == name && package["version"] == version);
        let package = package.with_context(|| format!("cargo metadata does not list {name} {version}"))?;
        let license = package["license"].as_str().with_context(|| format!("{name} {version} names no licence"))?;
        Ok(Crate {
            // Older crates separate alternatives with a slash.
            license: Vec::from_iter(license.split('/').map(str::trim)).join(" OR "),
            authors: serde_json::from_value(package["authors"].clone())?,
            sha256: checksum(&lock, &name, &version).map(str::to_owned),
            directory: serde_json::from_value::<PathBuf>(package["manifest_path"].clone())?.with_file_name(""),
            name,
            version,
            dependencies,
        })
    };
    parse_trees(&trees)?.into_iter().map(describe).collect()
}

/// Parses lines of `DEPTHname vVERSION`, and returns the dependencies of each crate.
fn parse_trees(text: &str) -> Result<BTreeMap<Id, BTreeSet<Id>>> {
    let mut graph = BTreeMap::<Id, BTreeSet<Id>>::new();
    let mut ancestors: Vec<Id> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty()) {
        let parsed = line.find(|c: char| !c.is_ascii_digit()).and_then(|digits| {
            let (name, rest) = line[digits..].split_once(" v")?;
            Some((line[..digits].parse().ok()?, (name.to_owned(), rest.split(' ').next()?.to_owned())))
        });
        let (depth, id): (usize, Id) = parsed.with_context(|| format!("cargo tree printed {line:?}"))?;
        ancestors.truncate(depth);
        if let Some(parent) = ancestors.last() {
            graph.entry(parent.clone()).or_default().insert(id.clone());
        }
        graph.entry(id.clone()).or_default();
        ancestors.push(id);
    }
    Ok(graph)
}

fn checksum<'a>(lock: &'a str, name: &str, version: &str) -> Option<&'a str> {
    let (_, rest) = lock.split_once(&format!("\nname = \"{name}\"\nversion = \"{version}\"\n"))?;
    let mut entry = rest.lines().take_while(|line| !line.is_empty());
    entry.find_map(|line| line.strip_prefix("checksum = \"")?.strip_suffix('"'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_trees_of_several_programs_form_one_graph() {
        let graph = parse_trees("0a v1.0.0 (/src/a)\n1b v2.0.0\n2c v3.0.0\n1c v3.0.0\n\n0d v1.0.0\n1b v2.0.0 (*)\n");
        let lines = graph.unwrap().into_iter().map(|((name, version), dependencies)| {
            format!("{name} {version}:{}", String::from_iter(dependencies.into_iter().map(|(name, _)| name)))
        });
        assert_eq!(Vec::from_iter(lines), ["a 1.0.0:bc", "b 2.0.0:c", "c 3.0.0:", "d 1.0.0:b"]);
        assert!(parse_trees("warning: no tree").is_err());
    }

    #[test]
    fn a_crate_of_the_workspace_does_not_get_the_checksum_of_the_next() {
        let lock = "\nname = \"a\"\nversion = \"1\"\n\n[[package]]\nname = \"b\"\nversion = \"1\"\nchecksum = \"ff\"\n";
        assert_eq!([checksum(lock, "a", "1"), checksum(lock, "b", "1")], [None, Some("ff")]);
    }
}
