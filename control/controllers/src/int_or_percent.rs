//! `IntOrString` values that are a number or a percentage.

use corten_api::IntOrString;

/// Resolves `amount` against `total`, rounding percentages up or down. A string that is not a percentage counts as 0.
pub(crate) fn scale(total: i32, amount: Option<&IntOrString>, round_up: bool) -> i32 {
    match amount {
        Some(IntOrString::Int(number)) => *number,
        Some(IntOrString::String(text)) => {
            let percent: i64 = text.strip_suffix('%').and_then(|text| text.parse().ok()).unwrap_or(0);
            let product = percent.saturating_mul(i64::from(total));
            let amount = if round_up { product.saturating_add(99).div_euclid(100) } else { product.div_euclid(100) };
            i32::try_from(amount).unwrap_or(i32::MAX)
        }
        None => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_round_up_or_down() {
        let percent = |text: &str| IntOrString::String(text.to_owned());
        for (total, amount, up, expected) in [
            (10, IntOrString::Int(3), true, 3),
            (10, percent("25%"), true, 3),
            (10, percent("25%"), false, 2),
            (i32::MAX, percent("100%"), true, i32::MAX),
            (10, percent("x"), true, 0),
        ] {
            assert_eq!(scale(total, Some(&amount), up), expected, "{amount:?} of {total}");
        }
    }
}
