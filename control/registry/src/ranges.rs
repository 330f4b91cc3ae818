//! The `Range` header of a download, and the `Content-Range` header of an uploaded chunk.

use std::ops::Range;

/// The part of a blob that a request asks for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Requested {
    All,
    Part(Range<u64>),
    Unsatisfiable,
}

/// Parses `Range`. RFC 9110 lets a server ignore other units and lists of ranges.
pub(crate) fn requested(header: Option<&str>, size: u64) -> Requested {
    let range = header.and_then(|header| header.strip_prefix("bytes="));
    let Some(range) = range.filter(|range| size > 0 && !range.contains(',')) else { return Requested::All };
    let part = || match range.trim().split_once('-')? {
        ("", suffix) => Some(size.saturating_sub(suffix.parse().ok()?)..size),
        (first, "") => Some(first.parse().ok()?..size),
        (first, last) => Some(first.parse().ok()?..last.parse::<u64>().ok()?.saturating_add(1).min(size)),
    };
    part().filter(|part| !part.is_empty()).map_or(Requested::Unsatisfiable, Requested::Part)
}

/// Parses `FIRST-LAST`, and the form of RFC 9110 that some clients send instead.
pub(crate) fn chunk(header: &str) -> Option<Range<u64>> {
    let range = header.trim_start_matches("bytes").trim_start_matches([' ', '=']).split('/').next()?;
    let (first, last) = range.split_once('-')?;
    // An empty chunk ends before it starts, which is `0--1` at the start of a blob.
    let end = u64::try_from(last.parse::<i64>().ok()?.checked_add(1)?).ok()?;
    Some(first.parse().ok()?..end).filter(|range| range.start <= range.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn download_ranges() {
        use Requested::{All, Part, Unsatisfiable};
        for (header, expected) in [
            ("bytes=0-0", Part(0..1)),
            ("bytes=2-5", Part(2..6)),
            ("bytes=2-", Part(2..10)),
            ("bytes=-3", Part(7..10)),
            ("bytes=-30", Part(0..10)),
            ("bytes=8-18446744073709551615", Part(8..10)),
            ("bytes=10-", Unsatisfiable),
            ("bytes=5-2", Unsatisfiable),
            ("bytes=-0", Unsatisfiable),
            ("bytes=x", Unsatisfiable),
            ("bytes=0-1,4-5", All),
            ("lines=1-2", All),
        ] {
            assert_eq!(requested(Some(header), 10), expected, "{header}");
        }
        assert_eq!([requested(None, 10), requested(Some("bytes=0-"), 0)], [All, All]);
    }

    #[test]
    fn chunk_ranges() {
        for (header, expected) in [
            ("0-9", Some(0..10)),
            ("bytes 5-9/*", Some(5..10)),
            ("0--1", Some(0..0)),
            ("5-2", None),
            ("5-", None),
            ("0-9223372036854775807", None),
        ] {
            assert_eq!(chunk(header), expected, "{header}");
        }
    }
}
