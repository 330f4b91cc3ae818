//! Orders the imports that the cluster has not recorded yet, as it will.

use std::collections::BTreeSet;

use crate::references::Offer;

/// Raises the pending offers above the recorded ones, whatever the clocks of their nodes said. Each offer comes with
/// whether it is pending. If one node does not say, its release has only its clock, and so all times stay.
pub(super) fn raise_pending(offers: Vec<(&mut Offer, Option<bool>)>) {
    if offers.iter().any(|(_, is_pending)| is_pending.is_none()) {
        return;
    }
    let (mut pending, recorded): (Vec<_>, Vec<_>) =
        offers.into_iter().partition(|(_, is_pending)| *is_pending == Some(true));
    // A copy of a pending import is not pending itself.
    let digests: BTreeSet<&str> = pending.iter().map(|(offer, _)| offer.digest.as_str()).collect();
    let others = recorded.iter().filter(|(offer, _)| !digests.contains(offer.digest.as_str()));
    let Some(mut highest) = others.map(|(offer, _)| offer.time).max() else { return };
    pending.sort();
    for (offer, _) in pending {
        offer.time = offer.time.max(highest.saturating_add(1));
        highest = offer.time;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pending_import_wins_even_if_its_clock_is_behind() {
        // Offers as digest, time and whether they are pending; then the winner.
        for (rows, winner) in [
            (&[("old", 90, Some(false)), ("new", 10, Some(true))][..], "new"),
            (&[("old", 90, Some(false)), ("z", 10, Some(true)), ("a", 20, Some(true))], "a"),
            (&[("first", 10, Some(true)), ("second", 20, Some(true)), ("second", 20, Some(false))], "second"),
            (&[("earlier release", 90, None), ("new", 10, Some(true))], "earlier release"),
        ] {
            let mut offers: Vec<_> = rows.iter().map(|row| Offer { time: row.1, digest: row.0.to_owned() }).collect();
            raise_pending(offers.iter_mut().zip(rows.iter().map(|row| row.2)).collect());
            assert_eq!(offers.iter().max().unwrap().digest, winner);
        }
    }
}
