//! The copies of assets, bounded by bytes. Pure.
//!
//! It is not a cache: a copy is used only after a release other than its own has failed to serve the asset.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use corten_routes::Table;
use http::Response;
use tokio::time::Instant;

/// Time for which a copy outlasts the pods of its release.
const RETENTION: Duration = Duration::from_hours(1);
/// The limit for one Service, which bounds the search for the entry to evict.
const MAX_ENTRIES: usize = 4096;
/// The memory of an entry and of a header, without their text.
const ENTRY_BYTES: usize = 512;
const HEADER_BYTES: usize = 128;

pub(super) struct Copies {
    max_bytes: usize,
    services: HashMap<String, Entries>,
}

#[derive(Default)]
struct Entries {
    bytes: usize,
    by_key: HashMap<String, Entry>,
}

struct Entry {
    release: String,
    /// When the last pod of that release left.
    retired: Option<Instant>,
    used: Instant,
    /// `None` until it is fetched. If it stays so, the release is not asked again.
    response: Option<Response<Bytes>>,
}

impl Copies {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { max_bytes, services: HashMap::new() }
    }

    /// Records that a release has served an asset. Returns whether the caller should fetch it and call [`Self::fill`].
    pub(super) fn reserve(&mut self, service: &str, key: &str, release: &str, now: Instant) -> bool {
        let known = self.services.get_mut(service).and_then(|entries| entries.by_key.get_mut(key));
        if let Some(entry) = known.filter(|entry| entry.retired.is_none()) {
            entry.used = now;
            return false;
        }
        self.insert(service, key, Entry { release: release.to_owned(), retired: None, used: now, response: None });
        true
    }

    /// Stores a response, unless its reservation is gone.
    pub(super) fn fill(&mut self, service: &str, key: &str, release: &str, response: Response<Bytes>) {
        let is_reserved = |entries: &&mut Entries| entries.by_key.get(key).is_some_and(|it| it.release == release);
        if let Some(entry) = self.services.get_mut(service).filter(is_reserved).and_then(|it| it.remove(key)) {
            self.insert(service, key, Entry { response: Some(response), ..entry });
        }
    }

    /// Returns the copy of an asset that the release `lacking` does not have.
    pub(super) fn find(
        &mut self,
        service: &str,
        key: &str,
        lacking: Option<&str>,
        now: Instant,
    ) -> Option<Response<Bytes>> {
        let entries = self.services.get_mut(service)?;
        let entry = entries.by_key.get_mut(key)?;
        // If the release that had the file lacks it now, it was deleted on purpose.
        if lacking == Some(&entry.release) || entry.is_expired(now) {
            entries.remove(key);
            return None;
        }
        entry.used = now;
        entry.response.clone()
    }

    /// Starts the retention of the releases that have left the table, and forgets the Services that have.
    pub(super) fn record_changes(&mut self, old: &Table, new: &Table, now: Instant) {
        self.services.retain(|name, entries| {
            let Some(service) = new.compose.get(name.as_str()) else { return false };
            if old.compose.get(name.as_str()) != Some(service) {
                entries.by_key.retain(|_, entry| !entry.is_expired(now));
                for entry in entries.by_key.values_mut() {
                    let has_left = !service.releases.contains_key(&entry.release);
                    entry.retired = has_left.then(|| entry.retired.unwrap_or(now));
                }
                entries.bytes = entries.by_key.iter().map(|(key, entry)| entry.size(key)).sum();
            }
            true
        });
    }

    /// Makes room at the expense of the largest Service, so that one project cannot displace the copies of all others.
    fn insert(&mut self, service: &str, key: &str, entry: Entry) {
        let entries = self.services.entry(service.to_owned()).or_default();
        entries.remove(key);
        if entries.by_key.len() == MAX_ENTRIES {
            entries.evict();
        }
        entries.bytes += entry.size(key);
        entries.by_key.insert(key.to_owned(), entry);
        while self.services.values().map(|entries| entries.bytes).sum::<usize>() > self.max_bytes
            && let Some(largest) = self.services.values_mut().max_by_key(|entries| entries.bytes)
        {
            largest.evict();
        }
    }
}

impl Entries {
    fn remove(&mut self, key: &str) -> Option<Entry> {
        self.by_key.remove(key).inspect(|entry| self.bytes -= entry.size(key))
    }

    /// Removes the entry that was used least recently.
    fn evict(&mut self) {
        if let Some(key) = self.by_key.iter().min_by_key(|(_, entry)| entry.used).map(|(key, _)| key.clone()) {
            self.remove(&key);
        }
    }
}

impl Entry {
    fn is_expired(&self, now: Instant) -> bool {
        self.retired.is_some_and(|retired| now >= retired + RETENTION)
    }

    fn size(&self, key: &str) -> usize {
        let headers = self.response.iter().flat_map(Response::headers);
        let headers: usize = headers.map(|(name, value)| HEADER_BYTES + name.as_str().len() + value.len()).sum();
        let body = self.response.as_ref().map_or(0, |response| response.body().len());
        ENTRY_BYTES + key.len() + self.release.len() + headers + body
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use corten_routes::ComposeService;

    use super::*;

    fn store(copies: &mut Copies, service: &str, key: &str, bytes: usize, now: Instant) {
        assert!(copies.reserve(service, key, "old", now));
        copies.fill(service, key, "old", Response::new(vec![0; bytes].into()));
    }

    fn serving(release: &str) -> Table {
        let service = ComposeService { releases: [(release.to_owned(), vec![])].into(), ..ComposeService::default() };
        Table { compose: [("web".into(), Arc::new(service))].into(), ..Table::default() }
    }

    #[test]
    fn a_copy_outlasts_its_release_by_the_retention() {
        let (mut copies, start) = (Copies::new(1 << 20), Instant::now());
        for key in ["replaced", "deleted", "unchanged"] {
            store(&mut copies, "web", key, 1, start);
        }
        assert!(!copies.reserve("web", "unchanged", "old", start));
        assert!(copies.find("web", "deleted", Some("old"), start).is_none());

        let update = start + 2 * RETENTION;
        copies.record_changes(&serving("old"), &serving("new"), update);
        assert!(copies.reserve("web", "unchanged", "new", update));
        assert!(copies.find("web", "deleted", Some("new"), update).is_none());
        assert!(copies.find("web", "replaced", Some("new"), update + RETENTION / 2).is_some());
        assert!(copies.find("web", "replaced", Some("new"), update + RETENTION).is_none());

        copies.record_changes(&serving("new"), &Table::default(), update);
        copies.fill("web", "unchanged", "new", Response::default());
        assert_eq!(copies.services.len(), 0);
    }

    #[test]
    fn the_largest_service_loses_its_least_recently_used_copies() {
        let (mut copies, start) = (Copies::new(100_000), Instant::now());
        store(&mut copies, "small", "a", 10_000, start);
        for (key, seconds) in ["a", "b", "c", "d"].into_iter().zip(1..) {
            store(&mut copies, "large", key, 40_000, start + Duration::from_secs(seconds));
        }
        let kept = [("small", "a"), ("large", "a"), ("large", "b"), ("large", "c"), ("large", "d")]
            .map(|(service, key)| copies.find(service, key, None, start).is_some());
        assert_eq!(kept, [true, false, false, true, true]);
    }
}
