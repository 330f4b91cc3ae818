//! Splits address and port ranges into aligned blocks, which a hash set can match after masking. Pure.

use std::ops::RangeInclusive;

/// Prefix lengths are multiples of this. Each length in use costs one lookup, and each end of a range up to
/// `2^STRIDE - 1` blocks per length.
const STRIDE: u8 = 4;

/// Returns the blocks that exactly cover a range of `width`-bit numbers, as first number and prefix length.
pub(super) fn split(range: &RangeInclusive<u32>, width: u8) -> Vec<(u32, u8)> {
    let (mut next, end) = (u64::from(*range.start()), u64::from(*range.end()) + 1);
    let size = |prefix: u8| 1_u64 << (width - prefix);
    let mut blocks = Vec::new();
    while next < end {
        let fits = |prefix: &u8| next.is_multiple_of(size(*prefix)) && next + size(*prefix) <= end;
        let prefix = (0..width).step_by(STRIDE.into()).find(fits).unwrap_or(width);
        blocks.push((next as u32, prefix));
        next += size(prefix);
    }
    blocks
}

/// Returns the parts of `range` that are in none of the `holes`.
pub(super) fn subtract(range: &RangeInclusive<u32>, mut holes: Vec<RangeInclusive<u32>>) -> Vec<RangeInclusive<u32>> {
    holes.sort_by_key(|hole| *hole.start());
    let (mut next, end) = (u64::from(*range.start()), u64::from(*range.end()) + 1);
    let mut parts = Vec::new();
    for (start, after) in holes.iter().map(|h| (u64::from(*h.start()), u64::from(*h.end()) + 1)).chain([(end, end)]) {
        if next < start.min(end) {
            parts.push(next as u32..=(start.min(end) - 1) as u32);
        }
        next = next.max(after);
    }
    parts
}

/// The mask of an address prefix.
pub(super) fn address_mask(prefix: u8) -> u32 {
    u32::MAX.checked_shl(32 - u32::from(prefix)).unwrap_or(0)
}

/// The mask of a port prefix.
pub(super) fn port_mask(prefix: u8) -> u16 {
    (address_mask(prefix) >> 16) as u16
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ranges_split_into_the_largest_blocks() {
        assert_eq!(split(&(0..=u32::MAX), 32), [(0, 0)]);
        assert_eq!(split(&(u32::MAX..=u32::MAX), 32), [(u32::MAX, 32)]);
        assert_eq!(split(&(0x0f..=0x21), 16), [(0x0f, 16), (0x10, 12), (0x20, 16), (0x21, 16)]);
        assert_eq!(subtract(&(0..=u32::MAX), vec![9..=u32::MAX, 0..=3]), [4..=8]);
    }

    proptest! {
        #[test]
        fn blocks_are_aligned_and_cover_the_range(a: u32, b: u32) {
            let mut next = u64::from(a.min(b));
            for (first, prefix) in split(&(a.min(b)..=a.max(b)), 32) {
                prop_assert_eq!((u64::from(first), first & !address_mask(prefix)), (next, 0));
                next += 1 << (32 - prefix);
            }
            prop_assert_eq!(next, u64::from(a.max(b)) + 1);
        }

        #[test]
        fn subtraction_leaves_the_numbers_outside_all_holes(
            holes in proptest::collection::vec((0_u32..40, 0_u32..8), 0..5),
        ) {
            let holes: Vec<_> = holes.into_iter().map(|(start, len)| start..=start + len).collect();
            let expected: Vec<u32> = (10..=30).filter(|n| !holes.iter().any(|hole| hole.contains(n))).collect();
            prop_assert_eq!(subtract(&(10..=30), holes).into_iter().flatten().collect::<Vec<_>>(), expected);
        }
    }
}
