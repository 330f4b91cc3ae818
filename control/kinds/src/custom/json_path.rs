//! The JSONPath dialect of printer columns: fields, wildcards, indexes, slices, unions, filters and recursive descent.
//!
//! Spec: <https://kubernetes.io/docs/reference/kubectl/jsonpath/>

use std::cmp::Ordering;

use serde_json::Value;

/// Bounds the work of paths that multiply their matches, such as repeated unions.
const MAX_MATCHES: usize = 10_000;
/// Bounds the recursion of nested filters and unions.
const MAX_LENGTH: usize = 1024;

/// A parsed path, such as `.status.conditions[?(@.type=="Ready")].status`.
#[derive(Debug)]
pub(crate) struct JsonPath(Vec<Step>);

#[derive(Debug)]
enum Step {
    Field(String),
    /// `.*`: all values of an object or array.
    Wildcard,
    /// `..`: the value and its descendants.
    Descendants,
    Index(i64),
    Slice {
        start: i64,
        end: Option<i64>,
        step: usize,
    },
    Union(Vec<JsonPath>),
    /// `[?(@.a)]`
    Exists(JsonPath),
    /// `[?(@.a == 1)]`, with the orderings that satisfy the operator.
    Compare(Operand, &'static [Ordering], Operand),
}

#[derive(Debug)]
enum Operand {
    Literal(Value),
    Path(JsonPath),
}

impl JsonPath {
    /// Parses a path without the surrounding braces.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > MAX_LENGTH {
            return Err(format!("the path is longer than {MAX_LENGTH} bytes"));
        }
        let (mut steps, mut rest) = (Vec::new(), text);
        loop {
            rest = rest.trim_start_matches([' ', '@', '$']);
            if rest.is_empty() {
                return Ok(Self(steps));
            } else if let Some(after) = rest.strip_prefix("[?(") {
                let end = unquoted(after, |letter| letter == ')').ok_or("unterminated filter")?;
                rest = after[end + 1..].strip_prefix(']').ok_or("unclosed array expect ]")?;
                steps.push(filter(&after[..end])?);
            } else if let Some(after) = rest.strip_prefix('[') {
                let (inner, after) = after.split_once(']').ok_or("unterminated array")?;
                steps.extend(subscript(inner)?.0);
                rest = after;
            } else if let Some(after) = rest.strip_prefix("..") {
                if matches!(steps.last(), Some(Step::Descendants)) {
                    return Err("invalid multiple recursive descent".to_owned());
                }
                steps.push(Step::Descendants);
                let is_field = after.starts_with(|letter: char| letter.is_alphanumeric() || letter == '_');
                rest = if is_field { &rest[1..] } else { after };
            } else if let Some(after) = rest.strip_prefix('.') {
                let (name, after) = split_field(after);
                steps.push(if name == "*" { Step::Wildcard } else { Step::Field(name.replace('\\', "")) });
                rest = after;
            } else {
                return Err(format!("unrecognized text in path: {rest}"));
            }
        }
    }

    /// Returns the matches in document order. Missing fields match nothing.
    pub(crate) fn find<'a>(&self, root: &'a Value) -> Vec<&'a Value> {
        self.0.iter().fold(vec![root], |inputs, step| {
            let mut found = Vec::new();
            for input in inputs {
                if found.len() < MAX_MATCHES {
                    step.apply(input, &mut found);
                }
            }
            found
        })
    }
}

impl Step {
    fn apply<'a>(&self, input: &'a Value, found: &mut Vec<&'a Value>) {
        let items = input.as_array().map_or(&[][..], Vec::as_slice);
        let position = |index: i64| {
            let distance = usize::try_from(index.unsigned_abs()).ok()?;
            if index < 0 { items.len().checked_sub(distance) } else { Some(distance) }
        };
        match self {
            Self::Field(name) => found.extend(input.get(name)),
            Self::Wildcard => found.extend(children(input)),
            Self::Descendants => {
                if children(input).next().is_some() {
                    found.push(input);
                    children(input).for_each(|child| self.apply(child, found));
                }
            }
            Self::Index(index) => found.extend(position(*index).and_then(|index| items.get(index))),
            Self::Slice { start, end, step } => {
                let range = position(*start).zip(end.map_or(Some(items.len()), position));
                found.extend(range.and_then(|(start, end)| items.get(start..end)).into_iter().flatten().step_by(*step));
            }
            Self::Union(paths) => found.extend(paths.iter().flat_map(|path| path.find(input))),
            Self::Exists(path) => found.extend(items.iter().filter(|item| !path.find(item).is_empty())),
            Self::Compare(left, accepted, right) => found.extend(items.iter().filter(|item| {
                let ordering = left.value(item).zip(right.value(item)).and_then(|(left, right)| compare(left, right));
                ordering.is_some_and(|ordering| accepted.contains(&ordering))
            })),
        }
    }
}

impl Operand {
    fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if let Some(inner) = text.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')) {
            return Ok(Self::Literal(inner.replace("\\'", "'").into()));
        }
        serde_json::from_str(text).map(Self::Literal).or_else(|_| JsonPath::parse(text).map(Self::Path))
    }

    fn value<'a>(&'a self, item: &'a Value) -> Option<&'a Value> {
        match self {
            Self::Literal(value) => Some(value),
            Self::Path(path) => <[&Value; 1]>::try_from(path.find(item)).ok().map(|[value]| value),
        }
    }
}

fn children(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten().chain(value.as_object().into_iter().flat_map(|map| map.values()))
}

fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
        _ => left.as_f64()?.partial_cmp(&right.as_f64()?),
    }
}

/// Splits after a field name, in which a backslash escapes the next character.
fn split_field(text: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let end = text.find(|letter| {
        let was_escaped = is_escaped;
        is_escaped = !was_escaped && letter == '\\';
        !was_escaped && " \t\r\n.,[]$@{}".contains(letter)
    });
    text.split_at(end.unwrap_or(text.len()))
}

/// Returns the offset of the first matching character outside quotes.
fn unquoted(text: &str, matches: impl Fn(char) -> bool) -> Option<usize> {
    let (mut quote, mut previous) = (None, ' ');
    text.find(|letter| {
        let is_escaped = std::mem::replace(&mut previous, letter) == '\\';
        match quote {
            Some(open) if open == letter && !is_escaped => quote = None,
            None if matches!(letter, '"' | '\'') => quote = Some(letter),
            _ => return quote.is_none() && matches(letter),
        }
        false
    })
}

fn filter(text: &str) -> Result<Step, String> {
    use Ordering::{Equal, Greater, Less};
    let is_operator = |letter: char| "!<>=".contains(letter);
    let Some(start) = unquoted(text, is_operator) else { return JsonPath::parse(text).map(Step::Exists) };
    let right = text[start..].trim_start_matches(is_operator);
    let accepted: &[Ordering] = match &text[start..text.len() - right.len()] {
        "==" => &[Equal],
        "!=" => &[Less, Greater],
        "<" => &[Less],
        "<=" => &[Less, Equal],
        ">" => &[Greater],
        ">=" => &[Greater, Equal],
        other => return Err(format!("unrecognized filter operator {other}")),
    };
    Ok(Step::Compare(Operand::parse(&text[..start])?, accepted, Operand::parse(right)?))
}

/// Parses the text between brackets.
fn subscript(text: &str) -> Result<JsonPath, String> {
    if text.contains(',') {
        let paths = text.split(',').map(|part| subscript(part.trim())).collect::<Result<_, _>>()?;
        return Ok(JsonPath(vec![Step::Union(paths)]));
    }
    // As in client-go, dots separate fields even between quotes, unless they are escaped.
    if let Some(name) = text.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')) {
        return JsonPath::parse(&format!(".{name}"));
    }
    let invalid = || format!("invalid array index {text}");
    let number = |part: &str| (!part.is_empty()).then(|| part.parse::<i64>().map_err(|_| invalid())).transpose();
    let numbers = if text == "*" { ":" } else { text }.split(':').map(number).collect::<Result<Vec<_>, _>>()?;
    let step = match numbers[..] {
        [Some(index)] => Step::Index(index),
        [start, end] | [start, end, None] => Step::Slice { start: start.unwrap_or(0), end, step: 1 },
        [start, end, Some(step @ 1..)] => {
            Step::Slice { start: start.unwrap_or(0), end, step: usize::try_from(step).map_err(|_| invalid())? }
        }
        _ => return Err(invalid()),
    };
    Ok(JsonPath(vec![step]))
}
