//! A limit on a resource of which one user can take only half, so that no single user can lock out the others.
//!
//! The editor of a namespace can also act as its service accounts. These therefore count as one user, and the last
//! quarter is kept for users that hold little, so that two cannot take everything either.

use std::collections::HashMap;
use std::sync::Arc;

use corten_api::status::Status;
use parking_lot::Mutex;

use crate::identity::SERVICE_ACCOUNT_PREFIX;

pub(crate) struct Budget {
    /// The unit, for messages.
    what: &'static str,
    /// The kind of holder, for messages.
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
        let namespace = user.rsplit_once(':').filter(|_| user.starts_with(SERVICE_ACCOUNT_PREFIX));
        let user = namespace.map_or(user, |(namespace, _)| namespace);
        let (total, by_user) = &mut *self.used.lock();
        let (own, limit) = (by_user.get(user).unwrap_or(&0) + amount, self.per_user);
        let reserve = if own > limit / 2 { limit / 2 } else { 0 };
        if own > limit || *total + amount + reserve > 2 * limit {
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
    fn an_editor_and_the_service_accounts_of_the_namespace_leave_room_for_others() {
        let budget = Budget::new("things", 8);
        let users = ["system:serviceaccount:a:x", "system:serviceaccount:a:y", "editor", "system:node:n"];
        let shares = users.map(|user| std::iter::from_fn(|| budget.take(user, 1).ok()).collect::<Vec<_>>());
        assert_eq!(shares.each_ref().map(Vec::len), [8, 0, 4, 4]);
    }

    #[test]
    fn limits_apply_to_each_user_and_to_all() {
        let budget = Budget::new("things", 3);
        let shares = [("a", 2), ("a", 2), ("a", 1), ("b", 2), ("c", 2)].map(|(user, amount)| budget.take(user, amount));
        assert_eq!(shares.each_ref().map(Result::is_ok), [true, false, true, true, false]);
        drop(shares);
        assert_eq!(*budget.used.lock(), (0, HashMap::new()));
    }
}
