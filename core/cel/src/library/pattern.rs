//! Regular expressions in RE2 syntax: `matches`, `find` and `findAll`.

use std::sync::OnceLock;

use regex::{Regex, RegexBuilder};
use regex_syntax::hir::{Class, Hir, HirKind};

use super::Param::{Bool, Int, List, Str};
use super::{Function, Implementation, global, method, strings};
use crate::cost::Cost;
use crate::eval::{self, Fault, Meter, Value};
use crate::go_regex;

pub(super) static FUNCTIONS: &[Function] = &[
    Function {
        name: "matches",
        overloads: &[global(&[Str, Str], Bool), method(&[Str, Str], Bool).costs(Cost::Matches)],
        implementation: Implementation::Regex(|regex, text, _, _| Ok(Value::Bool(regex.is_match(text)))),
    },
    Function {
        name: "find",
        overloads: &[method(&[Str, Str], Str).costs(Cost::Find)],
        implementation: Implementation::Regex(|regex, text, _, meter| {
            meter.string(regex.find(text).map_or("", |found| found.as_str()))
        }),
    },
    Function {
        name: "findAll",
        overloads: &[
            method(&[Str, Str], List(&Str)).costs(Cost::Find),
            method(&[Str, Str, Int], List(&Str)).costs(Cost::Find),
        ],
        implementation: Implementation::Regex(|regex, text, limit, meter| {
            let found = regex.find_iter(text).take(strings::limit(limit)?);
            eval::List::of_strings(found.map(|found| found.as_str()), meter)
        }),
    },
];

/// Bounds the memory of parsing, where one Unicode class takes several kilobytes.
const MAX_SOURCE_BYTES: usize = 32 << 10;
/// The regex crate compiles recursively.
const MAX_NESTING: u32 = 64;
/// The limit on the expanded size of a pattern, in literal bytes and ranges of characters.
const MAX_STATES: usize = 100_000;
const MAX_COMPILED_BYTES: usize = 16 << 20;
/// The limit on the cache that each thread keeps for a pattern.
const MAX_CACHE_BYTES: usize = 256 << 10;
/// The steps of compiling: for any pattern, and for each state or byte of source.
const COMPILE_STEPS: (usize, usize) = (2_000, 50);
/// In the worst case, a search visits each state for each byte. Usually it reads each byte once.
const STATES_PER_PASS: usize = 32;

/// A valid pattern. It is compiled on first use, since most rules of a definition never run.
#[derive(Debug)]
pub(crate) struct Pattern {
    translated: String,
    states: usize,
    compiled: OnceLock<Option<Regex>>,
}

impl Pattern {
    pub(crate) fn parse(source: &str) -> Result<Self, String> {
        let invalid = |problem: &str| format!("error parsing regexp: {problem}: `{source}`");
        if source.len() > MAX_SOURCE_BYTES {
            return Err(invalid("expression too large"));
        }
        let translated = go_regex::translate(source)?;
        let parsed = regex_syntax::ParserBuilder::new().nest_limit(MAX_NESTING).build().parse(&translated);
        let hir = parsed.map_err(|error| match error {
            regex_syntax::Error::Parse(error) => invalid(&error.kind().to_string()),
            regex_syntax::Error::Translate(error) => invalid(&error.kind().to_string()),
            _ => invalid("invalid syntax"),
        })?;
        match states(&hir) {
            states @ ..=MAX_STATES => Ok(Self { translated, states, compiled: OnceLock::new() }),
            _ => Err(invalid("expression too large")),
        }
    }

    /// Parses a pattern that was computed at run time, and counts the steps of compiling it.
    pub(crate) fn parse_metered(source: &str, meter: &mut Meter) -> Result<Self, Fault> {
        meter.step(COMPILE_STEPS.0 + COMPILE_STEPS.1 * source.len())?;
        let pattern = Self::parse(source)?;
        meter.step(COMPILE_STEPS.1 * pattern.states)?;
        Ok(pattern)
    }

    /// Returns the compiled pattern, and counts the steps of searching `text`.
    pub(crate) fn regex(&self, text: &str, meter: &mut Meter) -> Result<&Regex, Fault> {
        meter.scan(text.len().saturating_mul(1 + self.states / STATES_PER_PASS))?;
        if self.compiled.get().is_none() {
            meter.step(COMPILE_STEPS.1 * self.states)?;
        }
        let compiled = self.compiled.get_or_init(|| {
            let mut builder = RegexBuilder::new(&self.translated);
            builder.size_limit(MAX_COMPILED_BYTES).dfa_size_limit(MAX_CACHE_BYTES).build().ok()
        });
        compiled.as_ref().ok_or_else(|| "error parsing regexp: expression too large".into())
    }
}

fn states(hir: &Hir) -> usize {
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => 1,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Class(Class::Unicode(class)) => 1 + class.ranges().len(),
        HirKind::Class(Class::Bytes(class)) => 1 + class.ranges().len(),
        HirKind::Capture(capture) => states(&capture.sub),
        HirKind::Repetition(repetition) => {
            states(&repetition.sub).saturating_mul(repetition.max.unwrap_or(repetition.min).max(1) as usize)
        }
        HirKind::Concat(parts) | HirKind::Alternation(parts) => parts.iter().map(states).fold(0, usize::saturating_add),
    }
}
