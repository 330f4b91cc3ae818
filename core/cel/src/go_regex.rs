//! Regular expressions with Go's syntax and semantics, translated for the `regex` crate.
//!
//! The dialects differ: in Go, `\d`, `\w`, `\s` and `\b` are ASCII only, a brace that starts no repetition is a literal,
//! classes do not nest and have no set operators, and `\Q...\E` and octal escapes exist.
//!
//! Spec: <https://github.com/google/re2/wiki/Syntax>

use std::fmt::Write;

pub use regex::Regex;
use regex::RegexBuilder;

/// The largest repetition count, and the largest product of nested counts.
const MAX_REPEAT: u32 = 1000;
/// The largest compiled expression, in bytes. Repeated Unicode classes need more than the crate's default.
const MAX_COMPILED_BYTES: usize = 32 << 20;
const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space", "upper", "word",
    "xdigit",
];

/// Compiles a pattern. The error has Go's wording.
pub fn compile(pattern: &str) -> Result<Regex, String> {
    let built = RegexBuilder::new(&translate(pattern)?).size_limit(MAX_COMPILED_BYTES).build();
    built.map_err(|cause| match cause {
        regex::Error::CompiledTooBig(_) => error("expression too large", pattern),
        _ => error("invalid or unsupported Perl syntax", pattern),
    })
}

/// Checks the syntax of a pattern, which is much cheaper than compiling it.
pub fn check(pattern: &str) -> Result<(), String> {
    translate(pattern).map(drop)
}

fn error(code: &str, text: &str) -> String {
    format!("error parsing regexp: {code}: `{text}`")
}

pub(crate) fn translate(pattern: &str) -> Result<String, String> {
    let mut parser = Parser { rest: pattern, out: String::with_capacity(pattern.len() * 2) };
    // The largest product of repetition counts in each enclosing group, in the current group and in the last operand.
    let (mut enclosing, mut group, mut operand) = (Vec::new(), 1, None::<u32>);
    let mut last_operator = None;
    while !parser.rest.is_empty() {
        let start = parser.rest;
        if let Some((min, max)) = parser.repetition() {
            let text = parser.since(start);
            if let Some(previous) = last_operator {
                return Err(error("invalid nested repetition operator", parser.since(previous)));
            }
            let inner = operand.ok_or_else(|| error("missing argument to repetition operator", text))?;
            let product = inner.saturating_mul(max.unwrap_or(min).max(1));
            if product > MAX_REPEAT || max.is_some_and(|max| max < min) {
                return Err(error("invalid repeat count", text));
            }
            parser.out.push_str(text);
            (group, last_operator) = (group.max(product), Some(start));
            continue;
        }
        (operand, last_operator) = (Some(1), None);
        match parser.next().unwrap_or_default() {
            '(' => {
                if parser.group(start)? {
                    enclosing.push(std::mem::replace(&mut group, 1));
                }
                operand = None;
            }
            ')' => {
                let outer = enclosing.pop().ok_or_else(|| error("unexpected )", pattern))?;
                (operand, group) = (Some(group), group.max(outer));
                parser.out.push(')');
            }
            '|' => {
                operand = None;
                parser.out.push('|');
            }
            special @ ('.' | '^' | '$') => parser.out.push(special),
            '[' => parser.class(start)?,
            '\\' => parser.escape(start)?,
            other => parser.literal(other),
        }
    }
    if enclosing.is_empty() { Ok(parser.out) } else { Err(error("missing closing )", pattern)) }
}

struct Parser<'a> {
    rest: &'a str,
    out: String,
}

impl<'a> Parser<'a> {
    fn next(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let first = chars.next();
        self.rest = chars.as_str();
        first
    }

    fn eat(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    /// Consumes and returns the text before `end`, and consumes `end`.
    fn until(&mut self, end: &str) -> Option<&'a str> {
        let (text, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(text)
    }

    /// Returns the text that was consumed since `rest` was `start`.
    fn since(&self, start: &'a str) -> &'a str {
        &start[..start.len() - self.rest.len()]
    }

    fn literal(&mut self, letter: char) {
        if letter.is_ascii_alphanumeric() {
            self.out.push(letter);
        } else {
            let _ = write!(self.out, "\\x{{{:x}}}", u32::from(letter));
        }
    }

    /// Consumes a repetition operator and returns its bounds.
    fn repetition(&mut self) -> Option<(u32, Option<u32>)> {
        let count = |text: &str| {
            let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
            (is_number && (text == "0" || !text.starts_with('0'))).then(|| text.parse().unwrap_or(u32::MAX))
        };
        let bounds = if self.eat("*") || self.eat("+") || self.eat("?") {
            (0, None)
        } else {
            let inner = self.rest.strip_prefix('{')?;
            let (text, rest) = inner.split_at(inner.find(|letter: char| !letter.is_ascii_digit() && letter != ',')?);
            let bounds = match text.split_once(',') {
                None => (count(text)?, count(text)),
                Some((min, "")) => (count(min)?, None),
                Some((min, max)) => (count(min)?, Some(count(max)?)),
            };
            self.rest = rest.strip_prefix('}')?;
            bounds
        };
        self.eat("?");
        Some(bounds)
    }

    /// Translates what follows `(`. Returns whether it opens a group, rather than only setting flags. No group
    /// captures: a search would need memory for each group in each state.
    fn group(&mut self, start: &'a str) -> Result<bool, String> {
        if self.eat("?P<") || self.eat("?<") {
            let name = self.until(">").ok_or_else(|| error("invalid named capture", start))?;
            if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
                return Err(error("invalid named capture", self.since(start)));
            }
        } else if self.eat("?") {
            loop {
                match self.next() {
                    Some('i' | 'm' | 's' | 'U' | '-') => {}
                    Some(end @ (':' | ')')) => {
                        self.out.push_str(Some(self.since(start)).filter(|text| *text != "(?)").unwrap_or_default());
                        return Ok(end == ':');
                    }
                    _ => return Err(error("invalid or unsupported Perl syntax", self.since(start))),
                }
            }
        }
        self.out.push_str("(?:");
        Ok(true)
    }

    /// Translates what follows `[`.
    fn class(&mut self, start: &'a str) -> Result<(), String> {
        let opening = if self.eat("^") { "[^" } else { "[" };
        self.out.push_str(opening);
        let mut is_first = true;
        while std::mem::take(&mut is_first) || !self.eat("]") {
            let item = self.rest;
            if self.posix_class()? || self.escaped_class()? {
                continue;
            }
            let low = self.class_character(start)?;
            self.literal(low);
            if self.rest.len() > 1 && !self.rest.starts_with("-]") && self.eat("-") {
                let high = self.class_character(start)?;
                if high < low {
                    return Err(error("invalid character class range", self.since(item)));
                }
                self.out.push('-');
                self.literal(high);
            }
        }
        self.out.push(']');
        Ok(())
    }

    fn class_character(&mut self, class: &str) -> Result<char, String> {
        let start = self.rest;
        match self.next() {
            None => Err(error("missing closing ]", class)),
            Some('\\') => self.escaped_character(start),
            Some(letter) => Ok(letter),
        }
    }

    fn posix_class(&mut self) -> Result<bool, String> {
        let start = self.rest;
        let split_name = |inner: &'a str| {
            let (name, rest) = inner.split_at(inner.find(|letter: char| !letter.is_alphabetic() && letter != '^')?);
            Some((name, rest.strip_prefix(":]")?))
        };
        let Some((name, rest)) = start.strip_prefix("[:").and_then(split_name) else {
            return Ok(false);
        };
        self.rest = rest;
        if !POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name)) {
            return Err(error("invalid character class range", self.since(start)));
        }
        self.out.push_str(self.since(start));
        Ok(true)
    }

    /// Translates a Perl class such as `\d`, or a Unicode class such as `\pL`, if one follows.
    fn escaped_class(&mut self) -> Result<bool, String> {
        let start = self.rest;
        let &[b'\\', letter, ..] = start.as_bytes() else { return Ok(false) };
        let mut members = match letter.to_ascii_lowercase() {
            b'd' => "0-9".to_owned(),
            b'w' => "0-9A-Za-z_".to_owned(),
            b's' => r"\t\n\f\r ".to_owned(),
            b'p' => String::new(),
            _ => return Ok(false),
        };
        self.rest = &start[2..];
        let mut is_negated = letter.is_ascii_uppercase();
        if members.is_empty() {
            let short = self.rest;
            let name = if self.eat("{") { self.until("}") } else { self.next().map(|_| self.since(short)) };
            let name = name.unwrap_or_default();
            is_negated ^= name.starts_with('^');
            members = format!("\\p{{{}}}", name.trim_start_matches('^'));
            if regex_syntax::parse(&members).is_err() {
                return Err(error("invalid character class range", self.since(start)));
            }
        }
        let _ = write!(self.out, "[{}{members}]", if is_negated { "^" } else { "" });
        Ok(true)
    }

    /// Translates an escape sequence outside a class.
    fn escape(&mut self, start: &'a str) -> Result<(), String> {
        self.rest = start;
        if self.eat(r"\A") || self.eat(r"\z") {
            self.out.push_str(self.since(start));
        } else if self.eat(r"\b") || self.eat(r"\B") {
            let boundary = self.since(start);
            let _ = write!(self.out, "(?-u:{boundary})");
        } else if self.eat(r"\Q") {
            let text = self.until(r"\E").unwrap_or_else(|| std::mem::take(&mut self.rest));
            text.chars().for_each(|letter| self.literal(letter));
        } else if !self.escaped_class()? {
            self.next();
            let letter = self.escaped_character(start)?;
            self.literal(letter);
        }
        Ok(())
    }

    /// Returns the character that the text after a backslash stands for.
    fn escaped_character(&mut self, start: &'a str) -> Result<char, String> {
        let is_octal = |letter: char| letter.is_digit(8);
        let code = match self.next().ok_or_else(|| error("trailing backslash at end of expression", ""))? {
            // A single digit other than zero would be a backreference.
            first @ '0'..='7' if first == '0' || self.rest.starts_with(is_octal) => {
                let more = self.rest.chars().take(2).take_while(|letter| is_octal(*letter)).count();
                self.rest = &self.rest[more..];
                u32::from_str_radix(&self.since(start)[1..], 8).ok()
            }
            'x' => {
                let short = self.rest;
                let digits = if self.eat("{") {
                    self.until("}")
                } else {
                    self.next().and(self.next()).map(|_| self.since(short))
                };
                digits.and_then(|digits| u32::from_str_radix(digits, 16).ok())
            }
            'a' => Some(7),
            't' => Some(9),
            'n' => Some(10),
            'v' => Some(11),
            'f' => Some(12),
            'r' => Some(13),
            other => (other.is_ascii() && !other.is_ascii_alphanumeric()).then_some(other.into()),
        };
        // Go accepts surrogates, which no string contains.
        let letter = code.map(|code| if (0xd800..0xe000).contains(&code) { 0xd7ff } else { code });
        letter.and_then(char::from_u32).ok_or_else(|| error("invalid escape sequence", self.since(start)))
    }
}
