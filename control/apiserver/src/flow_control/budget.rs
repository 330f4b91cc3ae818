//! A limit on a resource of which one user can take only half, so that no single user can lock out the others.

use std::collections::HashMap;
use std::sync::Arc;

use corten_api::status::Status;
use parking_lot::Mutex;

pub(crate) struct Budget {
    /// The unit, for messages.
    what: &'static str,
    /// What counts as a user, for messages.
    holder: &'static str,
    pub(crate) per_user: usize,
    /// In total, and by user.
    used: Mutex<(usize, HashMap<String, usize>)>,
}

/// A share of a budget, which is released on drop.
pub(crate) struct Share {
    budget: Arc<Budget>,
    user: String,
    amount: usize,
}

impl Budget {
    pub(crate) fn new(what: &'static str, per_user: usize) -> Arc<Self> {
        Arc::new(Self { what, holder: "user", per_user, used: Mutex::default() })
    }

    /// A budget whose users are namespaces.
    pub(crate) fn per_namespace(what: &'static str, per_user: usize) -> Arc<Self> {
        Arc::new(Self { what, holder: "namespace", per_user, used: Mutex::default() })
    }

    /// Takes a share or fails with 429. It does not wait, because clients decide how long they hold theirs.
    pub(crate) fn take(self: &Arc<Self>, user: &str, amount: usize) -> Result<Share, Status> {
        let (total, by_user) = &mut *self.used.lock();
        let (own, limit) = (by_user.get(user).unwrap_or(&0) + amount, self.per_user);
        if own > limit || *total + amount > 2 * limit {
            let message = format!(
                "Too many {}: the limit is {limit} for a {} and twice that for all. Try again later.",
                self.what, self.holder
            );
            return Err(Status::failure(429, "TooManyRequests", message));
        }
        *total += amount;
        by_user.insert(user.to_owned(), own);
        Ok(Share { budget: Arc::clone(self), user: user.to_owned(), amount })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let (total, by_user) = &mut *self.budget.used.lock();
        *total -= self.amount;
        match by_user.get_mut(&self.user) {
            Some(own) if *own > self.amount => *own -= self.amount,
            _ => drop(by_user.remove(&self.user)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_apply_to_each_user_and_to_all() {
        let budget = Budget::new("things", 3);
        let shares = [("a", 2), ("a", 2), ("a", 1), ("b", 2), ("c", 2)].map(|(user, amount)| budget.take(user, amount));
        assert_eq!(shares.each_ref().map(Result::is_ok), [true, false, true, true, false]);
        drop(shares);
        assert_eq!(*budget.used.lock(), (0, HashMap::new()));
    }
}
