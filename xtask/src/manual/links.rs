//! Checks the relative links of all Markdown files, and the manual's table of contents.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use anyhow::Result;

use super::{SUMMARY, markdown, read};

const BOOK: &str = "docs";

pub(super) fn problems(root: &Path, files: &BTreeSet<PathBuf>) -> Result<Vec<String>> {
    let pages = files.iter().filter(|file| file.extension().is_some_and(|extension| extension == "md"));
    let pages = pages.map(|file| Ok((file.clone(), read(root, file)?))).collect::<Result<_>>()?;
    Ok(check(&pages, files))
}

fn check(pages: &BTreeMap<PathBuf, String>, files: &BTreeSet<PathBuf>) -> Vec<String> {
    let mut problems = Vec::new();
    let mut listed = BTreeSet::from([PathBuf::from(SUMMARY)]);
    for (page, text) in pages {
        for (line, link) in markdown::links(text).into_iter().filter(|(_, link)| !link.contains("://")) {
            let (path, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = if path.is_empty() { page.clone() } else { normalize(&page.with_file_name(path)) };
            let has_anchor = || pages.get(&target).is_some_and(|text| markdown::anchors(text).contains(anchor));
            let is_in_book = target.starts_with(BOOK) && files.contains(&target);
            let mut report = |problem| problems.push(format!("{}:{line}: {link} {problem}", page.display()));
            if !files.iter().any(|file| file.starts_with(&target)) {
                report("does not exist");
            } else if !anchor.is_empty() && !has_anchor() {
                report("names no heading");
            } else if page.starts_with(BOOK) && !is_in_book {
                report("is not in the book or the packages: give its path as code, without a link");
            }
            if page == Path::new(SUMMARY) {
                listed.insert(target);
            }
        }
    }
    let unlisted = pages.keys().filter(|page| page.starts_with(BOOK) && !listed.contains(*page));
    problems.extend(unlisted.map(|page| format!("{} is not in {SUMMARY}", page.display())));
    problems
}

/// Resolves `.` and `..`. A path that leaves the repository keeps its `..`.
fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components().filter(|component| *component != Component::CurDir) {
        if component == Component::ParentDir && normal.file_name().is_some() {
            normal.pop();
        } else {
            normal.push(component);
        }
    }
    normal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_problem_is_reported() {
        let pages = [
            ("README.md", "[a](docs/use/a.md#top) [b](docs/) [c](https://example.test/#x) [d](../README.md)"),
            ("docs/SUMMARY.md", "- [A](use/a.md)"),
            ("docs/use/a.md", "# Top\n[a](#top) [b](../b.md#top)\n[c](../../README.md) [d](b.md)"),
            ("docs/b.md", ""),
        ];
        let pages = BTreeMap::from(pages.map(|(path, text)| (PathBuf::from(path), text.to_owned())));
        assert_eq!(
            check(&pages, &pages.keys().cloned().collect()),
            [
                "README.md:1: ../README.md does not exist",
                "docs/use/a.md:2: ../b.md#top names no heading",
                "docs/use/a.md:3: ../../README.md is not in the book or the packages: give its path as code, without a link",
                "docs/use/a.md:3: b.md does not exist",
                "docs/b.md is not in docs/SUMMARY.md",
            ]
        );
    }
}
