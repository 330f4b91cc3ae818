//! Authorization of journal records.

use std::collections::HashMap;

use corten_journal::Header;
use corten_store::Snapshot;
use serde_json::Value;

use crate::authz::{Attributes, Authorizer, Resource};
use crate::identity::Identity;
use crate::storage;

/// The cache of decisions is cleared when it has this many.
const MAX_DECISIONS: usize = 4096;

/// The permissions of one user during one scan.
pub(super) struct Access<'a> {
    authorizer: &'a Authorizer,
    user: &'a Identity,
    snapshot: Snapshot,
    /// By group, resource, namespace, its UID and name.
    decisions: HashMap<String, bool>,
}

/// Returns the namespace by which a record is filtered and authorized. That of a Namespace is its own name.
pub(super) fn namespace<'a>(header: &Header<&'a str>) -> &'a str {
    if (header.group, header.resource) == ("", "namespaces") { header.name } else { header.namespace }
}

impl<'a> Access<'a> {
    pub(super) fn new(authorizer: &'a Authorizer, user: &'a Identity, snapshot: Snapshot) -> Self {
        Self { authorizer, user, snapshot, decisions: HashMap::new() }
    }

    /// Whether the user may read the record's object. Permissions in a namespace do not extend to an earlier namespace
    /// of the same name.
    pub(super) fn allows(&mut self, header: &Header<&str>) -> bool {
        let key = [header.group, header.resource, header.namespace, header.namespace_uid, header.name].join("/");
        if let Some(decision) = self.decisions.get(&key) {
            return *decision;
        }
        let may_read_in = |namespace| {
            let resource = Resource::new(header.group, header.resource, namespace, header.name);
            let allows = |verb| self.authorizer.allows(self.user, &Attributes::for_resource(verb, resource.clone()));
            allows("get") || allows("list")
        };
        let namespace = namespace(header);
        let is_same_namespace = || {
            let found = storage::find::<Value>(&self.snapshot, "namespaces", None, namespace).ok().flatten();
            found.is_some_and(|found| found["metadata"]["uid"] == header.namespace_uid)
        };
        let decision = may_read_in("") || (!namespace.is_empty() && may_read_in(namespace) && is_same_namespace());
        if self.decisions.len() == MAX_DECISIONS {
            self.decisions.clear();
        }
        self.decisions.insert(key, decision);
        decision
    }
}
