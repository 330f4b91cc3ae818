//! Counts of cordoned and tainted nodes, so that filters with nothing to reject can be skipped.

use crate::model::NodeAttributes;

#[derive(Debug, Default)]
pub(crate) struct NodeCounts {
    /// Nodes that are cordoned.
    pub(crate) cordoned: usize,
    /// Nodes with taints of any effect.
    pub(crate) tainted: usize,
}

impl NodeCounts {
    pub(super) fn replace(&mut self, old: Option<&NodeAttributes>, new: Option<&NodeAttributes>) {
        let count =
            |of: fn(&NodeAttributes) -> bool| (usize::from(new.is_some_and(of)), usize::from(old.is_some_and(of)));
        let (added, removed) = count(|node| node.unschedulable);
        self.cordoned = self.cordoned + added - removed;
        let (added, removed) = count(|node| !node.taints.is_empty());
        self.tainted = self.tainted + added - removed;
    }
}
