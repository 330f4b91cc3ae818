//! Lists of path patterns with exceptions: `.dockerignore` and `COPY --exclude`.

use std::path::Path;

use crate::glob::{Glob, PatternError, Result, clean};

/// Every path of a context is matched against all patterns.
const MAX_PATTERNS: usize = 20_000;
const MAX_TOTAL_BYTES: usize = 1 << 20;

/// The patterns of an ignore file. The last one that matches a path or one of its parents decides.
#[derive(Clone, Debug, Default)]
pub struct Patterns {
    list: Vec<Pattern>,
    bytes: usize,
}

#[derive(Clone, Debug)]
struct Pattern {
    text: String,
    is_exception: bool,
    glob: Glob,
}

impl Patterns {
    /// Parses the content of a `.dockerignore` file.
    pub fn parse(content: &str) -> Result<Self> {
        let mut patterns = Self::default();
        for (index, line) in content.lines().enumerate() {
            if !line.starts_with('#') {
                let located = |error: PatternError| PatternError(format!(".dockerignore:{}: {error}", index + 1));
                patterns.add(line.trim()).map_err(located)?;
            }
        }
        Ok(patterns)
    }

    /// Compiles patterns without comments.
    pub fn from_list(list: &[String]) -> Result<Self> {
        let mut patterns = Self::default();
        list.iter().try_for_each(|pattern| patterns.add(pattern))?;
        Ok(patterns)
    }

    fn add(&mut self, line: &str) -> Result<()> {
        if line == "!" {
            return Err(PatternError("illegal exclusion pattern: \"!\"".to_owned()));
        }
        let (is_exception, pattern) = line.strip_prefix('!').map_or((false, line), |rest| (true, rest.trim()));
        let text = clean(pattern);
        // A path outside the context matches nothing.
        if !text.is_empty() && !pattern.starts_with("../") {
            self.bytes += text.len();
            if self.list.len() == MAX_PATTERNS || self.bytes > MAX_TOTAL_BYTES {
                return Err(PatternError(format!(
                    "more than {MAX_PATTERNS} patterns or {MAX_TOTAL_BYTES} bytes of them; use wildcards or directories"
                )));
            }
            self.list.push(Pattern { glob: Glob::path(&text)?, text, is_exception });
        }
        Ok(())
    }

    /// Returns the normalized patterns, with `!` before exceptions.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        self.list
            .iter()
            .map(|pattern| format!("{}{}", if pattern.is_exception { "!" } else { "" }, pattern.text))
            .collect()
    }

    /// Returns whether a relative path is ignored.
    #[must_use]
    pub fn matches(&self, path: &Path) -> bool {
        let path = path.to_string_lossy();
        let last = self.list.iter().rfind(|pattern| pattern.glob.matches_or_parent(&path));
        !path.is_empty() && last.is_some_and(|pattern| !pattern.is_exception)
    }

    /// Returns whether an exception may match something below an ignored directory.
    #[must_use]
    pub fn has_exception_below(&self, directory: &Path) -> bool {
        let directory = directory.to_string_lossy();
        self.list.iter().any(|pattern| pattern.is_exception && pattern.glob.may_match_below(&directory))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_matching_pattern_decides() {
        for (file, ignored, kept) in [
            ("*.md\n!README.md", "a.md", "README.md docs/a.md"),
            ("# comment\r\n /target/ \r\n\r\n./a/../b", "target target/x/y b", "src/target a targets"),
            ("**/*.o", "a.o x/y/a.o a.o/inside", "a.obj"),
            ("a/**/z", "a/z a/b/c/z", "a/bz z"),
            ("a/**", "a/b a/b/c", "a ab"),
            ("**.txt", "a.txt x/a.txt", "txt"),
            ("*\n!src\nsrc/*.tmp", "a .git/x src/a.tmp", "src src/a src/b/a.tmp"),
            ("f?o\n[a-c]x\n[^a]y\n\\*", "foo fäo bx by *", "f/o dx ay z"),
            (".\n../a", "", "a"),
        ] {
            let patterns = Patterns::parse(file).unwrap();
            for (paths, expected) in [(ignored, true), (kept, false)] {
                for path in paths.split_whitespace() {
                    assert_eq!(patterns.matches(Path::new(path)), expected, "{path} with {file:?}");
                }
            }
        }
    }

    #[test]
    fn exceptions_keep_ignored_directories_open() {
        let patterns = Patterns::parse("*\n! /a/*/keep").unwrap();
        assert_eq!(patterns.lines(), ["*", "!a/*/keep"]);
        let open = ["a", "a/b", "b", "a/b/c"].map(|path| patterns.has_exception_below(Path::new(path)));
        assert_eq!(open, [true, true, false, false]);
    }

    #[test]
    fn invalid_patterns_name_their_line() {
        let error = Patterns::parse("a\n[b").unwrap_err();
        assert_eq!(error.to_string(), ".dockerignore:2: syntax error in pattern \"[b\"");
    }

    #[test]
    fn too_many_or_too_long_patterns_are_refused() {
        for (length, count, phrase) in [(1, 300_000, ":20001: more"), (4000, 300, ":263: more"), (5000, 1, "longer")] {
            let error = Patterns::parse(("a".repeat(length) + "\n").repeat(count).as_str()).unwrap_err();
            assert!(error.0.contains(phrase), "{error}");
        }
    }

    #[test]
    fn matching_does_not_backtrack() {
        let patterns = Patterns::parse(format!("{}b", "*a".repeat(60)).as_str()).unwrap();
        assert!(!patterns.matches(Path::new(&format!("ab{}", "a".repeat(200)))));
    }
}
