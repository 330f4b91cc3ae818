//! Routes commits to the watchers that they concern, so that the cost of a commit does not grow with all watches.
//!
//! A topic is a key prefix that ends with a slash, a whole key, or a tag within a resource. It lists its latest
//! revisions, so that a watcher need not scan the history.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::model::{Event, Revision};

/// Revisions listed per topic. A watcher that lags further scans the history.
const MAX_REVISIONS: usize = 256;

/// Returns the tags of a value. All watches of a resource must use the same function.
pub type Tagger = fn(&[u8]) -> Vec<&[u8]>;

/// The changes that a watcher needs among those under its prefix. It may receive others too.
#[derive(Clone, Copy, Debug)]
pub enum Interest<'a> {
    /// All of them.
    Prefix,
    /// Those of the key that equals the prefix.
    Key,
    /// Those whose old or new value has this tag.
    Tag(Tagger, &'a [u8]),
}

/// Returns a key up to and including its third slash, such as `/registry/pods/`, or `None` if it has fewer.
pub(crate) fn resource_prefix(key: &[u8]) -> Option<&[u8]> {
    directories(key).next()
}

/// Returns the resource prefix of a key, and the two below it.
fn directories(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    key.iter().enumerate().filter(|(_, byte)| **byte == b'/').skip(2).take(3).map(|(at, _)| &key[..=at])
}

fn tag_name(resource: &[u8], tag: &[u8]) -> Vec<u8> {
    [resource, b"\0", tag].concat()
}

#[derive(Debug)]
pub(crate) struct Topic {
    name: Box<[u8]>,
    recent: Mutex<Recent>,
    pub(crate) changed: Notify,
}

#[derive(Debug)]
struct Recent {
    /// `revisions` has all changes after this revision.
    complete_after: Revision,
    revisions: VecDeque<Revision>,
}

impl Topic {
    /// Returns the revision up to which nothing has changed since `position`, as far as is known here.
    pub(crate) fn unchanged_until(&self, position: Revision, newest: Revision) -> Revision {
        let Recent { complete_after, revisions } = &*self.recent.lock();
        if position < *complete_after {
            return position;
        }
        let next = revisions.get(revisions.partition_point(|revision| *revision <= position));
        next.map_or(newest.max(position), |next| next - 1)
    }

    /// Adds a change, and returns the revision of the one before it.
    fn record(&self, revision: Revision) -> Revision {
        let Recent { complete_after, revisions } = &mut *self.recent.lock();
        let last = revisions.back().copied().unwrap_or(*complete_after);
        if last < revision {
            if revisions.len() == MAX_REVISIONS {
                *complete_after = revisions.pop_front().unwrap_or(last);
            }
            revisions.push_back(revision);
        }
        last
    }
}

/// The topics that have watchers.
#[derive(Debug, Default)]
pub(crate) struct Topics {
    /// With the number of watchers.
    by_name: HashMap<Box<[u8]>, (Arc<Topic>, usize)>,
    taggers: HashMap<Box<[u8]>, Tagger>,
}

impl Topics {
    /// Adds a watcher. `revision` is the current one.
    pub(crate) fn subscribe(&mut self, prefix: &[u8], interest: Interest<'_>, revision: Revision) -> Arc<Topic> {
        let name = match (interest, resource_prefix(prefix)) {
            (Interest::Key, _) => prefix.into(),
            (Interest::Tag(tagger, tag), Some(resource)) => {
                self.taggers.insert(resource.into(), tagger);
                tag_name(resource, tag).into()
            }
            _ => directories(prefix).last().unwrap_or_default().into(),
        };
        let (topic, watchers) = self.by_name.entry(name).or_insert_with_key(|name| {
            let recent = Mutex::new(Recent { complete_after: revision, revisions: VecDeque::new() });
            (Arc::new(Topic { name: name.clone(), recent, changed: Notify::new() }), 0)
        });
        *watchers += 1;
        Arc::clone(topic)
    }

    pub(crate) fn unsubscribe(&mut self, topic: &Topic) {
        match self.by_name.get_mut(&topic.name) {
            Some((_, watchers @ 2..)) => *watchers -= 1,
            _ => drop(self.by_name.remove(&topic.name)),
        }
    }

    /// Records the commits after revision `before`, and returns the topics that they changed.
    pub(crate) fn record(&self, before: Revision, commits: &[Arc<[Event]>]) -> Vec<Arc<Topic>> {
        let mut changed = Vec::new();
        for event in commits.iter().flat_map(|events| events.iter()) {
            let mut record = |name: &[u8]| {
                if let Some((topic, _)) = self.by_name.get(name)
                    && topic.record(event.revision) <= before
                {
                    changed.push(Arc::clone(topic));
                }
            };
            directories(&event.key).chain([b"", &event.key[..]]).for_each(&mut record);
            if let Some((resource, tagger)) = resource_prefix(&event.key).and_then(|it| self.taggers.get_key_value(it))
            {
                let tags = event.entry.iter().chain(&event.previous).flat_map(|entry| tagger(&entry.value));
                tags.for_each(|tag| record(&tag_name(resource, tag)));
            }
        }
        changed
    }

    /// Records that the changes up to `revision` are unknown, and wakes all watchers.
    pub(crate) fn reset(&self, revision: Revision) {
        for (topic, _) in self.by_name.values() {
            *topic.recent.lock() = Recent { complete_after: revision, revisions: VecDeque::new() };
            topic.changed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_lasts_as_long_as_its_watchers() {
        let mut topics = Topics::default();
        let mut subscribe = |prefix: &str| topics.subscribe(prefix.as_bytes(), Interest::Prefix, 1);
        let all = ["/registry/pods/a/", "/registry/pods/a/x", "/registry/pods"].map(&mut subscribe);
        assert_eq!(all.each_ref().map(|topic| &*topic.name), [&b"/registry/pods/a/"[..], b"/registry/pods/a/", b""]);
        let remaining = all.map(|topic| {
            topics.unsubscribe(&topic);
            topics.by_name.len()
        });
        assert_eq!(remaining, [2, 1, 0]);
    }
}
