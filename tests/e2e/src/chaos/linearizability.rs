//! The sequential model of a ConfigMap, against which Porcupine checks the requests.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use anyhow::{Result, bail};
use porcupine_rs::{CheckResult, Model, Operation};

use super::history::{self, Change, Event, Key, Outcome, Record, Request, Version};

/// Time limit for the requests of one key.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of requests shown on each side of a violation.
const CONTEXT: usize = 6;

/// Gives each write with an unknown outcome the outcome that the events show, and drops the other unknown requests.
///
/// Such a write may take effect at any time after it was sent, or never. Choosing one of these possibilities can only
/// make the check stricter, and it avoids a search that is exponential in the number of open requests.
pub(super) fn resolve_unknown(records: &[Record], events: &[(Event, Duration)]) -> Vec<Record> {
    let mut unclaimed: HashMap<_, _> =
        events.iter().map(|(event, time)| ((event.change, event.version.value), (event, *time))).collect();
    let (mut unknown, mut resolved): (Vec<Record>, Vec<Record>) =
        records.iter().partition(|record| record.outcome == Outcome::Unknown);
    for effect in resolved.iter().filter(|record| record.is_success()).filter_map(|record| record.request.effect()) {
        unclaimed.remove(&effect);
    }
    // Of several deletions of one version, the earliest fits wherever a later one does.
    unknown.sort_by_key(|record| record.sent);
    for record in unknown {
        if let Some((event, received)) = record.request.effect().and_then(|effect| unclaimed.remove(&effect)) {
            let outcome =
                if event.change == Change::Deleted { Outcome::Deleted } else { Outcome::Object(event.version) };
            resolved.push(Record { outcome, received, ..record });
        }
    }
    resolved
}

/// Returns a key whose requests are not linearizable. Fails if the checker reaches no verdict.
pub(super) fn find_violation(records: &[Record]) -> Result<Option<Key>> {
    for (key, operations) in operations(records) {
        match porcupine_rs::check_operations_timeout(&operations, CHECK_TIMEOUT) {
            CheckResult::Ok => {}
            CheckResult::Illegal => return Ok(Some(key)),
            CheckResult::Unknown => bail!("the check of {} timed out after {CHECK_TIMEOUT:?}", history::name(key)),
        }
    }
    Ok(None)
}

/// Fails unless the requests are linearizable. The error shows where the longest valid order ends.
pub(super) fn require(records: &[Record]) -> Result<()> {
    let Some(key) = find_violation(records)? else { return Ok(()) };
    let (_, info) = porcupine_rs::check_operations_info_timeout(&operations(records)[&key], CHECK_TIMEOUT);
    let all: Vec<_> = info.partition_ops.iter().flatten().collect();
    let valid =
        info.partial_linearizations.iter().flatten().max_by_key(|order| order.len()).cloned().unwrap_or_default();
    let mut rest: Vec<usize> = (0..all.len()).filter(|index| !valid.contains(index)).collect();
    rest.sort_by_key(|index| all[*index].return_time);
    let describe = |index: &usize| {
        let Operation { call_time, return_time, op, metadata, .. } = all[*index];
        format!(
            "\n  {} to {} ms on {}: {op:?}",
            call_time / 1_000_000,
            return_time / 1_000_000,
            metadata.as_deref().unwrap_or_default()
        )
    };
    bail!(
        "the requests to {} are not linearizable. The longest valid order ends with:{}\nand cannot go on to include:{}",
        history::name(key),
        valid[valid.len().saturating_sub(CONTEXT)..].iter().map(describe).collect::<String>(),
        rest.iter().take(CONTEXT).map(describe).collect::<String>(),
    )
}

fn operations(records: &[Record]) -> BTreeMap<Key, Vec<Operation<ConfigMap>>> {
    let mut by_key: BTreeMap<Key, Vec<_>> = BTreeMap::new();
    for record in records {
        by_key.entry(record.key).or_default().push(Operation {
            client_id: u32::try_from(record.client).ok(),
            call_time: record.sent.as_nanos() as i64,
            return_time: record.received.as_nanos() as i64,
            op: (record.request, record.outcome),
            metadata: Some(format!("node-{}", record.server + 1)),
        });
    }
    by_key
}

#[derive(Clone)]
struct ConfigMap;

impl Model for ConfigMap {
    type State = Option<Version>;
    type Op = (Request, Outcome);
    type Metadata = String;

    fn init() -> Self::State {
        None
    }

    fn step(&state: &Self::State, &(request, outcome): &Self::Op) -> (bool, Self::State) {
        let only = |expected: Outcome| (outcome == expected, state);
        let written = |value: u64, after: u64| match outcome {
            Outcome::Object(new) => (new.value == value && new.revision > after, Some(new)),
            _ => (false, state),
        };
        let Some(current) = state else {
            return if let Request::Create { value } = request { written(value, 0) } else { only(Outcome::NotFound) };
        };
        match request {
            Request::Get => only(Outcome::Object(current)),
            Request::NoOpUpdate { expected } if expected == current => only(Outcome::Object(current)),
            Request::Update { expected, value } if expected == current => written(value, current.revision),
            Request::Delete { expected } if expected == current => (outcome == Outcome::Deleted, None),
            _ => only(Outcome::Conflict),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Version = Version { revision: 10, value: 1 };
    const NEW: Version = Version { revision: 20, value: 2 };
    const UPDATE: Request = Request::Update { expected: OLD, value: 2 };

    /// Checks requests that follow a create, each one second long. The events arrive after the last.
    fn is_linearizable(requests: &[(Request, Outcome)], events: &[Event]) -> bool {
        let all = [(Request::Create { value: 1 }, Outcome::Object(OLD))].into_iter().chain(requests.iter().copied());
        let records = all.zip((0..).step_by(2)).map(|((request, outcome), second)| {
            let (sent, received) = (Duration::from_secs(second), Duration::from_secs(second + 1));
            Record { client: 0, server: 0, key: 0, request, outcome, sent, received }
        });
        let events: Vec<_> = events.iter().map(|event| (*event, Duration::from_secs(100))).collect();
        find_violation(&resolve_unknown(&records.collect::<Vec<_>>(), &events)).unwrap().is_none()
    }

    #[test]
    fn stale_responses_are_violations() {
        let after_update =
            |request, outcome| is_linearizable(&[(UPDATE, Outcome::Object(NEW)), (request, outcome)], &[]);
        assert!(after_update(Request::Get, Outcome::Object(NEW)));
        assert!(after_update(Request::NoOpUpdate { expected: OLD }, Outcome::Conflict));
        assert!(!after_update(Request::Get, Outcome::Object(OLD)));
        assert!(!after_update(Request::Get, Outcome::NotFound));
        assert!(!after_update(Request::NoOpUpdate { expected: OLD }, Outcome::Object(OLD)));
        assert!(!after_update(Request::Delete { expected: NEW }, Outcome::Conflict));
    }

    #[test]
    fn an_unknown_write_takes_effect_late_or_never() {
        let (unknown, get) = ((UPDATE, Outcome::Unknown), |version| (Request::Get, Outcome::Object(version)));
        let applied = [Event { key: 0, change: Change::Modified, version: NEW }];
        assert!(is_linearizable(&[unknown, get(OLD)], &[]));
        assert!(is_linearizable(&[unknown, get(OLD), get(NEW)], &applied));
        assert!(!is_linearizable(&[unknown, get(NEW), get(OLD)], &applied));
        assert!(!is_linearizable(&[get(NEW), unknown], &applied));
        assert!(!is_linearizable(&[unknown, get(NEW)], &[]));
    }
}
