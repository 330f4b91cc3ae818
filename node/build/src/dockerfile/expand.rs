//! Variable expansion and quote removal.
//!
//! Spec: <https://docs.docker.com/reference/dockerfile/#environment-replacement>

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::str::Chars;

use corten_build_api::glob::Glob;

use super::Budget;
use crate::{Error, Result};

/// Limit for the result, which repeated doubling would otherwise grow without bound.
const MAX_EXPANDED_BYTES: usize = 8 << 20;
const MAX_NESTING: usize = 64;

/// Variables in the order of their first assignment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Variables(Vec<(String, String)>);

impl Variables {
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn set(&mut self, name: &str, value: &str) {
        match self.0.iter_mut().find(|(key, _)| key == name) {
            Some((_, old)) => value.clone_into(old),
            None => self.0.push((name.to_owned(), value.to_owned())),
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns the memory of a copy.
    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(|(name, value)| size_of::<(String, String)>() + name.len() + value.len()).sum()
    }

    /// Returns `NAME=value` for each variable.
    pub(crate) fn to_env(&self) -> Vec<String> {
        self.0.iter().map(|(name, value)| format!("{name}={value}")).collect()
    }
}

/// Expands words with a set of variables.
#[derive(Clone, Copy)]
pub(crate) struct Expander<'a> {
    pub(crate) variables: &'a Variables,
    pub(crate) escape: char,
    pub(crate) budget: &'a Budget,
}

impl Expander<'_> {
    /// Expands variables, and removes quotes and escapes.
    pub(crate) fn word(self, text: &str) -> Result<String> {
        self.run(text, Mode::Word)
    }

    /// Expands a here-document, in which quotes are ordinary characters.
    pub(crate) fn document(self, text: &str) -> Result<String> {
        Self { escape: '\\', ..self }.run(text, Mode::Document)
    }

    /// Expands the variables that are set and keeps everything else, for the name of a step.
    pub(crate) fn display(self, text: &str) -> String {
        self.run(text, Mode::Display).unwrap_or_else(|_| text.to_owned())
    }

    /// Returns the names of the variables that a text refers to and that are not set, up to its first error.
    pub(crate) fn unset(self, text: &str) -> Vec<String> {
        let unset = Some(BTreeSet::new());
        let mut lexer = Lexer { chars: text.chars().peekable(), expander: self, mode: Mode::Word, depth: 0, unset };
        let _ = lexer.until(None, false);
        lexer.unset.into_iter().flatten().collect()
    }

    fn run(self, text: &str, mode: Mode) -> Result<String> {
        let mut lexer = Lexer { chars: text.chars().peekable(), expander: self, mode, depth: 0, unset: None };
        let result =
            lexer.until(None, false).map_err(|why| Error::invalid(format!("failed to process {text:?}: {why}")))?;
        self.budget.charge(result.len()).map(|()| result)
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Word,
    Document,
    Display,
}

struct Lexer<'a> {
    chars: Peekable<Chars<'a>>,
    expander: Expander<'a>,
    mode: Mode,
    depth: usize,
    /// Collects the names that were looked up in vain.
    unset: Option<BTreeSet<String>>,
}

impl<'a> Lexer<'a> {
    fn look_up(&mut self, name: &str) -> Result<Option<&'a str>, String> {
        let Expander { variables, budget, .. } = self.expander;
        budget.charge_comparisons(variables.count()).map_err(|error| error.message)?;
        let value = variables.get(name);
        if let Some(unset) = self.unset.as_mut().filter(|_| value.is_none() && !name.is_empty()) {
            unset.insert(name.to_owned());
        }
        Ok(value)
    }

    /// Reads up to and including `stop`. Patterns keep their escapes.
    fn until(&mut self, stop: Option<char>, is_pattern: bool) -> Result<String, String> {
        let mut result = String::new();
        while let Some(letter) = self.chars.next() {
            match letter {
                _ if Some(letter) == stop => return Ok(result),
                '$' => self.substitute(&mut result)?,
                '\'' | '"' if self.mode != Mode::Document => self.quoted(letter, &mut result)?,
                _ if letter == self.expander.escape => {
                    if is_pattern || self.mode == Mode::Display {
                        result.push(if is_pattern { '\\' } else { letter });
                    }
                    result.extend(self.chars.next());
                }
                _ => result.push(letter),
            }
        }
        match stop {
            Some('}') => Err("syntax error: missing '}'".to_owned()),
            Some(stop) => Err(format!("syntax error: missing '{stop}' in ${{}}")),
            None => Ok(result),
        }
    }

    fn quoted(&mut self, quote: char, result: &mut String) -> Result<(), String> {
        let (escape, kept) = (self.expander.escape, (self.mode == Mode::Display).then_some(quote));
        result.extend(kept);
        while let Some(letter) = self.chars.next() {
            match letter {
                _ if letter == quote => {
                    result.extend(kept);
                    return Ok(());
                }
                '$' if quote == '"' => self.substitute(result)?,
                _ if quote == '"' && letter == escape => {
                    let escaped = self.chars.next_if(|next| ['"', '$', escape].contains(next));
                    result.extend((escaped.is_none() || kept.is_some()).then_some(escape));
                    result.extend(escaped);
                }
                _ => result.push(letter),
            }
        }
        let name = if quote == '"' { "double" } else { "single" };
        Err(format!("unexpected end of statement while looking for matching {name}-quote"))
    }

    /// Appends the value of the reference after a `$`.
    fn substitute(&mut self, result: &mut String) -> Result<(), String> {
        let before = result.len();
        if self.chars.next_if_eq(&'{').is_some() {
            self.depth += 1;
            if self.depth > MAX_NESTING {
                return Err(format!("more than {MAX_NESTING} nested substitutions"));
            }
            result.push_str(&self.braced()?);
            self.depth -= 1;
        } else {
            let name = self.name();
            match self.look_up(&name)? {
                Some(value) if !name.is_empty() => result.push_str(value),
                _ if name.is_empty() || self.mode == Mode::Display => result.extend(["$", &name]),
                _ => {}
            }
        }
        // A nested value may be left out of the word, which is charged at its end.
        if self.depth > 0 {
            self.expander.budget.charge(result.len() - before).map_err(|error| error.message)?;
        }
        check_size(result)
    }

    fn name(&mut self) -> String {
        if let Some(special) = self.chars.next_if(|letter| "@*#?-$!".contains(*letter)) {
            return special.to_string();
        }
        let is_number = self.chars.peek().is_some_and(char::is_ascii_digit);
        let is_part =
            |letter: &char| letter.is_ascii_digit() || !is_number && (letter.is_alphanumeric() || *letter == '_');
        std::iter::from_fn(|| self.chars.next_if(is_part)).collect()
    }

    fn braced(&mut self) -> Result<String, String> {
        if self.chars.peek().is_some_and(|letter| "{}:".contains(*letter)) {
            return Err("syntax error: bad substitution".to_owned());
        }
        let name = self.name();
        let value = self.look_up(&name)?;
        let has_colon = self.chars.next_if_eq(&':').is_some();
        let colon = if has_colon { ":" } else { "" };
        let modifier = self.chars.next().ok_or("syntax error: missing '}'")?;
        let is_doubled = "#%/".contains(modifier) && self.chars.next_if_eq(&modifier).is_some();
        let (word, replacement) = match modifier {
            '}' if !has_colon => (String::new(), String::new()),
            '+' | '-' | '?' => (self.until(Some('}'), false)?, String::new()),
            '#' | '%' if !has_colon => (self.until(Some('}'), true)?, String::new()),
            '/' if !has_colon => (self.until(Some('/'), true)?, self.until(Some('}'), false)?),
            _ => return Err(format!("unsupported modifier ({colon}{modifier}) in substitution")),
        };
        if value.is_none() && self.mode == Mode::Display {
            let doubled = if is_doubled { modifier.to_string() } else { String::new() };
            return Ok(match modifier {
                '}' => format!("${{{name}}}"),
                '/' => format!("${{{name}/{doubled}{word}/{replacement}}}"),
                _ => format!("${{{name}{colon}{modifier}{doubled}{word}}}"),
            });
        }
        let is_missing = value.is_none_or(|value| has_colon && value.is_empty());
        let text = value.unwrap_or_default();
        let pattern = || Pattern::new(&word, self.expander.budget);
        Ok(match modifier {
            '+' if is_missing => String::new(),
            '+' => word,
            '-' if is_missing => word,
            '?' if is_missing && !word.is_empty() => return Err(format!("{name}: {word}")),
            '?' if is_missing => {
                return Err(format!(
                    "{name}: is not allowed to be {}",
                    if value.is_some() { "empty" } else { "unset" }
                ));
            }
            '#' => {
                let ends = pattern()?.prefixes(text)?;
                text[*if is_doubled { ends.last() } else { ends.first() }.unwrap_or(&0)..].to_owned()
            }
            '%' => remove_suffix(text, &pattern()?, is_doubled)?.to_owned(),
            '/' => replace(text, &pattern()?, &replacement, is_doubled)?,
            _ => text.to_owned(),
        })
    }
}

/// The pattern of a modifier. Matching it is charged to the budget.
struct Pattern<'a> {
    glob: Glob,
    budget: &'a Budget,
}

impl<'a> Pattern<'a> {
    fn new(text: &str, budget: &'a Budget) -> Result<Self, String> {
        Ok(Self { glob: Glob::text(text).map_err(|error| error.to_string())?, budget })
    }

    fn prefixes(&self, text: &str) -> Result<Vec<usize>, String> {
        self.budget.charge_comparisons(self.glob.cost(text)).map_err(|error| error.message)?;
        Ok(self.glob.prefixes(text))
    }
}

/// Removes the shortest or the longest matching suffix.
fn remove_suffix<'a>(text: &'a str, pattern: &Pattern<'_>, is_longest: bool) -> Result<&'a str, String> {
    for step in 0..=text.len() {
        if let Some((rest, suffix)) = text.split_at_checked(if is_longest { step } else { text.len() - step })
            && pattern.prefixes(suffix)?.last() == Some(&suffix.len())
        {
            return Ok(rest);
        }
    }
    Ok(text)
}

/// Replaces the first or all of the longest matches.
fn replace(mut text: &str, pattern: &Pattern<'_>, replacement: &str, is_global: bool) -> Result<String, String> {
    let mut result = String::new();
    while let Some(first) = text.chars().next() {
        if let Some(end) = pattern.prefixes(text)?.pop().filter(|end| *end > 0) {
            result.push_str(replacement);
            check_size(&result)?;
            text = &text[end..];
            if !is_global {
                break;
            }
        } else {
            result.push(first);
            text = &text[first.len_utf8()..];
        }
    }
    Ok(result + text)
}

fn check_size(text: &str) -> Result<(), String> {
    if text.len() > MAX_EXPANDED_BYTES { Err(format!("the result exceeds {MAX_EXPANDED_BYTES} bytes")) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with<T>(run: impl FnOnce(Expander<'_>) -> T) -> T {
        let mut variables = Variables::default();
        for (name, value) in [("A", "foobarbaz"), ("E", ""), ("P", "/a/b.tar.gz")] {
            variables.set(name, value);
        }
        run(Expander { variables: &variables, escape: '\\', budget: &Budget::default() })
    }

    #[test]
    fn words_are_expanded() {
        for (word, expected) in [
            ("$A-${A}_$A_ $", "foobarbaz-foobarbaz_ $"),
            (r#"'$A' "$A" \$A "\$A \n" a\ b"#, r"$A foobarbaz $A $A \n a b"),
            ("${U:-d} ${E:-d} ${E-d} ${U-$A} ${U:-${U:-x}}", "d d  foobarbaz x"),
            ("${A:+s}|${E:+s}|${E+s}|${U+s}|${E?}", "s||s||"),
            ("${A#f*b} ${A##f*b} ${A%b*} ${A%%b*} ${A#x}", "arbaz az foobar foo foobarbaz"),
            ("${P##*/} ${P%.*} ${P%%.*} ${P#?}", "b.tar.gz /a/b.tar /a/b a/b.tar.gz"),
            (r"${A/ba/fo} ${A//ba/fo} ${A/o*a/} ${P//\//_}", "fooforbaz fooforfoz fz _a_b.tar.gz"),
            ("$1a $$ $@", "a  "),
        ] {
            assert_eq!(with(|expander| expander.word(word)).unwrap(), expected, "{word}");
        }
    }

    #[test]
    fn invalid_words_are_rejected() {
        for (word, why) in [
            ("${A", "syntax error: missing '}'"),
            ("${}", "syntax error: bad substitution"),
            ("${A:1}", "unsupported modifier (:1) in substitution"),
            ("${U?}", "U: is not allowed to be unset"),
            ("${E:?}", "E: is not allowed to be empty"),
            ("${U:?set it}", "U: set it"),
            ("'a", "unexpected end of statement while looking for matching single-quote"),
            (&"${U:-".repeat(100), "more than 64 nested substitutions"),
        ] {
            let error = with(|expander| expander.word(word)).unwrap_err();
            assert_eq!(error.message, format!("failed to process {word:?}: {why}"));
        }
    }

    #[test]
    fn documents_and_names_keep_quotes() {
        assert_eq!(with(|expander| expander.document(r#"'$A' "\$A" it's"#)).unwrap(), r#"'foobarbaz' "$A" it's"#);
        assert_eq!(with(|expander| expander.display(r#""$A" $U ${U:-x} \n"#)), r#""foobarbaz" $U ${U:-x} \n"#);
    }
}
