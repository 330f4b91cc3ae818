//! The cost of a call at run time. It is charged before the call is made.

use super::{AUTHORIZE, Cost, PER_CHARACTER, contains_address, list_call, pairs, read, search, selector};
use crate::value::{Fault, Meter, Value};

impl Cost {
    pub(crate) fn actual(self, args: &[Value<'_>], meter: &mut Meter) -> Result<u64, Fault> {
        let size = |index: usize| args.get(index).map_or(0, size);
        let count = |index: usize| match args.get(index) {
            Some(Value::Int(count)) => Some(u64::try_from(*count).unwrap_or(0)),
            _ => None,
        };
        Ok(match self {
            Self::Unit | Self::Identity | Self::ListIndex | Self::MapIndex | Self::ConcatenateLists => 1,
            Self::Conditional => 0,
            Self::Compare | Self::Equal => read(size(0).min(size(1))),
            Self::Concatenate => read(size(0) + size(1)),
            Self::Membership => size(1),
            Self::Affix => read(size(1)),
            Self::Substring => read(size(0)).saturating_mul(read(size(1))),
            Self::Matches | Self::Find => search(size(0), size(1)),
            Self::Scan | Self::Format | Self::Quote | Self::ToBytes | Self::ToString => read(size(0)),
            Self::Parse(passes) => read(size(0) * u64::from(passes)),
            Self::Replace | Self::Split => read(2 * size(0)),
            Self::Join => {
                let separators = size(0).saturating_sub(1).saturating_mul(size(1));
                traverse(&args[0], meter)?.saturating_add(read(separators)).saturating_mul(2)
            }
            Self::Traverse => traverse(&args[0], meter)?,
            Self::Sets(passes) => size(0).saturating_mul(size(1) * u64::from(passes)).saturating_add(1),
            Self::Slice => list_call(count(2).unwrap_or(0).min(size(0)).saturating_sub(count(1).unwrap_or(0))),
            Self::Range => list_call(count(0).unwrap_or(0)),
            Self::Reverse => list_call(size(0)),
            Self::Flatten => list_call(size(0).saturating_mul(count(1).unwrap_or(1))),
            Self::Distinct | Self::Sort { .. } => match &args[0] {
                Value::List(list) => sort_cost(list.len(), list.get(0, meter)?.as_ref()),
                _ => 1,
            },
            Self::Contains { range, parse } => contains_address(size(0), range, if parse { size(1) } else { 0 }),
            Self::Validate => match &args[0] {
                Value::Format(format) => search(size(1), format.pattern_size),
                _ => 1,
            },
            Self::Selector => selector(size(1)),
            Self::Authorize => AUTHORIZE,
        })
    }
}

/// Returns the cost of sorting `count` keys, given the first of them.
pub(crate) fn sort_cost(count: usize, first: Option<&Value<'_>>) -> u64 {
    pairs(count as u64, matches!(first, Some(Value::String(_) | Value::Bytes(_))))
}

fn size(value: &Value<'_>) -> u64 {
    match value {
        Value::Optional(Some(inner)) => size(inner),
        Value::Cidr(cidr) => u64::from(cidr.prefix_length.div_ceil(8)),
        _ => value.size().unwrap_or(1) as u64,
    }
}

fn traverse(value: &Value<'_>, meter: &mut Meter) -> Result<u64, Fault> {
    meter.step(1)?;
    let characters = |length: usize| (length as f64 * PER_CHARACTER) as u64;
    let mut cost = 0;
    match value {
        Value::String(text) => cost = characters(text.len()),
        Value::Bytes(bytes) => cost = characters(bytes.len()),
        Value::List(list) => {
            for index in 0..list.len() {
                cost += traverse(&list.at(index, meter)?, meter)?;
            }
        }
        Value::Map(map) => {
            for key in map.keys() {
                cost += traverse(&key, meter)? + traverse(&map.at(&key, meter)?, meter)?;
            }
        }
        _ => cost = 1,
    }
    Ok(cost)
}
