//! Limits on requests in flight, by user or namespace.
//!
//! The editor of a namespace can also act as its service accounts. These therefore count as one user.

use std::sync::Arc;

use corten_api::status::Status;
use corten_base::budget::{self, Exhausted};

use crate::identity::SERVICE_ACCOUNT_PREFIX;
pub(crate) use corten_base::budget::Share;

pub(crate) struct Budget {
    /// The unit, for messages.
    what: &'static str,
    /// The kind of holder, for messages.
    holder: &'static str,
    shares: Arc<budget::Budget>,
}

impl Budget {
    pub(crate) fn new(what: &'static str, per_user: usize) -> Self {
        Self { what, holder: "user", shares: budget::Budget::new(per_user) }
    }

    /// A budget whose users are namespaces.
    pub(crate) fn per_namespace(what: &'static str, per_user: usize) -> Self {
        Self { holder: "namespace", ..Self::new(what, per_user) }
    }

    pub(crate) fn per_user(&self) -> usize {
        self.shares.per_holder()
    }

    /// Takes a share or fails with 429.
    pub(crate) fn take(&self, user: &str, amount: usize) -> Result<Share, Status> {
        let namespace = user.rsplit_once(':').filter(|_| user.starts_with(SERVICE_ACCOUNT_PREFIX));
        let user = namespace.map_or(user, |(namespace, _)| namespace);
        self.shares.take(user, amount).map_err(|Exhausted| {
            let message = format!(
                "Too many {}: the limit is {} for a {} and twice that for all. Try again later.",
                self.what,
                self.per_user(),
                self.holder
            );
            Status::failure(429, "TooManyRequests", message)
        })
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
}
