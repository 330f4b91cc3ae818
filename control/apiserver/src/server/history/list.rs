//! Lists changes: each server's page, and their merge.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use corten_api::names::Scope;
use corten_api::status::Status;
use corten_base::{Timestamp, blocking};
use corten_journal::{Found, Gap, Header, Operation, Page};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::access::{self, Access};
use super::peers::{Action, Call};
use super::{History, Server, copies, describe, parse_query, parse_revision, reference};
use crate::authz;
use crate::http::route::Target;
use crate::identity::Identity;
use crate::storage::kinds::Kinds;

const DEFAULT_LIMIT: usize = 50;
const MAX_LIMIT: usize = 1000;
/// A server's page ends early after this many bytes of changes.
const MAX_PAGE_BYTES: usize = 4 << 20;

/// Selects changes.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Filter {
    /// The group and the plural.
    resource: Option<(String, String)>,
    namespace: Option<String>,
    name: Option<String>,
    before: Option<u64>,
    revision: Option<u64>,
    /// The UID of a namespace, and the revision of its deletion.
    deleted_with: Option<(String, u64)>,
    limit: usize,
}

/// One server's part of a response.
#[derive(Serialize, Deserialize)]
pub(super) struct LocalPage {
    pub(super) items: Vec<(u64, Value)>,
    /// Changes below this revision may be missing from `items`; 0 if there are no more.
    complete_from: u64,
    /// Revisions and messages.
    gaps: Vec<(u64, String)>,
}

impl Filter {
    pub(super) fn parse(query: &str) -> Result<Self, Status> {
        let query = parse_query(query, &["group", "resource", "namespace", "name", "limit", "before"])?;
        let text = |name| query.get(name).map(str::to_owned);
        if let (Some(group), None) = (query.get("group"), query.get("resource")) {
            return Err(Status::bad_request(format!("group={group} requires resource, such as deployments")));
        }
        let limit = query.get("limit").map_or(Ok(DEFAULT_LIMIT), |text| {
            let limit = text.parse().ok().filter(|limit| (1..=MAX_LIMIT).contains(limit));
            limit.ok_or_else(|| Status::bad_request(format!("invalid limit {text:?}: expected 1 to {MAX_LIMIT}")))
        })?;
        Ok(Self {
            resource: text("resource").map(|resource| (text("group").unwrap_or_default(), resource)),
            namespace: text("namespace"),
            name: text("name"),
            before: query.get("before").map(|text| parse_revision("before", text)).transpose()?,
            limit,
            ..Self::default()
        })
    }

    pub(super) fn revision(revision: u64) -> Self {
        Self { revision: Some(revision), limit: 1, ..Self::default() }
    }

    /// Selects the deletions that followed from that of a namespace.
    pub(super) fn deleted_with(namespace: &Header, limit: usize) -> Self {
        let deleted_with = Some((namespace.namespace_uid.clone(), namespace.revision));
        Self { namespace: Some(namespace.name.clone()), deleted_with, limit, ..Self::default() }
    }

    fn matches(&self, header: &Header<&str>) -> bool {
        self.before.is_none_or(|before| header.revision < before)
            && self.revision.is_none_or(|revision| header.revision == revision)
            && self.name.as_ref().is_none_or(|name| name == header.name)
            && self.resource.as_ref().is_none_or(|(group, plural)| group == header.group && plural == header.resource)
            && self.namespace.as_ref().is_none_or(|namespace| namespace == access::namespace(header))
            && self.deleted_with.as_ref().is_none_or(|(uid, revision)| {
                let is_edit = matches!(header.operation, Operation::Create | Operation::Update);
                uid == header.namespace_uid && header.revision > *revision && !is_edit
            })
    }

    /// Rejects a request for one object that the user may not read, whose history would otherwise look empty.
    fn authorize(&self, server: &Server, user: &Identity) -> Result<(), Status> {
        let (Some((group, plural)), Some(name)) = (&self.resource, &self.name) else { return Ok(()) };
        let kinds = server.storage().kinds();
        let Some(kind) = kinds.all().find(|kind| kind.names().group == group && kind.names().plural == plural) else {
            return Ok(());
        };
        let namespace = match (kind.scope(), &self.namespace) {
            (Scope::Namespaced, None) => return Ok(()),
            (Scope::Namespaced, Some(namespace)) => Some(namespace.as_str()),
            (Scope::Cluster, _) => (group.is_empty() && plural == "namespaces").then_some(name.as_str()),
        };
        let target = Target::object(kind, namespace, name);
        let check = |verb| authz::authorize_verb(&server.handlers.authorizer, user, verb, &target);
        check("list").or_else(|_| check("get"))
    }
}

impl History {
    pub(super) async fn list(&self, server: &Arc<Server>, user: &Identity, filter: Filter) -> Result<Value, Status> {
        filter.authorize(server, user)?;
        let (limit, before, is_one_object) = (filter.limit, filter.before, filter.name.is_some());
        let (servers, call) = (self.servers(server).await, Call { user: user.clone(), action: Action::List(filter) });
        let pages = join_all(servers.iter().map(|peer| self.call(server, peer, &call))).await;
        let (mut items, mut gaps, mut errors, mut complete_from) = (Vec::new(), Vec::new(), Vec::new(), 0);
        let has_copies = self.journal.is_ok() && copies::is_enabled(server.storage().store());
        for (peer, page) in servers.iter().zip(pages) {
            match page.and_then(|page| serde_json::from_value::<LocalPage>(page).map_err(Status::internal)) {
                Ok(page) => {
                    items.extend(page.items);
                    gaps.extend(page.gaps.into_iter().map(|(revision, message)| (revision, &peer.name, message)));
                    complete_from = complete_from.max(page.complete_from);
                }
                Err(status) if has_copies && peer.address.is_some() => {
                    let message = format!("{}; changes that it had not yet copied are missing", status.message);
                    errors.push(json!({"node": peer.name, "message": message, "gap": true}));
                }
                Err(status) => errors.push(json!({"node": peer.name, "message": status.message})),
            }
        }
        items.retain(|(revision, _)| *revision >= complete_from);
        // The time separates revisions that an external etcd issued twice.
        items.sort_by_cached_key(|(revision, item)| Reverse((*revision, item["time"].to_string())));
        items.dedup_by(|a, b| a.0 == b.0 && a.1["time"] == b.1["time"]);
        let more = complete_from > 0 || items.len() > limit;
        items.truncate(limit);
        // Only the gaps within the span of this page concern it.
        let oldest = items.last().filter(|(_, item)| more || (is_one_object && item["operation"] == "create"));
        let span = oldest.map_or(0, |(revision, _)| *revision)..before.unwrap_or(u64::MAX);
        let gaps = gaps.into_iter().filter(|(revision, ..)| *revision == u64::MAX || span.contains(revision));
        let mut reported = BTreeSet::new();
        let gaps = gaps
            .filter(|(revision, _, message)| *revision == u64::MAX || reported.insert((*revision, message.clone())));
        errors.extend(gaps.map(|(_, node, message)| json!({"node": node, "message": message, "gap": true})));
        let items: Vec<Value> = items.into_iter().map(|(_, item)| item).collect();
        Ok(json!({"items": items, "more": more, "errors": errors}))
    }

    pub(super) async fn list_local(
        &self,
        server: &Server,
        user: &Identity,
        filter: Filter,
    ) -> Result<LocalPage, Status> {
        let kinds = server.storage().kinds();
        self.scan(server, user, filter, move |page, _| render(&kinds, page)).await
    }

    /// Passes the matching changes that the user may see to `read`, on a blocking thread, and whether it met others.
    pub(super) async fn scan<T: Send + 'static>(
        &self,
        server: &Server,
        user: &Identity,
        filter: Filter,
        read: impl FnOnce(Page, bool) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let unavailable = |why| Status::failure(503, "ServiceUnavailable", why);
        let journal = self.journal.clone().map_err(unavailable)?;
        let permit = Arc::clone(&self.scans).acquire_owned().await.map_err(Status::internal)?;
        let (authorizer, user) = (Arc::clone(&server.handlers.authorizer), user.clone());
        let snapshot = server.storage().snapshot();
        let scan = move || {
            let (_permit, mut access) = (permit, Access::new(&authorizer, &user, snapshot));
            let has_hidden = Cell::new(false);
            let mut is_visible = |header: &Header<&str>| {
                let is_allowed = access.allows(header);
                has_hidden.set(has_hidden.get() || !is_allowed);
                is_allowed
            };
            journal.query(filter.limit, &mut |header| filter.matches(header) && is_visible(header), |page| {
                read(page, has_hidden.get())
            })
        };
        let result = blocking(scan).await.map_err(Status::internal)?;
        result.map_err(|error| unavailable(format!("cannot read the journal: {error}")))
    }
}

/// Returns the old and the new object of a change; null for one that it does not have.
pub(super) fn objects(found: &Found) -> Result<(Value, Value), String> {
    let read = || {
        let (old, new) = found.objects()?;
        let parse = |json: &[u8]| if json.is_empty() { Ok(Value::Null) } else { serde_json::from_slice(json) };
        std::io::Result::Ok((parse(&old)?, parse(&new)?))
    };
    read().map_err(|error| {
        format!("cannot read revision {} of {}: {error}", found.header.revision, describe(&found.header))
    })
}

fn render(kinds: &Kinds, page: Page) -> LocalPage {
    let mut gaps: Vec<_> = page.gaps.iter().map(|gap| (gap.revision, explain(gap))).collect();
    if page.damaged_bytes > 0 {
        gaps.push((
            u64::MAX,
            format!("{} bytes of the journal are damaged; their changes are missing", page.damaged_bytes),
        ));
    }
    let (mut items, mut bytes, mut last, mut more) = (Vec::new(), 0, 0, page.more);
    for found in &page.found {
        if bytes > MAX_PAGE_BYTES {
            more = true;
            break;
        }
        let header = &found.header;
        last = header.revision;
        let root = kinds.find(&header.group, &header.version, &header.resource).and_then(|kind| kind.schema());
        // A damaged change is still listed, so that it counts for paging.
        let changes = objects(found).map(|(old, new)| corten_journal::diff(root, &old, &new));
        let item = json!({
            "revision": header.revision.to_string(),
            "time": time(header),
            "user": header.user,
            "manager": header.manager,
            "operation": operation_name(header.operation),
            "object": reference(header),
            "changes": changes.map_err(|message| gaps.push((header.revision, message))).unwrap_or_default(),
        });
        bytes += item.to_string().len();
        items.push((header.revision, item));
    }
    LocalPage { items, complete_from: if more { last } else { 0 }, gaps }
}

pub(super) fn operation_name(operation: Operation) -> &'static str {
    match operation {
        Operation::Create => "create",
        Operation::Delete => "delete",
        _ => "update",
    }
}

fn time(header: &Header) -> String {
    Timestamp::from_second(header.time).unwrap_or_default().to_string()
}

pub(super) fn explain(gap: &Gap) -> String {
    let (time, object, user) = (time(gap), describe(gap), &gap.user);
    match gap.operation {
        Operation::Interrupted => {
            format!("at {time}, a write by {user} to {object} was interrupted; it may have taken effect")
        }
        Operation::Diverted => {
            format!("{object} changes very often, so some of its changes since {time} were discarded")
        }
        _ => format!("at {time}, {user}"),
    }
}
