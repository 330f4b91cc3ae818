//! Records. The order of the fields and variants of a [`Header`] is part of the file format.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The kind of event that a record reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// The object was created.
    #[default]
    Create,
    /// The object was changed.
    Update,
    /// The object was deleted, or marked for deletion.
    Delete,
    /// A write to the object ended without a result, and may have taken effect after the revision.
    Interrupted,
    /// The object used up its allowance: from this revision on, its records are in the ring for frequent changes.
    Diverted,
    /// Records of any object are missing up to the revision. The header's `user` holds the explanation.
    Lost,
}

/// The part of a record that queries filter on. `S` is `&str` while a block is scanned.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header<S = String> {
    /// The operation.
    pub operation: Operation,
    /// The store's revision of the write.
    pub revision: u64,
    /// Seconds since the Unix epoch.
    pub time: i64,
    /// The authenticated user.
    pub user: S,
    /// The field manager.
    pub manager: S,
    /// The API group; empty for the core group.
    pub group: S,
    /// The API version of the record's objects.
    pub version: S,
    /// The kind.
    pub kind: S,
    /// The plural name of the resource.
    pub resource: S,
    /// Empty for a cluster-scoped object.
    pub namespace: S,
    /// The object's name.
    pub name: S,
    /// The UID that the namespace had. [`crate::Journal::append`] takes it from [`Record::namespace`].
    pub namespace_uid: S,
}

/// A change of one object.
#[derive(Clone, Debug, Default)]
pub struct Record {
    /// The user, object and time of the change.
    pub header: Header,
    /// The object before the change, as JSON; empty for a creation.
    pub old: Bytes,
    /// The object after the change, as JSON; empty for a deletion.
    pub new: Bytes,
    /// The Namespace that the object is in, as JSON; empty if there is none.
    pub namespace: Bytes,
}

impl Record {
    /// Returns about how much memory the record holds.
    pub(crate) fn size(&self) -> usize {
        const OVERHEAD: usize = 512;
        OVERHEAD + self.header.user.len() + self.old.len() + self.new.len()
    }

    pub(crate) fn lost(revision: u64, time: i64, explanation: String) -> Self {
        let header = Header { operation: Operation::Lost, revision, time, user: explanation, ..Header::default() };
        Self { header, ..Self::default() }
    }
}

impl Header<&str> {
    pub(crate) fn owned(&self) -> Header {
        Header {
            operation: self.operation,
            revision: self.revision,
            time: self.time,
            user: self.user.to_owned(),
            manager: self.manager.to_owned(),
            group: self.group.to_owned(),
            version: self.version.to_owned(),
            kind: self.kind.to_owned(),
            resource: self.resource.to_owned(),
            namespace: self.namespace.to_owned(),
            name: self.name.to_owned(),
            namespace_uid: self.namespace_uid.to_owned(),
        }
    }
}
