//! Output formats and text for terminals.

use std::io::{self, IsTerminal};

use corten_client::printable;
use serde::Serialize;

/// Output format.
#[derive(Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Output {
    /// Human-readable text.
    #[default]
    Text,
    /// Machine-readable JSON.
    Json,
}

impl Output {
    /// Prints a document as JSON, or else with `print_text`.
    pub fn print<T: Serialize>(self, document: &T, print_text: impl FnOnce(&T)) -> anyhow::Result<()> {
        match self {
            Self::Json => say!("{}", serde_json::to_string_pretty(document)?),
            Self::Text => print_text(document),
        }
        Ok(())
    }
}

/// Lays out a table whose columns are as wide as their cells, and `gap` spaces apart.
pub fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>, gap: usize) -> String {
    let rows = Vec::from_iter([header.map(str::to_owned)].into_iter().chain(rows));
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0) + gap;
    let widths: [usize; N] = std::array::from_fn(width);
    let line = |row: &[String; N]| {
        let cells: String = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        cells.trim_end().to_owned()
    };
    Vec::from_iter(rows.iter().map(line)).join("\n")
}

/// Escapes what a terminal would interpret in JSON. serde_json itself escapes only the ASCII controls.
pub(crate) fn printable_json(json: &str) -> String {
    let mut safe = String::with_capacity(json.len());
    for c in json.chars() {
        let is_unsafe = c >= '\x7f' && printable(c.encode_utf8(&mut [0; 4])).len() != c.len_utf8();
        if is_unsafe { safe += &format!("\\u{:04x}", u32::from(c)) } else { safe.push(c) }
    }
    safe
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
    fn sizes_use_binary_units() {
        assert_eq!(
            [0, 1536, 5 << 20, (3 << 30) + (512 << 20)].map(format_size),
            ["0.0 KiB", "1.5 KiB", "5.0 MiB", "3.5 GiB"]
        );
    }
}
