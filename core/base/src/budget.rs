//! A limit on a resource of which one holder can take only half, so that none can lock out the others.
//!
//! The last quarter is kept for holders that have little, so that two cannot take everything either.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// The amounts that named holders have taken. Nothing waits for it, because clients decide how long they hold theirs.
pub struct Budget {
    per_holder: usize,
    used: Mutex<Used>,
}

#[derive(Debug, Default, PartialEq)]
struct Used {
    total: usize,
    by_holder: HashMap<Arc<str>, usize>,
}

/// A part of a budget, which is released on drop.
pub struct Share {
    budget: Arc<Budget>,
    holder: Arc<str>,
    amount: usize,
}

/// The holder, or all holders together, have reached the limit.
#[derive(Debug)]
pub struct Exhausted;

impl Budget {
    /// Creates a budget of twice `per_holder` in total.
    #[must_use]
    pub fn new(per_holder: usize) -> Arc<Self> {
        Arc::new(Self { per_holder, used: Mutex::default() })
    }

    /// Returns the limit of one holder.
    #[must_use]
    pub fn per_holder(&self) -> usize {
        self.per_holder
    }

    /// Takes a share.
    pub fn take(self: &Arc<Self>, holder: &str, amount: usize) -> Result<Share, Exhausted> {
        let mut share = Share { budget: Arc::clone(self), holder: holder.into(), amount: 0 };
        share.grow(amount).map(|()| share)
    }
}

impl Share {
    /// Takes a separate share for the same holder.
    pub fn another(&self, amount: usize) -> Result<Self, Exhausted> {
        let mut share = Self { budget: Arc::clone(&self.budget), holder: Arc::clone(&self.holder), amount: 0 };
        share.grow(amount).map(|()| share)
    }

    /// Adds to this share.
    pub fn grow(&mut self, amount: usize) -> Result<(), Exhausted> {
        if amount == 0 {
            return Ok(());
        }
        let limit = self.budget.per_holder;
        let mut used = self.budget.used.lock();
        let held = used.by_holder.get(&self.holder).unwrap_or(&0) + amount;
        let reserve = if held > limit / 2 { limit / 2 } else { 0 };
        if held > limit || used.total + amount + reserve > 2 * limit {
            return Err(Exhausted);
        }
        used.total += amount;
        used.by_holder.insert(Arc::clone(&self.holder), held);
        self.amount += amount;
        Ok(())
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut used = self.budget.used.lock();
        used.total -= self.amount;
        match used.by_holder.get_mut(&self.holder) {
            Some(held) if *held > self.amount => *held -= self.amount,
            _ => drop(used.by_holder.remove(&self.holder)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_holders_leave_room_for_a_third() {
        let budget = Budget::new(8);
        let shares = ["a", "b", "c"].map(|name| std::iter::from_fn(|| budget.take(name, 1).ok()).collect::<Vec<_>>());
        assert_eq!(shares.each_ref().map(Vec::len), [8, 4, 4]);
    }

    #[test]
    fn limits_apply_to_each_holder_and_to_all() {
        let budget = Budget::new(3);
        let shares = [("a", 2), ("a", 2), ("a", 1), ("b", 2), ("c", 2)].map(|(name, amount)| budget.take(name, amount));
        assert_eq!(shares.each_ref().map(Result::is_ok), [true, false, true, true, false]);
        drop(shares);
        assert_eq!(*budget.used.lock(), Used::default());
    }
}
