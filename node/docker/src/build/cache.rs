//! Disk usage and pruning of the build cache and the kept contexts.

use std::sync::Arc;
use std::time::Duration;

use corten_base::Timestamp;
use corten_build::{CacheEntry, CacheKind, Prune};
use serde_json::{Value, json};

use super::{Backend, Builds, CACHE_DIR, backend, file_system_bytes};
use crate::error::{Error, Result};
use crate::http::{Request, Response, response};
use crate::time;

const FILTERS: [&str; 10] =
    ["until", "unused-for", "id", "parent", "type", "description", "inuse", "shared", "private", "mutable"];

/// A cache entry or a kept context, with BuildKit's name for its type.
pub(super) struct Record {
    pub(super) kind: &'static str,
    pub(super) entry: CacheEntry,
}

/// Selects records. The default selects all.
#[derive(Default)]
pub(super) struct Selection {
    /// Alternatives in BuildKit's syntax, each a list of conditions such as `type==regular,id~=a1`.
    pub(super) filters: Vec<String>,
    pub(super) unused_for: Duration,
    /// Pruning leaves at least this many bytes.
    pub(super) reserved_space: u64,
    /// If one of these two is set, pruning stops when both are met.
    pub(super) max_used_space: u64,
    pub(super) min_free_space: u64,
}

/// Returns the entries for `GET /system/df`.
pub(crate) async fn disk_usage(builds: &Arc<Builds>) -> Result<Vec<Value>> {
    let document = |Record { kind, entry }| {
        json!({
            "ID": entry.id,
            "Type": kind,
            "Description": entry.description,
            "InUse": entry.in_use,
            "Shared": false,
            "Size": entry.size,
            "CreatedAt": time::format(Some(entry.created)),
            "LastUsedAt": time::format(Some(entry.last_used)),
            "UsageCount": entry.usage_count,
        })
    };
    Ok(list(builds, &Selection::default()).await?.into_iter().map(document).collect())
}

/// `POST /build/prune`. All records can be pruned, so `all` makes no difference.
pub(super) async fn handle_prune(builds: &Arc<Builds>, request: Request) -> Result<Response> {
    let (filters, now) = (request.filters(&FILTERS)?, builds.config.clock.now());
    let until = filters.values("until").iter().chain(filters.values("unused-for")).map(|text| time::parse(text, now));
    let until = until.collect::<Result<Vec<Timestamp>>>()?.into_iter().min().unwrap_or(now);
    let conditions = FILTERS[2..].iter().flat_map(|name| {
        let operator = if *name == "id" { "~=" } else { "==" };
        filters.values(name).iter().map(move |value| format!("{name}{operator}{value}"))
    });
    let selection = Selection {
        filters: vec![conditions.collect::<Vec<_>>().join(",")],
        unused_for: now.duration_since(until).try_into().unwrap_or_default(),
        reserved_space: request.number("reserved-space")?.or(request.number("keep-storage")?).unwrap_or(0),
        max_used_space: request.number("max-used-space")?.unwrap_or(0),
        min_free_space: request.number("min-free-space")?.unwrap_or(0),
    };
    let removed = prune(builds, &selection).await?;
    let ids: Vec<&str> = removed.iter().map(|record| record.entry.id.as_str()).collect();
    Ok(response::json(&json!({"CachesDeleted": ids, "SpaceReclaimed": total_bytes(&removed)})))
}

/// Returns the records that match the filters and the age.
pub(super) async fn list(builds: &Builds, selection: &Selection) -> Result<Vec<Record>> {
    let (filter, now) = (Filter::parse(&selection.filters)?, builds.config.clock.now());
    let Some(backend) = existing_backend(builds).await? else { return Ok(Vec::new()) };
    let entries = backend.builder.cache_entries().await?.into_iter().map(Record::from);
    let age = |record: &Record| Duration::try_from(now.duration_since(record.entry.last_used)).unwrap_or_default();
    let records = entries.chain(backend.workspaces.list().into_iter().map(Record::of_context));
    Ok(records.filter(|record| age(record) >= selection.unused_for && filter.matches(record)).collect())
}

/// Removes the selected records that no build is using, and returns them.
pub(super) async fn prune(builds: &Builds, selection: &Selection) -> Result<Vec<Record>> {
    let candidates = list(builds, selection).await?;
    let used = total_bytes(&list(builds, &Selection::default()).await?);
    let (_, free) = file_system_bytes(&builds.config.data_dir)?;
    let ids = choose(candidates, selection.excess(used, free));
    let mut removed = Vec::new();
    if let Some(backend) = existing_backend(builds).await?.filter(|_| !ids.is_empty()) {
        removed.extend(backend.workspaces.prune(&ids).into_iter().map(Record::of_context));
        removed.extend(backend.builder.prune(Prune { ids, ..Prune::default() }).await?.into_iter().map(Record::from));
    }
    builds.events.emit_prune("builder", total_bytes(&removed));
    Ok(removed)
}

/// Opens the builder only if it has been used on this node.
async fn existing_backend(builds: &Builds) -> Result<Option<&Backend>> {
    if builds.config.data_dir.join(CACHE_DIR).exists() { backend(builds).await.map(Some) } else { Ok(None) }
}

fn total_bytes(records: &[Record]) -> u64 {
    records.iter().map(|record| record.entry.size).sum()
}

/// Returns the IDs of the least recently used records that together free `excess` bytes.
fn choose(mut records: Vec<Record>, mut excess: u64) -> Vec<String> {
    records.retain(|record| !record.entry.in_use);
    records.sort_by_key(|record| record.entry.last_used);
    let needed = records.into_iter().take_while(|record| {
        let is_needed = excess > 0;
        excess = excess.saturating_sub(record.entry.size);
        is_needed
    });
    needed.map(|record| record.entry.id).collect()
}

impl Selection {
    /// Returns the number of bytes to free.
    fn excess(&self, used: u64, free: u64) -> u64 {
        let wanted = match (self.max_used_space, self.min_free_space) {
            (0, 0) => u64::MAX,
            (0, min_free) => min_free.saturating_sub(free),
            (max_used, min_free) => used.saturating_sub(max_used).max(min_free.saturating_sub(free)),
        };
        if self.reserved_space == 0 { wanted } else { wanted.min(used.saturating_sub(self.reserved_space)) }
    }
}

/// Alternatives, of which all conditions must hold.
struct Filter(Vec<Vec<Condition>>);

struct Condition {
    field: fn(&Record) -> String,
    pattern: regex::Regex,
    is_negated: bool,
}

impl Filter {
    fn parse(filters: &[String]) -> Result<Self> {
        let condition =
            |text: &str| Condition::parse(text).ok_or_else(|| Error::bad_request(format!("invalid filter '{text}'")));
        let all = |filter: &String| filter.split(',').filter(|text| !text.is_empty()).map(condition).collect();
        filters.iter().map(all).collect::<Result<_>>().map(Self)
    }

    fn matches(&self, record: &Record) -> bool {
        let holds =
            |condition: &Condition| condition.pattern.is_match(&(condition.field)(record)) != condition.is_negated;
        self.0.is_empty() || self.0.iter().any(|conditions| conditions.iter().all(holds))
    }
}

impl Condition {
    fn parse(text: &str) -> Option<Self> {
        let (name, rest) = text.split_at(text.find(['=', '!', '~']).unwrap_or(text.len()));
        let (operator, value) = if rest.is_empty() { ("==", "") } else { rest.split_at_checked(2)? };
        // A boolean field without a value must be true.
        let value = Some(value.trim_matches('"')).filter(|value| !value.is_empty()).unwrap_or("true");
        let field: fn(&Record) -> String = match name {
            "id" => |record| record.entry.id.clone(),
            "type" => |record| record.kind.to_owned(),
            "description" => |record| record.entry.description.clone(),
            "inuse" => |record| record.entry.in_use.to_string(),
            "mutable" => |record| record.is_mutable().to_string(),
            "parent" | "parents" => |_| String::new(),
            "shared" => |_| false.to_string(),
            "private" => |_| true.to_string(),
            _ => return None,
        };
        let pattern = match operator {
            "~=" => value.to_owned(),
            "==" | "!=" => format!("^{}$", regex::escape(value)),
            _ => return None,
        };
        Some(Self { field, pattern: regex::Regex::new(&pattern).ok()?, is_negated: operator == "!=" })
    }
}

impl Record {
    fn of_context(entry: CacheEntry) -> Self {
        Self { kind: "source.local", entry }
    }

    pub(super) fn is_mutable(&self) -> bool {
        self.entry.kind == CacheKind::Mount
    }
}

impl From<CacheEntry> for Record {
    fn from(entry: CacheEntry) -> Self {
        Self { kind: if entry.kind == CacheKind::Mount { "exec.cachemount" } else { "regular" }, entry }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(id: &str, size: u64, last_used: i64, in_use: bool) -> Record {
        let (id, description, last_used) = (id.to_owned(), String::new(), Timestamp::from_second(last_used).unwrap());
        let kind = CacheKind::Layer;
        CacheEntry { id, kind, description, size, created: last_used, last_used, usage_count: 1, in_use }.into()
    }

    #[test]
    fn pruning_stops_at_the_requested_size() {
        for (reserved_space, max_used_space, min_free_space, expected) in [
            (0, 0, 0, "old new empty"),
            (20, 0, 0, "old"),
            (30, 0, 0, ""),
            (0, 19, 0, "old new"),
            (0, 0, 105, "old"),
            (25, 1, 0, "old"),
        ] {
            let records = [("new", 10, 3, false), ("busy", 10, 1, true), ("old", 10, 2, false), ("empty", 0, 4, false)];
            let records = records.map(|(id, size, last_used, in_use)| record(id, size, last_used, in_use));
            let selection = Selection { reserved_space, max_used_space, min_free_space, ..Selection::default() };
            assert_eq!(choose(records.into(), selection.excess(30, 100)).join(" "), expected);
        }
    }

    #[test]
    fn filters_use_the_syntax_of_buildkit() {
        for (text, expected) in [
            ("", Some(true)),
            ("type==regular,id~=^a", Some(true)),
            ("type!=regular", Some(false)),
            ("id==a", Some(false)),
            ("inuse", Some(false)),
            ("private==\"\"", Some(true)),
            ("colour==red", None),
            ("id=", None),
        ] {
            let filter = Filter::parse(&[text.to_owned()]).ok();
            assert_eq!(filter.map(|filter| filter.matches(&record("ab", 1, 1, false))), expected, "{text}");
        }
    }
}
