//! Checks that a crate's top-level modules import in one direction.
//!
//! Blank lines split the `mod` declarations of lib.rs into groups. A module, including its tests, may refer only to
//! itself and to modules of earlier groups.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::tokens::tokenize;

/// The group number of each top-level module.
pub(super) struct Layers(BTreeMap<String, usize>);

impl Layers {
    /// Reads the groups from the text of lib.rs.
    pub(super) fn parse(lib: &str) -> Self {
        let mut layers = BTreeMap::new();
        for (layer, group) in lib.split("\n\n").enumerate() {
            for declaration in tokenize(group).windows(3) {
                if let ["mod", name, ";"] = *declaration {
                    layers.insert(name.to_owned(), layer);
                }
            }
        }
        Self(layers)
    }

    /// Returns the names in the crate root that a file refers to but may not. `file` is relative to `src`.
    pub(super) fn forbidden_references<'a>(&self, file: &Path, source: &'a str) -> BTreeSet<&'a str> {
        let path = file.with_extension("");
        let path: Vec<&str> = path.iter().filter_map(|part| part.to_str()).filter(|&part| part != "mod").collect();
        let module = path.first().copied().unwrap_or_default();
        let is_earlier = |name: &str| self.0.get(name).zip(self.0.get(module)).is_some_and(|(used, user)| used < user);
        let mut names = root_references(&tokenize(source), path.len());
        names.retain(|&name| name != module && !is_earlier(name));
        names
    }
}

/// Returns the names in the crate root that the tokens of a module refer to. A top-level module has depth 1.
fn root_references<'a>(tokens: &[&'a str], file_depth: usize) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    // For each open brace, whether it belongs to an inline module.
    let mut braces = Vec::new();
    for at in 0..tokens.len() {
        match &tokens[at..] {
            ["{", ..] => braces.push(matches!(tokens[..at], [.., "mod", _])),
            ["}", ..] => drop(braces.pop()),
            ["crate", "::", path @ ..] => resolve(path, 0, &mut found),
            path @ ["super", "::", ..] => {
                let inline_depth = braces.iter().filter(|&&is_module| is_module).count();
                resolve(path, file_depth + inline_depth, &mut found);
            }
            _ => {}
        }
    }
    found
}

/// Follows the path or `use` tree at the start of `path` from a module at `depth`, and collects names in the root.
fn resolve<'a>(path: &[&'a str], depth: usize, found: &mut BTreeSet<&'a str>) {
    match path {
        ["super", "::", rest @ ..] if depth > 0 => resolve(rest, depth - 1, found),
        ["{", ..] => {
            let mut nesting = 0;
            for (at, &token) in path.iter().enumerate() {
                match token {
                    "{" => nesting += 1,
                    "}" if nesting == 1 => break,
                    "}" => nesting -= 1,
                    _ => {}
                }
                if nesting == 1 && matches!(token, "{" | ",") {
                    resolve(&path[at + 1..], depth, found);
                }
            }
        }
        [name, ..] if depth == 0 && *name != "}" => drop(found.insert(name)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIB: &str =
        "//! mod doc;\n\nmod low;\n\n// Comment.\nmod own;\npub mod peer;\n\nmod top;\n\npub use top::Top;\n";

    fn forbidden(file: &str, source: &str) -> String {
        Vec::from_iter(Layers::parse(LIB).forbidden_references(Path::new(file), source)).join(" ")
    }

    #[test]
    fn only_earlier_groups_and_the_module_itself_are_allowed() {
        assert_eq!(forbidden("own.rs", "use crate::low::A; pub(crate) fn f() { crate::own::g() }"), "");
        assert_eq!(forbidden("own.rs", "use crate::peer::A; fn f() { crate::top::g() }"), "peer top");
        assert_eq!(forbidden("top/a.rs", "use crate::{low, own, peer};"), "");
    }

    #[test]
    fn every_branch_of_a_use_tree_is_checked() {
        assert_eq!(forbidden("own.rs", "use crate::{low::{a, top}, peer::{self, B},\n};"), "peer");
    }

    #[test]
    fn re_exports_and_globs_of_the_root_are_forbidden() {
        assert_eq!(forbidden("own.rs", "use crate::Top; use super::*;"), "* Top");
    }

    #[test]
    fn super_counts_when_it_reaches_the_root() {
        assert_eq!(forbidden("own/mod.rs", "use super::top;"), "top");
        assert_eq!(forbidden("own/a.rs", "use super::top; use super::super::low;"), "");
        assert_eq!(forbidden("own/a.rs", "use super::super::top; use super::{b, super::peer};"), "peer top");
    }

    #[test]
    fn inline_test_modules_are_checked() {
        assert_eq!(forbidden("own.rs", "#[cfg(test)] mod tests { fn f() {} use super::*; }"), "");
        assert_eq!(forbidden("own.rs", "#[cfg(test)] mod tests { use super::super::top; }"), "top");
        assert_eq!(forbidden("own.rs", "mod tests { use crate::top; } use super::peer;"), "peer top");
    }

    #[test]
    fn comments_and_strings_are_not_references() {
        assert_eq!(forbidden("own.rs", "/// [`crate::top`]\nconst A: &str = \"crate::top\";"), "");
    }
}
