//! The limits on the commands that run at once.

use std::sync::{Arc, Weak};

use corten_api::status::Status;
use parking_lot::Mutex;

const MAX_COMMANDS: usize = 8;
/// A page lists the variables while a change runs.
const MAX_COMMANDS_PER_USER: usize = 3;

/// The user of each running command.
#[derive(Default)]
pub(crate) struct Slots(Mutex<Vec<Weak<str>>>);

impl Slots {
    /// Returns a slot, which is free again when it is dropped.
    pub(crate) fn take(&self, user: &str) -> Result<Arc<str>, Status> {
        let mut users = self.0.lock();
        users.retain(|user| user.strong_count() > 0);
        let own = users.iter().filter_map(Weak::upgrade).filter(|other| **other == *user).count();
        if users.len() >= MAX_COMMANDS || own >= MAX_COMMANDS_PER_USER {
            let message = format!("{} commands are running, {own} of them yours: try again later", users.len());
            return Err(Status::failure(429, "TooManyRequests", message));
        }
        let slot = Arc::from(user);
        users.push(Arc::downgrade(&slot));
        Ok(slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_user_cannot_take_every_slot() {
        let slots = Slots::default();
        let take_all = |user| Vec::from_iter(std::iter::from_fn(|| slots.take(user).ok()).take(100));
        let taken = ["a", "b", "c"].map(take_all);
        assert_eq!(taken.each_ref().map(Vec::len), [3, 3, 2]);
        drop(taken);
        assert_eq!(take_all("a").len(), 3);
    }
}
