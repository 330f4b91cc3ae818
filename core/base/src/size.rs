//! Sizes as Docker writes them, such as `512m` or `1.5GiB`.
//!
//! The option decides whether `k` is 1024 or 1000; the spelling of the unit does not.

const PREFIXES: [char; 5] = ['k', 'm', 'g', 't', 'p'];

/// Parses a size into bytes, with powers of 1024. Docker uses them for memory.
#[must_use]
pub fn parse_binary(text: &str) -> Option<u64> {
    parse(text, 1024.0)
}

/// Parses a size into bytes, with powers of 1000. Docker uses them for log files.
#[must_use]
pub fn parse_decimal(text: &str) -> Option<u64> {
    parse(text, 1000.0)
}

fn parse(text: &str, base: f64) -> Option<u64> {
    let text = text.to_ascii_lowercase();
    let text = text.trim_end_matches('b').trim_end_matches('i');
    let prefixed = PREFIXES.into_iter().zip(1..).find_map(|(prefix, power)| Some((text.strip_suffix(prefix)?, power)));
    let (number, power) = prefixed.unwrap_or((text, 0));
    let bytes = number.trim().parse::<f64>().ok()? * base.powi(power);
    (0.0..i64::MAX as f64).contains(&bytes).then_some(bytes as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_caller_chooses_the_base() {
        for (text, binary, decimal) in [
            ("0", 0, 0),
            ("7", 7, 7),
            ("7B", 7, 7),
            ("1e3", 1000, 1000),
            ("2k", 2048, 2000),
            ("0.7k", 716, 700),
            ("64MB", 64 << 20, 64_000_000),
            ("64 MiB", 64 << 20, 64_000_000),
            ("64Mi", 64 << 20, 64_000_000),
            ("1.5G", 3 << 29, 1_500_000_000),
            ("1t", 1 << 40, 1_000_000_000_000),
            ("1pb", 1 << 50, 1_000_000_000_000_000),
        ] {
            assert_eq!((parse_binary(text), parse_decimal(text)), (Some(binary), Some(decimal)), "{text}");
        }
    }

    #[test]
    fn invalid_sizes_are_rejected() {
        for text in ["", "m", "b", "-1", "1x", "1km", "1,5g", "1..5g", "inf", "nan", "1e30", "10000p", "１k"] {
            assert_eq!((parse_binary(text), parse_decimal(text)), (None, None), "{text}");
        }
    }
}
