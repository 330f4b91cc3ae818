//! Compile errors, in the format of cel-go.

use std::fmt::Write;

const MAX_REPORTED: usize = 10;
/// A longer source line is not shown.
const MAX_SNIPPET_BYTES: usize = 16_384;

#[derive(Debug)]
pub(crate) struct Diagnostic {
    /// A byte offset in the source, or `None` for an error of the whole expression.
    pub(crate) offset: Option<usize>,
    pub(crate) message: String,
}

impl Diagnostic {
    pub(crate) fn at(offset: usize, message: impl Into<String>) -> Self {
        Self { offset: Some(offset), message: message.into() }
    }
}

/// Formats errors in source order, each with its line and a marker below its position.
pub(crate) fn render(source: &str, mut diagnostics: Vec<Diagnostic>) -> String {
    diagnostics.sort_by_key(|diagnostic| diagnostic.offset);
    let mut lines: Vec<String> = diagnostics.iter().take(MAX_REPORTED).map(|one| render_one(source, one)).collect();
    if diagnostics.len() > MAX_REPORTED {
        lines.push(format!("{} more errors were truncated", diagnostics.len() - MAX_REPORTED));
    }
    lines.join("\n")
}

fn render_one(source: &str, Diagnostic { offset, message }: &Diagnostic) -> String {
    let Some((before, _)) = offset.and_then(|offset| source.split_at_checked(offset)) else {
        return format!("ERROR: <input>:-1:0: {message}");
    };
    let start = before.rfind('\n').map_or(0, |newline| newline + 1);
    let (line_number, column) = (before.matches('\n').count() + 1, before[start..].chars().count() + 1);
    let mut text = format!("ERROR: <input>:{line_number}:{column}: {message}");
    let line = source[start..].split('\n').next().unwrap_or_default();
    if !source.is_empty() && line.len() <= MAX_SNIPPET_BYTES {
        // Full-width forms keep the marker aligned below wide characters.
        let dots: String = before[start..].chars().map(|c| if c.is_ascii() { '.' } else { '．' }).collect();
        let marker = if source[before.len()..].starts_with(|c: char| !c.is_ascii()) { '＾' } else { '^' };
        let _ = write!(text, "\n | {}\n | {dots}{marker}", line.replace('\t', " "));
    }
    text
}
