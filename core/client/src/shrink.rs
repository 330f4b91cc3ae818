//! Hash tables keep their peak capacity. Those that mirror the cluster's objects must give it back.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};

/// Shrinks a table that is mostly empty. Call it after a removal; its amortized cost is constant.
pub fn shrink_if_sparse<K: Eq + Hash, V, S: BuildHasher>(map: &mut HashMap<K, V, S>) {
    const MIN_LENGTH: usize = 16;
    // A no-op unless the table has room for about eight times its entries.
    map.shrink_to(4 * map.len().max(MIN_LENGTH));
}
