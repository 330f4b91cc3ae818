//! Go duration strings, such as `1m30s` or `250ms`, as Kubernetes uses them in JSON.

use std::fmt::Write;
use std::time::Duration;

/// Units and their length in nanoseconds. A unit that ends in another unit comes first.
const UNITS: [(&str, f64); 8] =
    [("ns", 1.0), ("us", 1e3), ("µs", 1e3), ("μs", 1e3), ("ms", 1e6), ("s", 1e9), ("m", 60e9), ("h", 3600e9)];

/// Parses a duration. Returns `None` if it is invalid or negative.
#[must_use]
pub fn parse(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let (mut rest, mut nanos) = (text, 0.0);
    while !rest.is_empty() {
        let digits = rest.find(|letter: char| !letter.is_ascii_digit() && letter != '.')?;
        let (number, after) = rest.split_at(digits);
        let end = after.find(|letter: char| letter.is_ascii_digit() || letter == '.').unwrap_or(after.len());
        let (unit, next) = after.split_at(end);
        let (_, size) = UNITS.iter().find(|(name, _)| *name == unit)?;
        nanos += number.parse::<f64>().ok()? * size;
        rest = next;
    }
    if text.is_empty() { None } else { Duration::try_from_secs_f64(nanos / 1e9).ok() }
}

/// Formats a duration as Go does.
#[must_use]
pub fn to_text(duration: Duration) -> String {
    let nanos = duration.subsec_nanos();
    let mut text = String::new();
    let fraction = |text: &mut String, whole: u64, rest: u32, width: usize| {
        let _ = write!(text, "{whole}");
        if rest > 0 {
            let digits = format!("{rest:0width$}");
            let _ = write!(text, ".{}", digits.trim_end_matches('0'));
        }
    };
    match (duration.as_secs(), nanos) {
        (0, 0) => return "0s".to_owned(),
        (0, 1..1_000) => drop(write!(text, "{nanos}ns")),
        (0, 1_000..1_000_000) => {
            fraction(&mut text, u64::from(nanos / 1_000), nanos % 1_000, 3);
            text.push_str("µs");
        }
        (0, _) => {
            fraction(&mut text, u64::from(nanos / 1_000_000), nanos % 1_000_000, 6);
            text.push_str("ms");
        }
        (seconds, _) => {
            if seconds >= 3600 {
                let _ = write!(text, "{}h", seconds / 3600);
            }
            if seconds >= 60 {
                let _ = write!(text, "{}m", seconds / 60 % 60);
            }
            fraction(&mut text, seconds % 60, nanos, 9);
            text.push('s');
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_round_trip() {
        for (text, nanos) in [
            ("0s", 0),
            ("7ns", 7),
            ("1.5µs", 1_500),
            ("250ms", 250_000_000),
            ("10.023s", 10_023_000_000),
            ("1m30s", 90_000_000_000),
            ("2h0m0.5s", 7_200_500_000_000),
        ] {
            assert_eq!(parse(text), Some(Duration::from_nanos(nanos)), "{text}");
            assert_eq!(to_text(Duration::from_nanos(nanos)), text);
        }
        for text in ["", "5", "s", "-1s", "1x", "1s1", "1..2s"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
