//! Durations in nanoseconds, as text.

const MICROSECOND: i128 = 1_000;
pub(super) const MILLISECOND: i128 = 1_000 * MICROSECOND;
pub(super) const SECOND: i128 = 1_000 * MILLISECOND;
pub(super) const MINUTE: i128 = 60 * SECOND;
pub(super) const HOUR: i128 = 60 * MINUTE;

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
pub(super) fn parse(text: &str) -> Option<i64> {
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Some(0);
    }
    let mut total: i128 = 0;
    loop {
        let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
        let (number, after) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let unit = match unit {
            "ns" => 1,
            "us" | "µs" | "μs" => MICROSECOND,
            "ms" => MILLISECOND,
            "s" => SECOND,
            "m" => MINUTE,
            "h" => HOUR,
            _ => return None,
        };
        total = total.checked_add(scaled(number, unit)?)?;
        rest = after;
        if rest.is_empty() {
            return i64::try_from(if text.starts_with('-') { -total } else { total }).ok();
        }
    }
}

/// Multiplies a decimal number by a unit, and drops fractions of a nanosecond.
fn scaled(number: &str, unit: i128) -> Option<i128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return None;
    }
    let whole: u64 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    let fraction = fraction.bytes().rev().fold(0, |lower, digit| (i128::from(digit - b'0') * unit + lower) / 10);
    Some(i128::from(whole) * unit + fraction)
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

pub(super) fn to_text(nanoseconds: i64) -> String {
    let (whole, fraction) = (i128::from(nanoseconds) / SECOND, i128::from(nanoseconds) % SECOND);
    format!("{}s", whole as f64 + fraction as f64 / SECOND as f64)
}
