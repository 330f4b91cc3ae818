//! Decides whether a plan waits for the Secrets that it names. Pure.

use std::collections::{HashMap, HashSet};

use corten_client::Key;

/// More than a renewal of certificates needs, which changes Secrets while others are being read.
const MAX_ROUNDS: usize = 8;

/// For each namespace, the number of consecutive plans for which its Secrets had to be read.
#[derive(Default)]
pub(crate) struct FetchRounds(HashMap<String, usize>);

impl FetchRounds {
    /// A namespace that keeps naming or changing Secrets goes without them, so that it delays no other's routes.
    pub(crate) fn must_wait_for(&self, unknown: &HashSet<Key>) -> bool {
        unknown.iter().any(|key| self.0.get(&key.namespace).is_none_or(|rounds| *rounds < MAX_ROUNDS))
    }

    /// Records that all of a plan's unknown Secrets were read.
    pub(crate) fn record(&mut self, fetched: &HashSet<Key>) {
        let next = |key: &Key| (key.namespace.clone(), self.0.get(&key.namespace).map_or(1, |rounds| rounds + 1));
        self.0 = fetched.iter().map(next).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_namespace_that_never_settles_is_not_waited_for() {
        let of = |namespaces: &[&str]| namespaces.iter().map(|namespace| Key::new(*namespace, "s")).collect();
        let mut rounds = FetchRounds::default();
        for _ in 0..MAX_ROUNDS {
            assert!(rounds.must_wait_for(&of(&["busy"])));
            rounds.record(&of(&["busy"]));
        }
        assert!(!rounds.must_wait_for(&of(&["busy"])) && rounds.must_wait_for(&of(&["busy", "other"])));
        rounds.record(&of(&[]));
        assert!(rounds.must_wait_for(&of(&["busy"])) && !rounds.must_wait_for(&of(&[])));
    }
}
