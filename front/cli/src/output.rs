//! Output formats and text for terminals.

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
