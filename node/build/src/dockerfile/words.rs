//! Splits an instruction into flags and words.

use super::{Budget, Expander, Variables};
use crate::{Error, Result};

/// A here-document.
#[derive(Clone, Debug)]
pub(crate) struct Heredoc {
    pub(crate) name: String,
    /// The lines as written.
    pub(crate) content: String,
    /// The name is not quoted, so variables in the content are expanded.
    pub(crate) expands: bool,
    /// It starts with `<<-`.
    pub(crate) strips_tabs: bool,
}

impl Heredoc {
    /// Parses a word such as `<<EOF` or `3<<-"EOF"`.
    pub(crate) fn start(word: &str) -> Option<Self> {
        let rest = word.trim_start_matches(|letter: char| letter.is_ascii_digit()).strip_prefix("<<")?;
        let (strips_tabs, rest) = rest.strip_prefix('-').map_or((false, rest), |rest| (true, rest));
        let rest = rest.trim_start();
        let expands = !rest.contains(['\'', '"', '\\']);
        let expander = Expander { variables: &Variables::default(), escape: '\\', budget: &Budget::default() };
        let name = if expands { rest.to_owned() } else { expander.word(rest).ok()? };
        (!name.is_empty() && !name.contains('<')).then(|| Self { name, content: String::new(), expands, strips_tabs })
    }

    /// The content without leading tabs if it starts with `<<-`.
    pub(crate) fn text(&self) -> String {
        if !self.strips_tabs {
            return self.content.clone();
        }
        self.content.split_inclusive('\n').map(|line| line.trim_start_matches('\t')).collect()
    }
}

/// Returns an instruction followed by its here-documents.
pub(crate) fn with_heredocs(text: &str, heredocs: &[Heredoc]) -> String {
    heredocs.iter().fold(text.to_owned(), |text, heredoc| text + "\n" + &heredoc.content + &heredoc.name)
}

/// Splits at white space outside quotes. The words keep their quotes and escapes. `<< EOF` is one word.
pub(super) fn split(mut text: &str, escape: char) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    let mut is_arithmetic = false;
    while !text.trim_start().is_empty() {
        let (word, rest) = first_word(text.trim_start(), escape);
        match words.last_mut() {
            Some(last) if !is_arithmetic && (last == "<<" || last == "<<-") => last.push_str(word),
            _ => words.push(word.to_owned()),
        }
        is_arithmetic = (is_arithmetic || word.contains("((")) && !word.contains("))");
        text = rest;
    }
    words
}

fn first_word(text: &str, escape: char) -> (&str, &str) {
    let (mut chars, mut quote) = (text.char_indices(), None);
    while let Some((offset, letter)) = chars.next() {
        match quote {
            None if letter.is_whitespace() => return text.split_at(offset),
            None | Some('"') if letter == escape => drop(chars.next()),
            None if letter == '"' || letter == '\'' => quote = Some(letter),
            Some(open) if open == letter => quote = None,
            _ => {}
        }
    }
    (text, "")
}

/// Returns the first word and the rest.
pub(super) fn split_first(text: &str) -> (&str, &str) {
    text.split_once(char::is_whitespace).map_or((text, ""), |(first, rest)| (first, rest.trim()))
}

/// Returns the leading `--flag` words without dashes, quotes and escapes, and the rest.
pub(super) fn split_flags(mut text: &str, escape: char) -> (Vec<String>, &str) {
    let mut flags = Vec::new();
    while let Some(flag) = text.strip_prefix("--") {
        let (word, rest) = first_word(flag, escape);
        text = rest.trim_start();
        if word.is_empty() {
            break;
        }
        let (mut chars, mut quote, mut flag) = (word.chars(), None, String::new());
        while let Some(letter) = chars.next() {
            match quote {
                _ if letter == escape => flag.extend(chars.next()),
                None if letter == '"' || letter == '\'' => quote = Some(letter),
                Some(open) if open == letter => quote = None,
                _ => flag.push(letter),
            }
        }
        flags.push(flag);
    }
    (flags, text)
}

/// Parses the JSON form of arguments. Returns `None` if the text is not a JSON array.
pub(super) fn json_array(text: &str) -> Result<Option<Vec<String>>> {
    let Ok(values) = serde_json::from_str::<Vec<serde_json::Value>>(text) else { return Ok(None) };
    let strings: Option<Vec<String>> = values.iter().map(|value| value.as_str().map(str::to_owned)).collect();
    strings
        .map(Some)
        .ok_or_else(|| Error::syntax("when using JSON array syntax, arrays must be comprised of strings only"))
}
