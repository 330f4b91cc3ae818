//! Decides what to do with an object, given the state of its owners.

use corten_api::meta::OwnerReference;
use kube::api::PropagationPolicy;

use super::{FOREGROUND, ORPHAN};

/// State of an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnerState {
    /// It exists, or its absence cannot be confirmed.
    Present,
    /// It exists but is not in the graph yet.
    Unobserved,
    /// It is in foreground deletion, waiting for its dependents.
    Waiting,
    Absent,
}

impl OwnerState {
    pub(super) fn is_live(self) -> bool {
        matches!(self, Self::Present | Self::Unobserved)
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
pub(super) enum Action {
    /// Replace its owner references.
    SetOwners(Vec<OwnerReference>),
    Delete(PropagationPolicy),
}

/// Plans for an object with at least one absent or waiting owner.
pub(super) fn plan(owners: &[(&OwnerReference, OwnerState)], finalizers: &[String], dependents: Dependents) -> Action {
    let live: Vec<_> = owners.iter().filter(|(_, state)| state.is_live()).map(|(owner, _)| (*owner).clone()).collect();
    if !live.is_empty() {
        // Drop the other references; a waiting owner would wait forever for an object that another owner keeps.
        return Action::SetOwners(live);
    }
    let is_awaited = owners.iter().any(|(_, state)| *state == OwnerState::Waiting);
    let blocks = owners.iter().any(|(owner, _)| owner.block_owner_deletion == Some(true));
    let has = |finalizer: &str| finalizers.iter().any(|existing| existing == finalizer);
    match dependents {
        // Break a possible cycle by unblocking the owners. The next reconcile deletes the object.
        Dependents::Waiting if is_awaited && blocks => {
            let unblocked =
                |owner: &OwnerReference| OwnerReference { block_owner_deletion: Some(false), ..owner.clone() };
            Action::SetOwners(owners.iter().map(|(owner, _)| unblocked(owner)).collect())
        }
        // Foreground deletion cascades to the dependents of dependents.
        Dependents::Living | Dependents::Waiting if is_awaited => Action::Delete(PropagationPolicy::Foreground),
        // Any other policy would remove the finalizer that records the object's own policy.
        _ if has(ORPHAN) => Action::Delete(PropagationPolicy::Orphan),
        _ if has(FOREGROUND) => Action::Delete(PropagationPolicy::Foreground),
        _ => Action::Delete(PropagationPolicy::Background),
    }
}

#[cfg(test)]
mod tests {
    use super::OwnerState::{Absent, Present, Unobserved, Waiting};
    use super::*;

    #[test]
    fn object_is_deleted_with_its_last_owner_using_the_right_policy() {
        let owner = |name: &str, blocks| OwnerReference {
            name: name.to_owned(),
            block_owner_deletion: Some(blocks),
            ..OwnerReference::default()
        };
        let (a, b, unblocked) = (&owner("a", true), &owner("b", true), &owner("a", false));
        let owned = |by: &OwnerReference| Action::SetOwners(vec![by.clone()]);
        for (owners, finalizer, dependents, expected) in [
            (vec![(a, Absent), (b, Present)], "", Dependents::None, owned(b)),
            (vec![(a, Unobserved), (b, Waiting)], "", Dependents::Living, owned(a)),
            (vec![(a, Absent)], "", Dependents::Waiting, Action::Delete(PropagationPolicy::Background)),
            (vec![(a, Absent)], ORPHAN, Dependents::Living, Action::Delete(PropagationPolicy::Orphan)),
            (vec![(a, Absent)], FOREGROUND, Dependents::Living, Action::Delete(PropagationPolicy::Foreground)),
            (vec![(a, Waiting)], "", Dependents::None, Action::Delete(PropagationPolicy::Background)),
            (vec![(a, Absent), (b, Waiting)], "", Dependents::Living, Action::Delete(PropagationPolicy::Foreground)),
            (vec![(a, Waiting)], "", Dependents::Waiting, owned(unblocked)),
            (vec![(unblocked, Waiting)], "", Dependents::Waiting, Action::Delete(PropagationPolicy::Foreground)),
        ] {
            let action = plan(&owners, &[finalizer.to_owned()], dependents);
            assert_eq!(format!("{action:?}"), format!("{expected:?}"), "{owners:?} {finalizer} {dependents:?}");
        }
    }
}
