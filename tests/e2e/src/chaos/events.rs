//! Checks the watch events against the requests, the other watches and the final state of the replicas.

use std::collections::{BTreeMap, HashMap, HashSet};

use anyhow::{Context, Result, ensure};

use super::history::{Change, Event, History, Key, Outcome, Record, Version, Watch};

/// Checks that the roaming watch saw exactly the writes that took effect, in order, and that all else agrees with it.
pub(super) fn check(history: &History) -> Result<()> {
    let events: Vec<Event> = history.events.iter().map(|(event, _)| *event).collect();
    let objects = replay(&events)?;
    check_against_requests(&events, &history.records)?;
    history.watches.iter().try_for_each(|watch| check_watch(&events, watch))?;
    for (server, replica) in history.replicas.iter().enumerate() {
        ensure!(*replica == objects, "node-{} ends with {replica:?}, but the events lead to {objects:?}", server + 1);
    }
    Ok(())
}

/// Returns the objects that the events lead to. Each event must be newer than the last, and fit its object's state.
fn replay(events: &[Event]) -> Result<BTreeMap<Key, Version>> {
    let (mut objects, mut last) = (BTreeMap::new(), 0);
    for event in events {
        ensure!(event.version.revision > last, "out of order: {event:?} follows revision {last}");
        last = event.version.revision;
        let fits = match event.change {
            Change::Added => objects.insert(event.key, event.version).is_none(),
            Change::Modified => objects.insert(event.key, event.version).is_some(),
            Change::Deleted => objects.remove(&event.key).is_some_and(|old| old.value == event.version.value),
        };
        ensure!(fits, "an event is missing before {event:?}");
    }
    Ok(objects)
}

/// Every acknowledged write has its event. Every event has a write that was not rejected, and no write has two.
fn check_against_requests(events: &[Event], records: &[Record]) -> Result<()> {
    let mut by_effect = HashMap::new();
    for event in events {
        let other = by_effect.insert((event.change, event.version.value), event);
        ensure!(other.is_none(), "a write was applied twice: {other:?} and {event:?}");
    }
    let mut possible = HashSet::new();
    for record in records.iter().filter(|record| record.is_success() || record.outcome == Outcome::Unknown) {
        let Some(effect) = record.request.effect() else { continue };
        possible.insert(effect);
        if record.is_success() {
            let event = by_effect.get(&effect).with_context(|| format!("an acknowledged write is lost: {record:?}"))?;
            let agrees = [Outcome::Deleted, Outcome::Object(event.version)].contains(&record.outcome);
            ensure!(agrees && event.key == record.key, "{event:?} contradicts {record:?}");
        }
    }
    for event in events {
        ensure!(possible.contains(&(event.change, event.version.value)), "a rejected write took effect: {event:?}");
    }
    Ok(())
}

fn check_watch(events: &[Event], watch: &Watch) -> Result<()> {
    let expected = &events[events.partition_point(|event| event.version.revision <= watch.after)..];
    let length = if watch.is_complete { expected.len().max(watch.events.len()) } else { watch.events.len() };
    for index in 0..length {
        let (found, expected) = (watch.events.get(index), expected.get(index));
        ensure!(found == expected, "the watch on node-{} has {found:?} in place of {expected:?}", watch.server + 1);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::history::Request;
    use super::*;

    /// A create and two updates, all acknowledged.
    fn valid() -> History {
        let versions = [1, 2, 3].map(|number| Version { revision: 10 * number, value: number });
        let writes = [
            Request::Create { value: 1 },
            Request::Update { expected: versions[0], value: 2 },
            Request::Update { expected: versions[1], value: 3 },
        ];
        let (mut records, mut events, time) = (Vec::new(), Vec::new(), Duration::ZERO);
        for (request, version) in writes.into_iter().zip(versions) {
            let outcome = Outcome::Object(version);
            records.push(Record { client: 0, server: 0, key: 0, request, outcome, sent: time, received: time });
            events.push(Event { key: 0, change: request.effect().unwrap().0, version });
        }
        History {
            records,
            events: events.iter().map(|event| (*event, time)).collect(),
            watches: vec![Watch { server: 0, after: 10, events: events[1..].to_vec(), is_complete: true }],
            replicas: vec![[(0, versions[2])].into()],
        }
    }

    fn assert_rejected(expected: &str, corrupt: impl FnOnce(&mut History)) {
        let mut history = valid();
        corrupt(&mut history);
        let error = check(&history).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }

    #[test]
    fn each_violation_is_found() {
        check(&valid()).unwrap();
        assert_rejected("out of order", |history| history.events.swap(1, 2));
        assert_rejected("is missing before", |history| _ = history.events.remove(0));
        assert_rejected("acknowledged write is lost", |history| _ = history.events.remove(1));
        assert_rejected("applied twice", |history| history.events[2].0.version.value = 2);
        assert_rejected("rejected write took effect", |history| history.records[1].outcome = Outcome::Conflict);
        assert_rejected("the watch on node-1", |history| _ = history.watches[0].events.remove(0));
        assert_rejected("has None in place of", |history| _ = history.watches[0].events.pop());
        assert_rejected("node-1 ends with", |history| history.replicas[0].clear());
    }
}
