//! Counts of cordoned and tainted nodes, so that filters with nothing to reject can be skipped.

use crate::model::NodeFacts;

#[derive(Debug, Default)]
pub(crate) struct Census {
    /// Nodes that are cordoned.
    pub(crate) cordoned: usize,
    /// Nodes with taints of any effect.
    pub(crate) tainted: usize,
}

impl Census {
    pub(super) fn replace(&mut self, old: Option<&NodeFacts>, new: Option<&NodeFacts>) {
        let count = |of: fn(&NodeFacts) -> bool| (usize::from(new.is_some_and(of)), usize::from(old.is_some_and(of)));
        let (comes, goes) = count(|node| node.unschedulable);
        self.cordoned = self.cordoned + comes - goes;
        let (comes, goes) = count(|node| !node.taints.is_empty());
        self.tainted = self.tainted + comes - goes;
    }
}
