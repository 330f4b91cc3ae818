//! Splits address and port ranges into aligned blocks, which a hash set can match after masking. Pure.

use std::ops::RangeInclusive;

/// Prefix lengths are multiples of this. Each length in use costs one lookup, and each end of a range up to
/// `2^STRIDE - 1` blocks per length.
const STRIDE: u8 = 4;

/// Returns the blocks that exactly cover a range of `width`-bit numbers, as first number and prefix length.
pub(super) fn split(range: &RangeInclusive<u128>, width: u8) -> Vec<(u128, u8)> {
    let host_bits = |prefix: u8| u128::MAX.checked_shr(u32::from(128 - width + prefix)).unwrap_or(0);
    let mut blocks = Vec::new();
    let mut next = Some(*range.start());
    while let Some(first) = next.filter(|first| first <= range.end()) {
        let fits = |prefix: &u8| first & host_bits(*prefix) == 0 && first | host_bits(*prefix) <= *range.end();
        let prefix = (0..width).step_by(STRIDE.into()).find(fits).unwrap_or(width);
        blocks.push((first, prefix));
        next = (first | host_bits(prefix)).checked_add(1);
    }
    blocks
}

/// Returns the parts of `range` that are in none of the `holes`.
pub(super) fn subtract(
    range: &RangeInclusive<u128>,
    mut holes: Vec<RangeInclusive<u128>>,
) -> Vec<RangeInclusive<u128>> {
    holes.sort_by_key(|hole| *hole.start());
    let mut next = *range.start();
    let mut parts = Vec::new();
    for hole in holes {
        parts.extend(hole.start().checked_sub(1).map(|last| next..=last.min(*range.end())));
        let Some(after) = hole.end().checked_add(1) else { return without_empty(parts) };
        next = next.max(after);
    }
    parts.push(next..=*range.end());
    without_empty(parts)
}

fn without_empty(mut parts: Vec<RangeInclusive<u128>>) -> Vec<RangeInclusive<u128>> {
    parts.retain(|part| !part.is_empty());
    parts
}

/// The mask of a port prefix.
pub(super) fn port_mask(prefix: u8) -> u16 {
    u16::MAX.checked_shl(16 - u32::from(prefix)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ranges_split_into_the_largest_blocks() {
        for (max, width) in [(u32::MAX.into(), 32), (u128::MAX, 128)] {
            assert_eq!(split(&(0..=max), width), [(0, 0)]);
            assert_eq!(split(&(max..=max), width), [(max, width)]);
            assert_eq!(subtract(&(0..=max), vec![9..=max, 0..=3]), std::slice::from_ref(&(4..=8)));
        }
        assert_eq!(split(&(0x0f..=0x21), 16), [(0x0f, 16), (0x10, 12), (0x20, 16), (0x21, 16)]);
    }

    proptest! {
        #[test]
        fn blocks_are_aligned_and_cover_the_range(a: u128, b: u128, width in prop_oneof![Just(32_u8), Just(127)]) {
            let [a, b] = [a, b].map(|number| number >> (128 - width));
            let mut next = a.min(b);
            for (first, prefix) in split(&(a.min(b)..=a.max(b)), width) {
                prop_assert_eq!((first, first % (1 << (width - prefix))), (next, 0));
                next += 1 << (width - prefix);
            }
            prop_assert_eq!(next, a.max(b) + 1);
        }

        #[test]
        fn subtraction_leaves_the_numbers_outside_all_holes(
            holes in proptest::collection::vec((0_u128..40, 0_u128..8), 0..5),
        ) {
            let holes: Vec<_> = holes.into_iter().map(|(start, len)| start..=start + len).collect();
            let expected: Vec<u128> = (10..=30).filter(|n| !holes.iter().any(|hole| hole.contains(n))).collect();
            prop_assert_eq!(subtract(&(10..=30), holes).into_iter().flatten().collect::<Vec<_>>(), expected);
        }
    }
}
