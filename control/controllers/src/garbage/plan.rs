//! Decides what to do with an object, given the state of its owners.

use corten_api::meta::OwnerReference;
use kube::api::PropagationPolicy;

use super::{FOREGROUND, ORPHAN};

/// State of an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    /// It exists, or its absence cannot be confirmed.
    Kept,
    /// It exists but is not in the graph yet.
    Unseen,
    /// It is in foreground deletion, waiting for its dependents.
    Waiting,
    Gone,
}

impl Owner {
    pub(super) fn stays(self) -> bool {
        matches!(self, Self::Kept | Self::Unseen)
    }
}

/// State of an object's dependents; the maximum over all of them applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Dependents {
    None,
    Living,
    /// At least one is waiting for its own dependents.
    Waiting,
}

/// Action to take on an object.
#[derive(Debug)]
pub(super) enum Fate {
    /// Replace its owner references.
    Owned(Vec<OwnerReference>),
    Deleted(PropagationPolicy),
}

/// Plans for an object with at least one absent or waiting owner.
pub(super) fn plan(owners: &[(&OwnerReference, Owner)], finalizers: &[String], dependents: Dependents) -> Fate {
    let staying: Vec<_> = owners.iter().filter(|(_, is)| is.stays()).map(|(owner, _)| (*owner).clone()).collect();
    if !staying.is_empty() {
        // Drop the other references; a waiting owner would wait forever for an object that another owner keeps.
        return Fate::Owned(staying);
    }
    let is_awaited = owners.iter().any(|(_, is)| *is == Owner::Waiting);
    let blocks = owners.iter().any(|(owner, _)| owner.block_owner_deletion == Some(true));
    let has = |finalizer: &str| finalizers.iter().any(|own| own == finalizer);
    match dependents {
        // Break a possible cycle by unblocking the owners. The next reconcile deletes the object.
        Dependents::Waiting if is_awaited && blocks => {
            let freed = |owner: &OwnerReference| OwnerReference { block_owner_deletion: Some(false), ..owner.clone() };
            Fate::Owned(owners.iter().map(|(owner, _)| freed(owner)).collect())
        }
        // Foreground deletion cascades to the dependents of dependents.
        Dependents::Living | Dependents::Waiting if is_awaited => Fate::Deleted(PropagationPolicy::Foreground),
        // Any other policy would remove the finalizer that records the object's own policy.
        _ if has(ORPHAN) => Fate::Deleted(PropagationPolicy::Orphan),
        _ if has(FOREGROUND) => Fate::Deleted(PropagationPolicy::Foreground),
        _ => Fate::Deleted(PropagationPolicy::Background),
    }
}

#[cfg(test)]
mod tests {
    use super::Owner::{Gone, Kept, Unseen, Waiting};
    use super::*;

    #[test]
    fn an_object_goes_with_its_last_owner_and_in_the_way_that_was_asked_for() {
        let owner = |name: &str, blocks| OwnerReference {
            name: name.to_owned(),
            block_owner_deletion: Some(blocks),
            ..OwnerReference::default()
        };
        let (a, b, freed) = (&owner("a", true), &owner("b", true), &owner("a", false));
        let owned = |by: &OwnerReference| Fate::Owned(vec![by.clone()]);
        for (owners, finalizer, dependents, expected) in [
            (vec![(a, Gone), (b, Kept)], "", Dependents::None, owned(b)),
            (vec![(a, Unseen), (b, Waiting)], "", Dependents::Living, owned(a)),
            (vec![(a, Gone)], "", Dependents::Waiting, Fate::Deleted(PropagationPolicy::Background)),
            (vec![(a, Gone)], ORPHAN, Dependents::Living, Fate::Deleted(PropagationPolicy::Orphan)),
            (vec![(a, Gone)], FOREGROUND, Dependents::Living, Fate::Deleted(PropagationPolicy::Foreground)),
            (vec![(a, Waiting)], "", Dependents::None, Fate::Deleted(PropagationPolicy::Background)),
            (vec![(a, Gone), (b, Waiting)], "", Dependents::Living, Fate::Deleted(PropagationPolicy::Foreground)),
            (vec![(a, Waiting)], "", Dependents::Waiting, owned(freed)),
            (vec![(freed, Waiting)], "", Dependents::Waiting, Fate::Deleted(PropagationPolicy::Foreground)),
        ] {
            let fate = plan(&owners, &[finalizer.to_owned()], dependents);
            assert_eq!(format!("{fate:?}"), format!("{expected:?}"), "{owners:?} {finalizer} {dependents:?}");
        }
    }
}
