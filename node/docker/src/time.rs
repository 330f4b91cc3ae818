//! The API's time formats.

use corten_base::{Timestamp, duration};
use jiff::SignedDuration;

use crate::error::{Error, Result};

/// Formats a time as RFC 3339. `None` is Go's zero time.
pub(crate) fn format(time: Option<Timestamp>) -> String {
    time.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), |time| time.to_string())
}

/// Converts the runtime's timestamps.
pub(crate) fn from_nanos(nanos: i64) -> Timestamp {
    Timestamp::from_nanosecond(nanos.into()).unwrap_or_default()
}

/// Parses Unix seconds with an optional fraction, a date, RFC 3339, or a duration before `now` such as `1h30m`.
pub(crate) fn parse(text: &str, now: Timestamp) -> Result<Timestamp> {
    let unix = || {
        let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
        Timestamp::new(seconds.parse().ok()?, format!("{fraction:0<9.9}").parse().ok()?).ok()
    };
    let in_utc = || text.parse::<jiff::civil::DateTime>().ok()?.to_zoned(jiff::tz::TimeZone::UTC).ok();
    unix()
        .or_else(|| text.parse().ok())
        .or_else(|| in_utc().map(|time| time.timestamp()))
        .or_else(|| now.checked_sub(duration::parse_lenient(text)?).ok())
        .ok_or_else(|| Error::bad_request(format!("invalid time {text:?}: use Unix seconds, RFC 3339 or a duration")))
}

/// Describes a duration as `docker ps` does, such as `About a minute`.
pub(crate) fn describe(duration: SignedDuration) -> String {
    let seconds = duration.as_secs();
    let (minutes, hours) = (seconds / 60, (seconds + 1800) / 3600);
    match () {
        () if seconds < 1 => "Less than a second".to_owned(),
        () if seconds == 1 => "1 second".to_owned(),
        () if seconds < 60 => format!("{seconds} seconds"),
        () if minutes == 1 => "About a minute".to_owned(),
        () if minutes < 60 => format!("{minutes} minutes"),
        () if hours == 1 => "About an hour".to_owned(),
        () if hours < 48 => format!("{hours} hours"),
        () if hours < 24 * 14 => format!("{} days", hours / 24),
        () if hours < 24 * 60 => format!("{} weeks", hours / 24 / 7),
        () if hours < 24 * 365 * 2 => format!("{} months", hours / 24 / 30),
        () => format!("{} years", hours / 24 / 365),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_time_formats_are_parsed() {
        let now = "2026-01-02T00:00:00Z".parse().unwrap();
        for (text, expected) in [
            ("86400", "1970-01-02T00:00:00Z"),
            ("1.5", "1970-01-01T00:00:01.5Z"),
            ("2026-01-01T01:00:00+01:00", "2026-01-01T00:00:00Z"),
            ("2026-01-01", "2026-01-01T00:00:00Z"),
            ("1h30m", "2026-01-01T22:30:00Z"),
        ] {
            assert_eq!(parse(text, now).unwrap().to_string(), expected);
        }
        assert!(parse("yesterday", now).is_err());
    }
}
