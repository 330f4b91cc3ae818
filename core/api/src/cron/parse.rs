//! Cron schedule parser.

use corten_base::duration::{self, ParseDurationError};

use super::{Fields, Schedule, Times, zone};

/// A cron field: its minimum and maximum, and the names of its values starting at the minimum.
struct Field {
    min: u32,
    max: u32,
    names: &'static [&'static str],
}

const MONTHS: &[&str] = &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const DAYS: &[&str] = &["sun", "mon", "tue", "wed", "thu", "fri", "sat"];
const FIELDS: [Field; 5] = [
    Field { min: 0, max: 59, names: &[] },
    Field { min: 0, max: 23, names: &[] },
    Field { min: 1, max: 31, names: &[] },
    Field { min: 1, max: 12, names: MONTHS },
    Field { min: 0, max: 6, names: DAYS },
];
/// Predefined schedules.
const DESCRIPTORS: [(&str, &str); 7] = [
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
    ("@monthly", "0 0 1 * *"),
    ("@weekly", "0 0 * * 0"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@hourly", "0 * * * *"),
];

pub(super) fn schedule(text: &str) -> Result<Schedule, String> {
    let (location, text) = match text.strip_prefix("TZ=").or_else(|| text.strip_prefix("CRON_TZ=")) {
        None => (None, text),
        Some(rest) => {
            let (name, rest) = rest.split_once(' ').unwrap_or((rest, ""));
            let location =
                zone(name).ok_or_else(|| format!("provided bad location {name}: unknown time zone {name}"))?;
            (Some(location), rest.trim())
        }
    };
    if text.is_empty() {
        return Err("empty spec string".to_owned());
    }
    let times = if text.starts_with('@') { descriptor(text)? } else { Times::At(fields(text)?) };
    Ok(Schedule { zone: location, times })
}

fn fields(text: &str) -> Result<Fields, String> {
    let parts: Vec<&str> = text.split_whitespace().collect();
    if parts.len() != FIELDS.len() {
        return Err(format!("expected exactly 5 fields, found {}: [{}]", parts.len(), parts.join(" ")));
    }
    let mut sets = [(0, false); FIELDS.len()];
    for ((set, field), part) in sets.iter_mut().zip(&FIELDS).zip(parts) {
        for range in part.split(',').filter(|range| !range.is_empty()) {
            let (numbers, any) = field.range(range)?;
            *set = (set.0 | numbers, set.1 || any);
        }
    }
    let [(minutes, _), (hours, _), (days, any_day), (months, _), (weekdays, any_weekday)] = sets;
    Ok(Fields { minutes, hours, days, months, weekdays, either_day: !any_day && !any_weekday })
}

fn descriptor(text: &str) -> Result<Times, String> {
    if let Some(duration) = text.strip_prefix("@every ") {
        let seconds = seconds(duration).map_err(|why| format!("failed to parse duration {text}: {why}"))?;
        return Ok(Times::Every(seconds));
    }
    match DESCRIPTORS.iter().find(|(name, _)| *name == text) {
        Some((_, meaning)) => Ok(Times::At(fields(meaning)?)),
        None => Err(format!("unrecognized descriptor: {text}")),
    }
}

/// Parses a Go duration (`1h30m`, `1.5s`) into whole seconds, at least one.
fn seconds(text: &str) -> Result<u32, ParseDurationError> {
    let seconds = duration::parse_nanos(text)? / 1_000_000_000;
    Ok(seconds.max(1).try_into().unwrap_or(u32::MAX))
}

impl Field {
    /// Parses `*`, `a` or `a-b`, with an optional step such as `*/5`. Returns the bit set and whether it is a wildcard.
    fn range(&self, text: &str) -> Result<(u64, bool), String> {
        let (range, step) = match text.split('/').collect::<Vec<_>>().as_slice() {
            [range] => (*range, None),
            [range, step] => (*range, Some(*step)),
            _ => return Err(format!("too many slashes: {text}")),
        };
        let ends: Vec<&str> = range.split('-').collect();
        let any = matches!(ends.as_slice(), ["*" | "?", ..]);
        let (from, mut to) = match ends.as_slice() {
            _ if any => (self.min, self.max),
            [one] => {
                let one = self.number(one)?;
                (one, one)
            }
            [from, to] => (self.number(from)?, self.number(to)?),
            _ => return Err(format!("too many hyphens: {text}")),
        };
        let step = step.map(number).transpose()?;
        if step.is_some() && ends.len() == 1 {
            to = self.max;
        }
        let (min, max) = (self.min, self.max);
        if from < min {
            return Err(format!("beginning of range ({from}) below minimum ({min}): {text}"));
        }
        if to > max {
            return Err(format!("end of range ({to}) above maximum ({max}): {text}"));
        }
        if from > to {
            return Err(format!("beginning of range ({from}) beyond end of range ({to}): {text}"));
        }
        if step == Some(0) {
            return Err(format!("step of range should be a positive number: {text}"));
        }
        let step = step.unwrap_or(1);
        let stride = usize::try_from(step).unwrap_or(usize::MAX);
        let set = (from..=to).step_by(stride).fold(0, |set, number| set | 1_u64 << number);
        Ok((set, any && step == 1))
    }

    fn number(&self, text: &str) -> Result<u32, String> {
        let lower = text.to_lowercase();
        match self.names.iter().position(|name| *name == lower).map(u32::try_from) {
            Some(Ok(index)) => Ok(self.min + index),
            _ => number(text),
        }
    }
}

fn number(text: &str) -> Result<u32, String> {
    match text.parse::<i64>() {
        Ok(number) if number < 0 => Err(format!("negative number ({number}) not allowed: {text}")),
        Ok(number) => Ok(u32::try_from(number).unwrap_or(u32::MAX)),
        Err(_) => Err(format!("failed to parse int from {text}: strconv.Atoi: parsing {text:?}: invalid syntax")),
    }
}
