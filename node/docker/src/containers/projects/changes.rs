//! The events that lead from one list of containers to the next. Pure.

use std::collections::BTreeMap;

use super::super::record::{Record, State};
use crate::filters::Labels;

/// Returns the action, the container and the attributes of each event.
pub(super) fn between<'a>(old: &'a [Record], new: &'a [Record]) -> Vec<(String, &'a Record, Labels)> {
    let mut remaining: BTreeMap<&str, &Record> = old.iter().map(|record| (record.id.as_str(), record)).collect();
    let mut pairs: Vec<_> = new.iter().map(|record| (remaining.remove(&*record.id), Some(record))).collect();
    pairs.extend(remaining.into_values().map(|record| (Some(record), None)));
    let mut events = Vec::new();
    for (before, after) in pairs {
        let Some(record) = after.or(before) else { continue };
        let mut emit = |action: &str, extra: Option<(&str, String)>| {
            let extra = extra.as_ref().map(|(key, value)| (*key, value.as_str()));
            events.push((action.to_owned(), record, record.event_attributes(extra.as_slice())));
        };
        let [ran, runs] = [before, after].map(|record| record?.state.status.run());
        match before {
            None => emit("create", None),
            Some(before) if before.name != record.name => {
                emit("rename", Some(("oldName", format!("/{}", before.name))));
            }
            Some(_) => {}
        }
        if ran.is_some() && ran != runs {
            emit("die", Some(("exitCode", record.state.exit_code.to_string())));
        }
        if runs.is_some() && ran != runs {
            emit("start", None);
        }
        if let Some(status) = health(&record.state).filter(|status| runs.is_some() && *status != "starting")
            && (ran != runs || before.and_then(|before| health(&before.state)) != Some(status))
        {
            emit(&format!("health_status: {status}"), None);
        }
        if after.is_none() {
            emit("destroy", None);
        }
    }
    events
}

fn health(state: &State) -> Option<&str> {
    state.health.as_ref().map(|health| health.status.as_str())
}
