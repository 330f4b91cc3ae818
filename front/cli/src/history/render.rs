//! Text of history entries and field diffs. Everything from the server passes through `printable`.

use std::fmt::Write;
use std::io::IsTerminal;
use std::time::Duration;

use corten_api::json::items;
use serde_json::Value;
use similar::{ChangeTag, TextDiff};

use crate::output::printable_json;
use crate::printable;

/// Longer pairs of values are shown one above the other.
const MAX_INLINE_CHARS: usize = 70;
/// Limits without `--full`.
const MAX_LINES: usize = 40;
const MAX_LINE_CHARS: usize = 200;
const CONTEXT_LINES: usize = 2;
/// After this time, a line diff is approximated.
const DIFF_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) struct Style {
    color: bool,
    full: bool,
}

/// A line of a diff: its sign and its text.
type Line = (char, String);

impl Style {
    pub(super) fn detect(full: bool) -> Self {
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self { color: std::io::stdout().is_terminal() && !no_color, full }
    }

    fn paint(self, code: &str, text: &str) -> String {
        if self.color && !code.is_empty() { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
    }
}

/// Returns a string field, safe for a terminal.
pub(super) fn text(value: &Value) -> String {
    printable(value.as_str().unwrap_or_default()).into_owned()
}

/// Returns JSON that is safe for a terminal.
pub(super) fn json(document: &Value) -> String {
    printable_json(&format!("{document:#}"))
}

pub(super) fn object(reference: &Value, with_namespace: bool) -> String {
    let name = format!("{}/{}", text(&reference["kind"]).to_lowercase(), text(&reference["name"]));
    match reference.get("namespace").filter(|_| with_namespace) {
        Some(namespace) => format!("{name} in {}", text(namespace)),
        None => name,
    }
}

pub(super) fn entry(item: &Value, with_namespace: bool, style: Style) -> String {
    let (operation, manager) = (text(&item["operation"]), text(&item["manager"]));
    let heading = format!(
        "{}  {}  {}  {operation}d by {}{}",
        style.paint("33", &text(&item["revision"])),
        text(&item["time"]),
        style.paint("1", &object(&item["object"], with_namespace)),
        text(&item["user"]),
        if manager.is_empty() { manager } else { format!(" ({manager})") },
    );
    let diff = if operation == "update" || style.full { changes(&item["changes"], style) } else { String::new() };
    format!("{heading}\n{diff}").trim_end().to_owned()
}

pub(super) fn changes(changes: &Value, style: Style) -> String {
    let lines: Vec<Line> = items(changes).iter().flat_map(change).collect();
    let shown = if style.full { lines.len() } else { lines.len().min(MAX_LINES) };
    let mut out = String::new();
    for (sign, line) in &lines[..shown] {
        let line = match line.char_indices().nth(MAX_LINE_CHARS).filter(|_| !style.full) {
            Some((end, _)) => format!("{}…", &line[..end]),
            None => line.clone(),
        };
        let color = match sign {
            '+' => "32",
            '-' => "31",
            _ => "",
        };
        let _ = writeln!(out, "  {}", style.paint(color, format!("{sign} {}", printable(&line)).trim_end()));
    }
    if shown < lines.len() {
        let _ = writeln!(out, "    … {} more lines; --full shows them", lines.len() - shown);
    }
    out
}

fn change(change: &Value) -> Vec<Line> {
    let (path, old, new) = (change["path"].as_str().unwrap_or_default(), change.get("old"), change.get("new"));
    let sign = match (old, new) {
        (None, _) => '+',
        (_, None) => '-',
        _ => '~',
    };
    if change["masked"] == true {
        return vec![(sign, format!("{path}: (hidden)"))];
    }
    let [old_text, new_text] = [old, new].map(|value| value.map(display).unwrap_or_default());
    let is_block = old_text.contains('\n') || new_text.contains('\n');
    let is_short = old_text.chars().count() + new_text.chars().count() <= MAX_INLINE_CHARS;
    match sign {
        '+' | '-' if !is_block => return vec![(sign, format!("{path}: {old_text}{new_text}"))],
        '~' if !is_block && is_short && old_text != new_text => {
            return vec![(sign, format!("{path}: {old_text} → {new_text}"))];
        }
        _ => {}
    }
    let mut lines = vec![(sign, format!("{path}:"))];
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(&old_text, &new_text);
    for (index, group) in diff.grouped_ops(CONTEXT_LINES).iter().enumerate() {
        lines.extend((index > 0).then(|| (' ', "  …".to_owned())));
        for line in group.iter().flat_map(|operation| diff.iter_changes(operation)) {
            let sign = match line.tag() {
                ChangeTag::Delete => '-',
                ChangeTag::Insert => '+',
                ChangeTag::Equal => ' ',
            };
            lines.push((sign, format!("  {}", line.value().strip_suffix('\n').unwrap_or(line.value()))));
        }
    }
    lines
}

/// Formats a value as YAML. A multi-line string stays as it is, and a collection ends in a newline.
fn display(value: &Value) -> String {
    match value {
        Value::String(text) => {
            let is_ambiguous = text.is_empty() || text.trim() != text || serde_json::from_str::<Value>(text).is_ok();
            if is_ambiguous && !text.contains('\n') { value.to_string() } else { text.clone() }
        }
        Value::Array(items) if !items.is_empty() => yaml(value),
        Value::Object(fields) if !fields.is_empty() => yaml(value),
        _ => value.to_string(),
    }
}

fn yaml(value: &Value) -> String {
    serde_saphyr::to_string(value).unwrap_or_else(|_| format!("{value:#}\n"))
}
