//! Durations in nanoseconds, as text.

const MICROSECOND: i128 = 1_000;
pub(crate) const MILLISECOND: i128 = 1_000 * MICROSECOND;
pub(crate) const SECOND: i128 = 1_000 * MILLISECOND;
pub(crate) const MINUTE: i128 = 60 * SECOND;
pub(crate) const HOUR: i128 = 60 * MINUTE;

/// The units of the OpenAPI format `duration`: abbreviations, the prefix of the full name, and the length.
const SCHEMA_UNITS: [(&[&str], &str, i128); 8] = [
    (&["ns"], "nano", 1),
    (&["us", "µs"], "micro", MICROSECOND),
    (&["ms"], "milli", MILLISECOND),
    (&["s"], "sec", SECOND),
    (&["m"], "min", MINUTE),
    (&["h", "hr"], "hour", HOUR),
    (&["d"], "day", 24 * HOUR),
    (&["w", "wk"], "week", 7 * 24 * HOUR),
];

/// Parses the syntax of Go, such as `-1h30.5m`.
pub(crate) fn parse(text: &str) -> Option<i64> {
    corten_base::duration::parse_nanos(text).ok()
}

/// Parses the OpenAPI format `duration`, which also allows text such as `3 days 2h`.
pub(crate) fn parse_schema_duration(text: &str) -> Option<i64> {
    parse(text).or_else(|| {
        let (mut total, mut rest) = (None, text);
        while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
            let after = rest[start..].trim_start_matches(|c: char| c.is_ascii_digit());
            let count: i64 = rest[start..rest.len() - after.len()].parse().ok()?;
            let after = after.trim_start();
            rest = after.trim_start_matches(|c: char| c.is_ascii_alphabetic() || c == 'µ');
            let word = after[..after.len() - rest.len()].to_lowercase();
            let unit = SCHEMA_UNITS.iter().find(|(short, long, _)| short.contains(&&*word) || word.starts_with(long));
            if let Some((_, _, unit)) = unit {
                total = Some(total.unwrap_or(0_i128).checked_add(i128::from(count) * unit)?);
            }
        }
        total?.try_into().ok()
    })
}

pub(crate) fn to_text(nanoseconds: i64) -> String {
    let (whole, fraction) = (i128::from(nanoseconds) / SECOND, i128::from(nanoseconds) % SECOND);
    format!("{}s", whole as f64 + fraction as f64 / SECOND as f64)
}
