//! The cost model: `estimate` applies it to the schema at compile time, and `actual` to the values at run time.
//!
//! Spec: <https://kubernetes.io/docs/reference/using-api/cel/#resource-constraints>
//! Invariant: an estimate equals that of Kubernetes, even where that is imprecise, because it decides which
//! CustomResourceDefinitions are accepted.

mod actual;

pub(crate) use actual::sort_cost;

use crate::syntax::MacroKind;

pub(crate) const CREATE_LIST: u64 = 10;
pub(crate) const CREATE_MAP: u64 = 30;
pub(crate) const CREATE_OBJECT: u64 = 40;
/// Allows two authorization checks in one expression.
pub(crate) const AUTHORIZE: u64 = 350_000;

/// The cost of reading one character.
const PER_CHARACTER: f64 = 0.1;
/// The assumed number of states for each character of a regular expression.
const PER_PATTERN_CHARACTER: f64 = 0.25;
/// The cost of comparing one pair of elements in `sort` or `distinct`.
const PER_PAIR: f64 = 2.0;

/// How the cost of an overload depends on its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cost {
    Unit,
    /// `a ? b : c`
    Conditional,
    /// `dyn(a)`
    Identity,
    ListIndex,
    MapIndex,
    /// Reads the shorter argument.
    Compare,
    /// Like `Compare`, but constant for the types of libraries.
    Equal,
    Concatenate,
    ConcatenateLists,
    /// `a in list`
    Membership,
    /// Reads the second argument.
    Affix,
    Substring,
    Matches,
    Find,
    /// Reads the first argument, and returns a value of the same size.
    Scan,
    /// Reads the first argument the given number of times.
    Parse(u8),
    Format,
    Quote,
    ToBytes,
    ToString,
    Replace,
    Split,
    Join,
    /// Reads a string, or all elements of a list.
    Traverse,
    /// Compares each pair of elements of two lists the given number of times.
    Sets(u8),
    Slice,
    Range,
    Reverse,
    Flatten,
    Distinct,
    Sort {
        strings: bool,
    },
    /// `containsIP`, or `containsCIDR` if `range`. The argument is parsed first if `parse`.
    Contains {
        range: bool,
        parse: bool,
    },
    Validate,
    Selector,
    Authorize,
}

/// The cost of the operations that cel-go expands a macro to.
pub(crate) struct MacroCost {
    /// Creating the empty result. Only estimates count it, since it is a constant.
    pub(crate) accumulator: u64,
    pub(crate) once: u64,
    pub(crate) per_element: u64,
}

impl MacroCost {
    pub(crate) fn of(kind: MacroKind) -> Self {
        let (accumulator, once, per_element) = match kind {
            MacroKind::All => (0, 1, 3),
            MacroKind::Exists => (0, 1, 4),
            MacroKind::ExistsOne => (0, 2, 2),
            MacroKind::TransformList => (CREATE_LIST, 1, CREATE_LIST + 2),
            MacroKind::TransformMap => (CREATE_MAP, 1, 3),
            MacroKind::TransformMapEntry => (CREATE_MAP, 1, 2),
            MacroKind::SortBy => (2 * CREATE_LIST, 3, CREATE_LIST + 2),
            MacroKind::OptMap => (CREATE_LIST, 3, 0),
            MacroKind::OptFlatMap => (CREATE_LIST, 2, 0),
        };
        Self { accumulator, once, per_element }
    }
}

/// Multiplies, rounds up and saturates.
pub(crate) fn scale(size: u64, factor: f64) -> u64 {
    (size as f64 * factor).ceil() as u64
}

pub(crate) fn read(characters: u64) -> u64 {
    scale(characters, PER_CHARACTER)
}

pub(crate) fn search(text_size: u64, pattern_size: u64) -> u64 {
    read(text_size.saturating_add(1)).saturating_mul(scale(pattern_size, PER_PATTERN_CHARACTER))
}

/// The cost of a call that returns a new list, given the cost of its elements.
pub(crate) fn list_call(elements: u64) -> u64 {
    elements.saturating_add(1 + CREATE_LIST)
}

pub(crate) fn pairs(size: u64, strings: bool) -> u64 {
    list_call(scale(size.saturating_mul(size), if strings { PER_PAIR + PER_CHARACTER } else { PER_PAIR }))
}

pub(crate) fn contains_address(prefix_bytes: u64, range: bool, parsed_size: u64) -> u64 {
    read(2 * prefix_bytes) + if range { read(prefix_bytes) + 1 } else { 0 } + read(parsed_size)
}

/// A selector has at most one requirement for every two characters.
pub(crate) fn selector(size: u64) -> u64 {
    let requirements = size.div_ceil(2).saturating_mul(CREATE_LIST + CREATE_OBJECT);
    requirements.saturating_add(CREATE_LIST + read(size))
}
