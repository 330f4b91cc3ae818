//! Wildcard patterns, matched in time proportional to the pattern's length times the text's.

/// An invalid pattern.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct PatternError(pub(crate) String);

pub(crate) type Result<T> = std::result::Result<T, PatternError>;

/// The longest path. A compiled pattern is 32 times as large as its text.
const MAX_PATTERN_BYTES: usize = 4095;
/// Bytes that a substring search covers in the time of one comparison.
const SEARCH_STRIDE: usize = 64;

/// A compiled pattern.
#[derive(Clone, Debug)]
pub struct Glob {
    tokens: Vec<Token>,
    /// A string that every match contains.
    literal: String,
}

#[derive(Clone, Debug, PartialEq)]
enum Token {
    Char(char),
    /// One character of a file name that is in these ranges, or is not if negated.
    Class {
        is_negated: bool,
        ranges: Vec<(char, char)>,
    },
    AnyChar,
    /// Any characters but `/`.
    Name,
    /// Any characters.
    Text,
    /// The next two tokens may be skipped.
    Optional,
}

fn check_length(pattern: &str) -> Result<()> {
    if pattern.len() <= MAX_PATTERN_BYTES {
        return Ok(());
    }
    Err(PatternError(format!("the pattern \"{pattern:.40}…\" is longer than {MAX_PATTERN_BYTES} bytes")))
}

impl Glob {
    /// Compiles a path pattern: Go's `filepath.Match`, and `**` for any number of directories.
    pub fn path(pattern: &str) -> Result<Self> {
        check_length(pattern)?;
        let invalid = || PatternError(format!("syntax error in pattern {pattern:?}"));
        let (mut chars, mut tokens) = (pattern.chars().peekable(), Vec::new());
        while let Some(letter) = chars.next() {
            match letter {
                '*' if chars.next_if_eq(&'*').is_none() => tokens.push(Token::Name),
                '*' if chars.next_if_eq(&'/').is_some() => {
                    tokens.extend([Token::Optional, Token::Text, Token::Char('/')]);
                }
                '*' => tokens.push(Token::Text),
                '?' => tokens.push(Token::Class { is_negated: true, ranges: Vec::new() }),
                '\\' => tokens.push(Token::Char(chars.next().ok_or_else(invalid)?)),
                '[' => {
                    let (is_negated, mut ranges) = (chars.next_if_eq(&'^').is_some(), Vec::new());
                    while ranges.is_empty() || chars.next_if_eq(&']').is_none() {
                        let low = class_member(&mut chars).ok_or_else(invalid)?;
                        let high = if chars.next_if_eq(&'-').is_some() { class_member(&mut chars) } else { Some(low) };
                        ranges.push((low, high.ok_or_else(invalid)?));
                    }
                    tokens.push(Token::Class { is_negated, ranges });
                }
                _ => tokens.push(Token::Char(letter)),
            }
        }
        Ok(Self::new(tokens))
    }

    /// Compiles the pattern of a variable modifier, in which `*` and `?` match any character.
    pub fn text(pattern: &str) -> Result<Self> {
        check_length(pattern)?;
        let (mut chars, mut tokens) = (pattern.chars(), Vec::new());
        while let Some(letter) = chars.next() {
            tokens.push(match letter {
                '*' => Token::Text,
                '?' => Token::AnyChar,
                '\\' => Token::Char(chars.next().unwrap_or('\\')),
                _ => Token::Char(letter),
            });
        }
        Ok(Self::new(tokens))
    }

    fn new(tokens: Vec<Token>) -> Self {
        let letter = |token: &Token| if let Token::Char(letter) = token { Some(*letter) } else { None };
        let runs = tokens.split(|token| letter(token).is_none_or(|letter| letter == '/'));
        let literal = runs.max_by_key(|run| run.len()).unwrap_or_default().iter().filter_map(letter).collect();
        Self { tokens, literal }
    }

    /// Returns whether the pattern matches the whole text.
    pub fn matches(&self, text: &str) -> bool {
        self.prefixes(text).last() == Some(&text.len())
    }

    /// Returns whether the pattern matches a path or one of its parents.
    pub fn matches_or_parent(&self, path: &str) -> bool {
        self.prefixes(path).into_iter().any(|end| matches!(path.as_bytes().get(end), None | Some(b'/')))
    }

    /// Returns whether the pattern can match a path below a directory.
    pub fn may_match_below(&self, directory: &str) -> bool {
        self.run(&format!("{directory}/"), &mut Vec::new())
    }

    /// Returns the lengths of the matching prefixes of a text, shortest first.
    pub fn prefixes(&self, text: &str) -> Vec<usize> {
        let mut ends = Vec::new();
        if text.contains(&self.literal) {
            self.run(text, &mut ends);
        }
        ends
    }

    /// Estimates the comparisons that [`Self::prefixes`] needs at most.
    pub fn cost(&self, text: &str) -> usize {
        let fails_at_once = matches!(self.tokens.first(), Some(Token::Char(first)) if !text.starts_with(*first));
        let repeats = !fails_at_once && self.tokens.iter().any(|token| matches!(token, Token::Name | Token::Text));
        text.len() / SEARCH_STRIDE + (self.tokens.len() + 1).saturating_mul(if repeats { text.len() } else { 1 })
    }

    /// Simulates the automaton whose states are token positions. Returns whether a state is left at the end.
    fn run(&self, text: &str, ends: &mut Vec<usize>) -> bool {
        let (mut states, mut next) = (Vec::new(), Vec::new());
        // The offset at which each state was last entered.
        let mut entered = vec![usize::MAX; self.tokens.len() + 1];
        self.enter(0, 0, &mut states, &mut entered, ends);
        for (offset, letter) in text.char_indices() {
            for state in states.drain(..) {
                let target = match self.tokens.get(state) {
                    Some(Token::Char(expected)) if *expected == letter => state + 1,
                    Some(Token::Class { is_negated, ranges })
                        if letter != '/'
                            && ranges.iter().any(|(low, high)| (*low..=*high).contains(&letter)) != *is_negated =>
                    {
                        state + 1
                    }
                    Some(Token::AnyChar) => state + 1,
                    Some(Token::Name) if letter != '/' => state,
                    Some(Token::Text) => state,
                    _ => continue,
                };
                self.enter(target, offset + letter.len_utf8(), &mut next, &mut entered, ends);
            }
            if next.is_empty() {
                return false;
            }
            std::mem::swap(&mut states, &mut next);
        }
        true
    }

    /// Adds a state and those that follow it without consuming a character.
    fn enter(
        &self,
        mut state: usize,
        offset: usize,
        states: &mut Vec<usize>,
        entered: &mut [usize],
        ends: &mut Vec<usize>,
    ) {
        while std::mem::replace(&mut entered[state], offset) != offset {
            states.push(state);
            match self.tokens.get(state) {
                Some(Token::Name | Token::Text) => state += 1,
                Some(Token::Optional) => {
                    // This ends at the `/`, so the recursion is one level deep.
                    self.enter(state + 1, offset, states, entered, ends);
                    state += 3;
                }
                Some(_) => return,
                None => return ends.push(offset),
            }
        }
    }
}

fn class_member(chars: &mut impl Iterator<Item = char>) -> Option<char> {
    match chars.next()? {
        '\\' => chars.next(),
        ']' => None,
        letter => Some(letter),
    }
}

/// Returns whether a source path is a pattern.
pub fn has_wildcards(path: &str) -> bool {
    path.contains(['*', '?', '['])
}

/// Removes `.`, `..` and repeated slashes, as if the path started at the root. The result has no leading slash.
pub fn clean(path: &str) -> String {
    let mut names = Vec::new();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => drop(names.pop()),
            _ => names.push(name),
        }
    }
    names.join("/")
}

/// Returns a pattern that matches only this path.
pub fn escape(path: &str) -> String {
    path.chars().flat_map(|letter| "\\*?[".contains(letter).then_some('\\').into_iter().chain([letter])).collect()
}
