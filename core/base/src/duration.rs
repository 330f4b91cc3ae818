//! Go duration strings, such as `1m30s` or `250ms`.

use std::fmt::Write;
use std::time::Duration;

use jiff::SignedDuration;

const SECOND: i128 = 1_000_000_000;
const HOUR: i128 = 3600 * SECOND;

/// Why a text is not a duration, in Go's wording, which API clients match on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseDurationError {
    /// A number is missing, malformed or too large.
    #[error("time: invalid duration {0:?}")]
    Invalid(String),
    /// A number has no unit.
    #[error("time: missing unit in duration {0:?}")]
    MissingUnit(String),
    /// A unit is not known.
    #[error("time: unknown unit {unit:?} in duration {text:?}")]
    UnknownUnit {
        /// The unit.
        unit: String,
        /// The whole text.
        text: String,
    },
}

/// Parses a duration. Returns `None` if it is invalid or negative.
#[must_use]
pub fn parse(text: &str) -> Option<Duration> {
    parse_signed(text).ok()?.try_into().ok()
}

/// Parses a duration that may be negative, such as `-1h30.5m`.
pub fn parse_signed(text: &str) -> Result<SignedDuration, ParseDurationError> {
    parse_with_units(text, go_unit)
}

/// Parses a duration into nanoseconds. Like Go's, its range is 292 years.
pub fn parse_nanos(text: &str) -> Result<i64, ParseDurationError> {
    parse_signed(text)?.as_nanos().try_into().map_err(|_| ParseDurationError::Invalid(text.to_owned()))
}

/// Like [`parse`], with the units `d` and `w` that compose files also have.
#[must_use]
pub fn parse_with_days(text: &str) -> Option<Duration> {
    let unit = |name: &str| match name {
        "d" => Some(24 * HOUR),
        "w" => Some(7 * 24 * HOUR),
        _ => go_unit(name),
    };
    parse_with_units(text, unit).ok()?.try_into().ok()
}

/// Parses a duration that a person typed: Go's syntax, words as in `1 hour 30 mins`, or ISO 8601 as in `PT90M`.
#[must_use]
pub fn parse_lenient(text: &str) -> Option<SignedDuration> {
    parse_signed(text).ok().or_else(|| text.parse().ok())
}

/// The length of a unit in nanoseconds.
fn go_unit(name: &str) -> Option<i128> {
    match name {
        "ns" => Some(1),
        // The micro sign, and the Greek letter.
        "us" | "µs" | "μs" => Some(1_000),
        "ms" => Some(1_000_000),
        "s" => Some(SECOND),
        "m" => Some(60 * SECOND),
        "h" => Some(HOUR),
        _ => None,
    }
}

fn parse_with_units(text: &str, length_of: fn(&str) -> Option<i128>) -> Result<SignedDuration, ParseDurationError> {
    let invalid = || ParseDurationError::Invalid(text.to_owned());
    let is_numeric = |letter: char| letter.is_ascii_digit() || letter == '.';
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Ok(SignedDuration::ZERO);
    }
    let mut total: i128 = 0;
    loop {
        let (number, after) = rest.split_at(rest.find(|letter| !is_numeric(letter)).unwrap_or(rest.len()));
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
            return Err(invalid());
        }
        if unit.is_empty() {
            return Err(ParseDurationError::MissingUnit(text.to_owned()));
        }
        let unknown = || ParseDurationError::UnknownUnit { unit: unit.to_owned(), text: text.to_owned() };
        let length = length_of(unit).ok_or_else(unknown)?;
        total = scale(whole, fraction, length).and_then(|nanos| total.checked_add(nanos)).ok_or_else(invalid)?;
        rest = after;
        if rest.is_empty() {
            let total = if text.starts_with('-') { -total } else { total };
            let seconds = i64::try_from(total / SECOND).map_err(|_| invalid())?;
            return Ok(SignedDuration::new(seconds, (total % SECOND) as i32));
        }
    }
}

/// Multiplies the digits of a decimal number by a unit, and drops fractions of a nanosecond.
fn scale(whole: &str, fraction: &str, unit: i128) -> Option<i128> {
    let whole: i128 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    let fraction = fraction.bytes().rev().fold(0, |lower, digit| (i128::from(digit - b'0') * unit + lower) / 10);
    whole.checked_mul(unit)?.checked_add(fraction)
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

/// Parses the value of an option or a parameter: a Go duration such as `1m30s`.
///
/// # Errors
/// If the text is not a non-negative duration.
pub fn parse_option(text: &str) -> Result<Duration, String> {
    let parsed = parse_lenient(text.trim()).and_then(|signed| Duration::try_from(signed).ok());
    parsed.ok_or_else(|| format!("invalid duration {text:?}: expected a value such as 1m30s"))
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
    }

    #[test]
    fn go_syntax_is_parsed_exactly() {
        for (text, nanos) in [
            ("0", 0),
            ("-0", 0),
            ("+5s", 5_000_000_000),
            ("-1h30.5m", -5_430_000_000_000),
            (".5s", 500_000_000),
            ("1.s", 1_000_000_000),
            ("1s1m1s", 62_000_000_000),
            ("1us1µs1μs", 3_000),
            ("1.9ns", 1),
            ("0.100000000000000000000000000000000000000000h", 360_000_000_000),
            ("9007199254740993ns", (1 << 53) + 1),
            ("2562047h47m16.854775807s", i64::MAX),
            ("-9223372036854775808ns", i64::MIN),
        ] {
            assert_eq!(parse_nanos(text), Ok(nanos), "{text}");
        }
    }

    #[test]
    fn errors_have_the_wording_of_go() {
        for (text, why) in [
            ("", "invalid"),
            ("-", "invalid"),
            ("s", "invalid"),
            (".s", "invalid"),
            ("1..2s", "invalid"),
            ("9223372036854775808ns", "invalid"),
            ("99999999999999999999999999999999999h", "invalid"),
            ("5", "missing unit in"),
            ("1s1", "missing unit in"),
            ("1d", "unknown unit \"d\" in"),
            ("1 s", "unknown unit \" s\" in"),
        ] {
            assert_eq!(parse_nanos(text).unwrap_err().to_string(), format!("time: {why} duration {text:?}"));
        }
    }

    #[test]
    fn each_variant_accepts_only_its_extension() {
        for (text, plain, with_days, lenient) in [
            ("1m30s", Some(90), Some(90), Some(90)),
            ("3000000h", Some(10_800_000_000), Some(10_800_000_000), Some(10_800_000_000)),
            ("-1s", None, None, Some(-1)),
            ("1w1.5d", None, Some(734_400), None),
            ("1 hour 30 mins", None, None, Some(5400)),
            ("PT90M", None, None, Some(5400)),
            ("5", None, None, None),
        ] {
            assert_eq!(parse(text), plain.map(Duration::from_secs), "{text}");
            assert_eq!(parse_with_days(text), with_days.map(Duration::from_secs), "{text}");
            assert_eq!(parse_lenient(text), lenient.map(SignedDuration::from_secs), "{text}");
        }
    }

    #[test]
    fn options_use_go_syntax() {
        assert_eq!(parse_option("1m30s"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_option("5m0s"), Ok(Duration::from_secs(300)));
        assert_eq!(parse_option("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(parse_option("0"), Ok(Duration::ZERO));
        for wrong in ["", "5", "-1s", "soon"] {
            assert!(parse_option(wrong).is_err(), "{wrong:?}");
        }
    }
}
