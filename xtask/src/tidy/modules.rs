//! Checks that the top-level modules of a crate form no cycle.
//!
//! A module depends on another if it has a path into it, or to a name that the crate root imports or re-exports from
//! it. The items that the root file defines count as one more module. Method calls have no path, and are not seen.
//!
//! Tests do not count, because they build their fixtures from higher modules, and no product code depends on them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

use super::tokens::{tokenize, without_tests};
use crate::metadata::SourceFile;

/// Stands for the items of the root file.
const ROOT: &str = "crate";

/// For each module, the modules that it uses, each with the first file that does so and the name that it uses.
type Graph<'a> = BTreeMap<&'a str, BTreeMap<&'a str, (&'a Path, &'a str)>>;

/// Describes a shortest cycle, if there is one. The first file is the crate's root.
pub(super) fn violation(files: &[SourceFile]) -> Option<String> {
    let graph = graph(files)?;
    let cycles = Vec::from_iter(graph.keys().filter_map(|module| shortest_cycle(&graph, module)));
    let edges = cycles.iter().min_by_key(|cycle| cycle.len())?.array_windows().map(|[from, to]| {
        let (file, name) = graph[from][to];
        format!("\n    {from} -> {to}: {} uses crate::{name}", file.display())
    });
    let (root, count) = (files[0].name().display(), cycles.len());
    Some(format!("{count} modules of {root} are in cycles, such as:{}", String::from_iter(edges)))
}

fn graph(files: &[SourceFile]) -> Option<Graph<'_>> {
    let (root, children) = files.split_first()?;
    let modules = BTreeSet::from_iter(children.iter().map(|file| file.module[0].as_str()));
    let (imports, root_items) = split_root(&without_tests(&tokenize(&root.text)), &modules);
    let mut graph = Graph::new();
    for file in files {
        let user = file.module.first().map_or(ROOT, String::as_str);
        let tokens = if user == ROOT { root_items.clone() } else { without_tests(&tokenize(&file.text)) };
        let mut names = root_references(&tokens, file.module.len());
        // The root, and a module that imports all of it, use its names without a prefix.
        if user == ROOT || names.contains("*") {
            let starts = tokens.array_windows().filter(|[before, _, _]| !matches!(*before, "::" | "."));
            let used = starts
                .filter(|[_, name, after]| imports.contains_key(name) || (modules.contains(name) && *after == "::"));
            names.extend(used.map(|[_, name, _]| *name));
        }
        for name in names {
            let used = modules
                .get(name)
                .map_or_else(|| imports.get(name).copied().unwrap_or(Some(ROOT)), |module| Some(module));
            if let Some(used) = used.filter(|&used| used != user) {
                graph.entry(user).or_default().entry(used).or_insert((file.name(), name));
            }
        }
    }
    Some(graph)
}

/// Returns the names that the root imports, each with its module unless it is from another crate, and the other tokens.
fn split_root<'a>(
    mut tokens: &[&'a str],
    modules: &BTreeSet<&'a str>,
) -> (BTreeMap<&'a str, Option<&'a str>>, Vec<&'a str>) {
    let (mut imports, mut items, mut depth) = (BTreeMap::new(), Vec::new(), 0);
    while let [token, rest @ ..] = tokens {
        tokens = rest;
        depth += i32::from(*token == "{") - i32::from(*token == "}");
        if *token != "use" || depth > 0 {
            items.push(*token);
            continue;
        }
        let (mut module, mut is_first) = (None, true);
        while let [name, next, ..] = *tokens {
            tokens = &tokens[1..];
            if is_first && !matches!(name, "crate" | "self" | "::" | "{") {
                (module, is_first) = (modules.get(name).copied(), false);
            }
            if matches!(next, "," | "}" | ";") && name.starts_with(char::is_alphabetic) && name != "self" {
                imports.insert(name, module);
            }
            if next == ";" {
                break;
            }
        }
    }
    (imports, items)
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

/// Returns the modules on a shortest path from `start` back to itself.
fn shortest_cycle<'a>(graph: &Graph<'a>, start: &'a str) -> Option<Vec<&'a str>> {
    let (mut paths, mut seen) = (VecDeque::from([vec![start]]), BTreeSet::new());
    while let Some(path) = paths.pop_front() {
        for &next in graph.get(path.last()?).into_iter().flat_map(BTreeMap::keys) {
            let longer = [&path[..], &[next]].concat();
            if next == start {
                return Some(longer);
            }
            if seen.insert(next) {
                paths.push_back(longer);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes the text of the root, and the path and text of each other module.
    fn files(root: &str, modules: &[(&str, &str)]) -> Vec<SourceFile> {
        let file = |&(name, text): &(&str, &str)| SourceFile {
            path: format!("{name}.rs").into(),
            module: name.split('/').filter(|&part| part != "lib").map(str::to_owned).collect(),
            is_test: false,
            text: text.to_owned(),
        };
        [("lib", root)].iter().chain(modules).map(file).collect()
    }

    /// Returns what a file uses in a crate that also has the modules `a` and `b`.
    fn used(name: &str, text: &str) -> String {
        let root = "pub use a::{A, inner::{B as Renamed},}; use self::b::C; pub use other::Foreign;";
        let files = match name {
            "lib" => files(&format!("{root} {text}"), &[("a", ""), ("b", "")]),
            _ => files(root, &[("a", ""), ("b", ""), (name, text)]),
        };
        Vec::from_iter(graph(&files).unwrap().values().flat_map(|used| used.keys().copied())).join(" ")
    }

    #[test]
    fn a_shortest_cycle_is_reported_with_its_files() {
        let mut modules = [
            ("a", "use crate::b;"),
            ("b", "use crate::c;"),
            ("c/x", "use crate::{a, B};"),
            ("user", "use crate::{a, c};"),
        ];
        let expected = "3 modules of lib.rs are in cycles, such as:
    b -> c: b.rs uses crate::c
    c -> b: c/x.rs uses crate::B";
        assert_eq!(violation(&files("pub use b::B;", &modules)).unwrap(), expected);
        modules[2].1 = "";
        assert_eq!(violation(&files("pub use b::B;", &modules)), None);
    }

    #[test]
    fn every_path_and_branch_of_a_use_tree_counts() {
        assert_eq!(used("own", "pub(crate) fn f() { crate::own::g(); crate::b::g() }"), "b");
        assert_eq!(used("own", "use crate::{own::{x, a}, b::{self, X},\n};"), "b");
    }

    #[test]
    fn a_name_in_the_root_stands_for_the_module_that_defines_it() {
        for (name, module) in [("A", "a"), ("Renamed", "a"), ("C", "b"), ("Foreign", ""), ("Defined", ROOT)] {
            assert_eq!(used("own", &format!("use crate::{name};")), module, "{name}");
        }
        assert_eq!(used("own", "use super::*; fn f(a: C) {}"), "b crate");
    }

    #[test]
    fn the_root_depends_on_what_its_items_use() {
        assert_eq!(used("lib", "struct S { a: Foreign, b: other::A }"), "");
        assert_eq!(used("lib", "struct S(A); fn f() { use b::g; }"), "a b");
    }

    #[test]
    fn super_counts_when_it_reaches_the_root() {
        assert_eq!(used("own", "use super::a; mod inline { use super::b; }"), "a");
        assert_eq!(used("own/x", "use super::a; use super::{y, super::b};"), "b");
    }

    #[test]
    fn tests_comments_and_strings_do_not_count() {
        assert_eq!(used("own", "#[cfg(test)] mod tests { fn f() {} use crate::a; } use crate::b;"), "b");
        assert_eq!(used("own", "#[cfg(test)] fn f<X, Y>() -> crate::A {} #[cfg(test)] use crate::{a, b};"), "");
        assert_eq!(used("own", "struct S { #[cfg(test)] x: crate::A, y: crate::C }"), "b");
        assert_eq!(used("own", "/// [`crate::a`]\nconst A: &str = \"crate::a\";"), "");
    }
}
