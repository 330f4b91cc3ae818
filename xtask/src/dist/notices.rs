//! The licence notices of the code that the programs contain.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::dependencies::Crate;

const RUNTIME: &str = include_str!("../../release/runtime-licenses.md");
const FILE_PREFIXES: [&str; 6] = ["license", "licence", "copying", "copyright", "notice", "unlicense"];
/// Crates that bundle a C library, such as jemalloc or zstd, keep its licence in a subdirectory.
const MAX_DEPTH: usize = 2;

/// Returns a Markdown document with the crates' licence files, and the notices from the dashboard's build.
pub(super) fn collect(crates: &[Crate], dashboard: &str) -> Result<String> {
    let mut list = String::new();
    let mut users = BTreeMap::<String, Vec<String>>::new();
    for item in crates.iter().filter(|item| item.sha256.is_some()) {
        let label = format!("{} {}", item.name, item.version);
        let texts = license_texts(&item.directory, 0).with_context(|| format!("cannot read the licence of {label}"))?;
        list += &format!("- {label}: {}", item.license);
        if texts.is_empty() {
            let authors = if item.authors.is_empty() { "its authors".to_owned() } else { item.authors.join(", ") };
            list += &format!(". It has no licence file; the standard text applies, with the copyright of {authors}");
        }
        list.push('\n');
        for text in texts {
            users.entry(text).or_default().push(label.clone());
        }
    }
    let texts = users.into_iter().map(|(text, mut labels)| {
        labels.dedup();
        format!("### {}\n\n````text\n{text}\n````\n\n", labels.join(", "))
    });
    let mut texts = Vec::from_iter(texts);
    texts.sort();
    Ok(format!(
        "# Third-party licences\n\n## Rust crates\n\nThe source of each is published under its name and version in \
         Rust's package registry.\n\n{list}\n{}{RUNTIME}\n## Dashboard\n{}",
        texts.concat(),
        dashboard.trim_start_matches("# Licenses\n").replace("\n## ", "\n### ")
    ))
}

fn license_texts(directory: &Path, depth: usize) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        if path.is_dir() {
            if depth < MAX_DEPTH && !["tests", "test", "testdata", "examples", "benches"].contains(&name.as_str()) {
                texts.extend(license_texts(&path, depth + 1)?);
            }
        } else if (FILE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) || directory.ends_with("LICENSES"))
            && !name.ends_with(".rs")
        {
            let text = String::from_utf8_lossy(&fs::read(&path)?).replace('\r', "");
            // Code with a choice of licences is used under the one that deny.toml allows.
            if !text.trim_start().starts_with("GNU ") {
                texts.push(text.trim_matches('\n').to_owned());
            }
        }
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::write;

    #[test]
    fn every_crate_of_the_registry_is_listed_and_each_text_appears_once() {
        let sources = tempfile::tempdir().unwrap();
        for (path, text) in [
            ("a/LICENSE-MIT", "shared text"),
            ("a/library/COPYING", "bundled text"),
            ("a/library/LICENSE.gpl", "  GNU GENERAL PUBLIC LICENSE"),
            ("a/src/license.rs", "source code"),
            ("b/licence.txt", "shared text\r\n"),
            ("bare/README.md", "introduction"),
        ] {
            write(&sources.path().join(path), text, 0o644).unwrap();
        }
        let crates = ["a", "b", "bare", "ours"].map(|name| Crate {
            name: name.to_owned(),
            version: "1.0.0".to_owned(),
            license: "MIT".to_owned(),
            sha256: (name != "ours").then(String::new),
            directory: sources.path().join(name),
            ..Crate::default()
        });
        let notices = collect(&crates, "# Licenses\n\n## react - 19 (MIT)\n").unwrap();
        for part in [
            "### a 1.0.0, b 1.0.0\n\n````text\nshared text\n````",
            "### a 1.0.0\n\n````text\nbundled text\n````",
            "- bare 1.0.0: MIT. It has no licence file",
            "## Dashboard\n\n### react",
        ] {
            assert_eq!(notices.matches(part).count(), 1, "{part}");
        }
        for absent in ["GNU GENERAL", "source code\n", "introduction", "ours 1"] {
            assert!(!notices.contains(absent), "{absent}");
        }
    }
}
