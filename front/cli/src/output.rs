//! Output formats and text for terminals.

use std::borrow::Cow;
use std::io::{self, IsTerminal};

/// Output format.
#[derive(Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Output {
    /// Human-readable text.
    #[default]
    Text,
    /// Machine-readable JSON.
    Json,
}

/// Formats a byte count in binary units.
#[must_use]
pub fn format_size(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    let (mut tenths, mut unit) = (bytes.saturating_mul(10) / 1024, 0);
    while tenths >= 10_240 && unit + 1 < UNITS.len() {
        tenths /= 1024;
        unit += 1;
    }
    format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[unit])
}

/// Escapes what a terminal would interpret: control characters other than tab, and bidirectional overrides.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    let is_unsafe =
        |c: char| c.is_control() && c != '\t' || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    if !text.contains(is_unsafe) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unsafe(c) { escaped.extend(c.escape_default()) } else { escaped.push(c) }
    }
    Cow::Owned(escaped)
}

/// Asks whether to proceed. Without a terminal, it fails with the hint.
pub fn confirm(hint: &str) -> anyhow::Result<bool> {
    anyhow::ensure!(io::stdin().is_terminal(), "cannot ask for confirmation without a terminal\nhint: {hint}");
    eprint!("Proceed? [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_escapes_become_text() {
        assert_eq!(printable("größe\t容器"), "größe\t容器");
        assert_eq!(printable("\x1b[2Ja\r\n\u{9b}\u{202e}"), "\\u{1b}[2Ja\\r\\n\\u{9b}\\u{202e}");
    }

    #[test]
    fn sizes_use_binary_units() {
        assert_eq!(
            [0, 1536, 5 << 20, (3 << 30) + (512 << 20)].map(format_size),
            ["0.0 KiB", "1.5 KiB", "5.0 MiB", "3.5 GiB"]
        );
    }
}
