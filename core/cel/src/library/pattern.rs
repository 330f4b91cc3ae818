//! Regular expressions in RE2 syntax: `matches`, `find` and `findAll`.

use std::sync::OnceLock;

use regex::{Regex, RegexBuilder};
use regex_syntax::hir::{Class, Hir, HirKind};

use super::Param::{Bool, Int, List, Str};
use super::{Function, Implementation, global, method, strings};
use crate::cost::Cost;
use crate::go_regex;
use crate::value::{self, Fault, Meter, Value};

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
            value::List::of_strings(found.map(|found| found.as_str()), meter)
        }),
    },
];

/// The regex crate compiles recursively.
const MAX_NESTING: u32 = 64;
const MAX_COMPILED_BYTES: usize = 64 << 20;
/// The limit on the cache that each thread keeps for a pattern.
const MAX_CACHE_BYTES: usize = 256 << 10;
/// The steps of compiling any pattern.
const BASE_STEPS: usize = 2_000;
/// The steps of compiling one byte of a pattern, or one range of characters after repetitions are expanded.
const ELEMENT_STEPS: usize = 40;
/// The steps of a class of many characters. Ignoring case takes a pass over all of them.
const WIDE_CLASS_STEPS: usize = 100_000;
/// In the worst case, a search visits each state for each byte. Usually it reads each byte once.
const STATES_PER_PASS: usize = 32;

/// A valid pattern. It is compiled on first use, since most rules of a definition never run.
#[derive(Debug)]
pub(crate) struct Pattern {
    translated: String,
    /// With its number of states, or `None` if it exceeds a limit.
    compiled: OnceLock<Option<(Regex, usize)>>,
}

impl Pattern {
    pub(crate) fn parse(source: &str) -> Result<Self, String> {
        Ok(Self { translated: go_regex::translate(source)?, compiled: OnceLock::new() })
    }

    /// Parses a pattern that was computed at run time.
    pub(crate) fn parse_metered(source: &str, meter: &mut Meter) -> Result<Self, Fault> {
        meter.step(ELEMENT_STEPS * source.len())?;
        Ok(Self::parse(source)?)
    }

    /// Returns the compiled pattern, and counts the steps of searching `text`.
    pub(crate) fn regex(&self, text: &str, meter: &mut Meter) -> Result<&Regex, Fault> {
        let compiled = match self.compiled.get() {
            Some(compiled) => compiled,
            None => self.compile(meter).map(|compiled| self.compiled.get_or_init(|| compiled))?,
        };
        let (regex, states) = compiled.as_ref().ok_or("error parsing regexp: expression too large")?;
        meter.scan(text.len().saturating_mul(1 + states / STATES_PER_PASS))?;
        Ok(regex)
    }

    fn compile(&self, meter: &mut Meter) -> Result<Option<(Regex, usize)>, Fault> {
        let pattern = &self.translated;
        let wide_ranges = pattern.split(r"-\x{").skip(1).filter(|end| end.find('}') > Some(3)).count();
        let wide_classes = wide_ranges + pattern.matches(r"\p{").count();
        meter.step(BASE_STEPS + ELEMENT_STEPS * pattern.len() + WIDE_CLASS_STEPS * wide_classes)?;
        let Ok(hir) = regex_syntax::ParserBuilder::new().nest_limit(MAX_NESTING).build().parse(pattern) else {
            return Ok(None);
        };
        meter.step(ELEMENT_STEPS.saturating_mul(expanded_size(&hir, true)))?;
        let built = RegexBuilder::new(pattern).size_limit(MAX_COMPILED_BYTES).dfa_size_limit(MAX_CACHE_BYTES).build();
        Ok(built.ok().map(|regex| (regex, expanded_size(&hir, false))))
    }
}

/// Counts the elements of a pattern after expanding repetitions. A class counts once, or once for each of its ranges.
fn expanded_size(hir: &Hir, count_ranges: bool) -> usize {
    let size = |part: &Hir| expanded_size(part, count_ranges);
    match hir.kind() {
        HirKind::Class(Class::Unicode(class)) if count_ranges => 1 + class.ranges().len(),
        HirKind::Empty | HirKind::Look(_) | HirKind::Class(_) => 1,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Capture(capture) => size(&capture.sub),
        HirKind::Repetition(repetition) => {
            size(&repetition.sub).saturating_mul(repetition.max.unwrap_or(repetition.min).max(1) as usize)
        }
        HirKind::Concat(parts) | HirKind::Alternation(parts) => parts.iter().map(size).fold(0, usize::saturating_add),
    }
}
