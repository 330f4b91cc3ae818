//! Equality and order, and the semantics of lists with `x-kubernetes-list-type`.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use super::collections::integer;
use super::{Fault, List, Map, Meter, Outcome, Value, json};
use crate::types::schema::{ANY, ListType, Shape};

/// Values of different types are unequal, except numbers.
pub(crate) fn equal<'a>(left: &Value<'a>, right: &Value<'a>, meter: &mut Meter) -> Result<bool, Fault> {
    meter.scan(left.text_length().min(right.text_length()))?;
    Ok(match (left, right) {
        (Value::List(left), Value::List(right)) => lists_equal(left, right, meter)?,
        (Value::Map(left), Value::Map(right)) => maps_equal(left, right, meter)?,
        (Value::Optional(Some(left)), Value::Optional(Some(right))) => equal(left, right, meter)?,
        _ => scalars_equal(left, right),
    })
}

fn scalars_equal<'a>(left: &Value<'a>, right: &Value<'a>) -> bool {
    match (left, right) {
        (Value::Null, Value::Null) | (Value::Optional(None), Value::Optional(None)) => true,
        (Value::String(left), Value::String(right)) => left == right,
        (Value::Type(left), Value::Type(right)) => left == right,
        (Value::Quantity(left), Value::Quantity(right)) => left.value == right.value,
        (Value::Ip(left), Value::Ip(right)) => left == right,
        (Value::Cidr(left), Value::Cidr(right)) => left == right,
        (Value::Url(left), Value::Url(right)) => left.text == right.text,
        (Value::Semver(left), Value::Semver(right)) => left.cmp_precedence(right).is_eq(),
        (Value::Format(left), Value::Format(right)) => left.name == right.name,
        _ => order(left, right).is_ok_and(Ordering::is_eq),
    }
}

pub(crate) fn order(left: &Value<'_>, right: &Value<'_>) -> Result<Ordering, Fault> {
    let doubles = |left: f64, right: f64| left.partial_cmp(&right).ok_or_else(|| "NaN values cannot be ordered".into());
    match (left, right) {
        (Value::Bool(left), Value::Bool(right)) => Ok(left.cmp(right)),
        (Value::Int(left), Value::Int(right)) | (Value::Duration(left), Value::Duration(right)) => Ok(left.cmp(right)),
        (Value::Int(_) | Value::Uint(_), Value::Int(_) | Value::Uint(_)) => Ok(integer(left).cmp(&integer(right))),
        (Value::Double(left), Value::Double(right)) => doubles(*left, *right),
        (Value::Double(left), Value::Int(right)) => doubles(*left, *right as f64),
        (Value::Double(left), Value::Uint(right)) => doubles(*left, *right as f64),
        (Value::Int(_) | Value::Uint(_), Value::Double(_)) => order(right, left).map(Ordering::reverse),
        (Value::String(left), Value::String(right)) => Ok((**left).cmp(right)),
        (Value::Bytes(left), Value::Bytes(right)) => Ok(left.cmp(right)),
        (Value::Timestamp(left), Value::Timestamp(right)) => Ok(left.nanoseconds().cmp(&right.nanoseconds())),
        _ => Err(Fault::NoOverload),
    }
}

pub(crate) fn contains<'a>(list: &List<'a>, value: &Value<'a>, meter: &mut Meter) -> Result<bool, Fault> {
    for index in 0..list.len() {
        if equal(&list.at(index, meter)?, value, meter)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The left list's type decides whether the order matters.
fn lists_equal<'a>(left: &List<'a>, right: &List<'a>, meter: &mut Meter) -> Result<bool, Fault> {
    if left.len() != right.len() {
        return Ok(false);
    }
    for index in 0..left.len() {
        if !equal(&left.at(index, meter)?, &right.at(index, meter)?, meter)? {
            return if let ListType::Atomic = left.list_type() {
                Ok(false)
            } else {
                unordered_equal(left, right, meter)
            };
        }
    }
    Ok(true)
}

fn unordered_equal<'a>(left: &List<'a>, right: &List<'a>, meter: &mut Meter) -> Result<bool, Fault> {
    let indexed = IndexedList::new(left, meter)?;
    for index in 0..right.len() {
        let element = right.at(index, meter)?;
        match indexed.position(&element, meter)? {
            Some(position) if equal(&indexed.elements[position], &element, meter)? => {}
            _ => return Ok(false),
        }
    }
    Ok(true)
}

fn maps_equal<'a>(left: &Map<'a>, right: &Map<'a>, meter: &mut Meter) -> Result<bool, Fault> {
    if left.len() != right.len() || left.initializer() != right.initializer() {
        return Ok(false);
    }
    if let (Map::Input(left_entries, schema), Map::Input(right_entries, _)) = (left, right)
        && let Shape::Object(object) = &schema.shape
    {
        // Properties that CEL cannot access are compared too.
        for (name, left_json) in *left_entries {
            meter.scan(name.len())?;
            let Some(right_json) = right_entries.get(name) else { return Ok(false) };
            let schema = object.property(name).map_or(&ANY, |property| property.node());
            if !equal(&json::read(left_json, schema, meter)?, &json::read(right_json, schema, meter)?, meter)? {
                return Ok(false);
            }
        }
        return Ok(true);
    }
    for key in left.keys() {
        match right.get(&key, meter)? {
            Some(value) if equal(&left.at(&key, meter)?, &value, meter)? => {}
            _ => return Ok(false),
        }
    }
    Ok(true)
}

/// Computes `left + right`. For a set this is the union, and for a map list, an element replaces that with its key.
pub(crate) fn concatenate<'a>(left: &List<'a>, right: &List<'a>, meter: &mut Meter) -> Outcome<'a> {
    if let ListType::Atomic = left.list_type() {
        let mut elements = left.to_vec(meter)?;
        elements.extend(right.to_vec(meter)?);
        return List::build(elements, meter);
    }
    let mut indexed = IndexedList::new(left, meter)?;
    for element in right.to_vec(meter)? {
        match indexed.position(&element, meter)? {
            Some(position) => indexed.elements[position] = element,
            None => indexed.push(element, meter)?,
        }
    }
    List::build_as(indexed.elements, left.list_type(), meter)
}

/// The elements of a set or a map list, indexed by their identity.
struct IndexedList<'a> {
    list_type: &'a ListType,
    elements: Vec<Value<'a>>,
    positions: HashMap<u64, Vec<usize>>,
    hasher: RandomState,
}

impl<'a> IndexedList<'a> {
    fn new(list: &List<'a>, meter: &mut Meter) -> Result<Self, Fault> {
        let (list_type, hasher) = (list.list_type(), RandomState::new());
        let mut indexed = Self { list_type, elements: Vec::new(), positions: HashMap::new(), hasher };
        for element in list.to_vec(meter)? {
            indexed.push(element, meter)?;
        }
        Ok(indexed)
    }

    fn push(&mut self, element: Value<'a>, meter: &mut Meter) -> Result<(), Fault> {
        let hash = self.hash(&self.identity(&element, meter)?, meter)?;
        self.positions.entry(hash).or_default().push(self.elements.len());
        self.elements.push(element);
        Ok(())
    }

    fn position(&self, element: &Value<'a>, meter: &mut Meter) -> Result<Option<usize>, Fault> {
        let identity = self.identity(element, meter)?;
        'candidates: for &position in self.positions.get(&self.hash(&identity, meter)?).into_iter().flatten() {
            for (left, right) in self.identity(&self.elements[position], meter)?.iter().zip(&identity) {
                if !equal(left, right, meter)? {
                    continue 'candidates;
                }
            }
            return Ok(Some(position));
        }
        Ok(None)
    }

    /// Returns the values of the key properties, or the element itself in a set.
    fn identity(&self, element: &Value<'a>, meter: &mut Meter) -> Result<Vec<Value<'a>>, Fault> {
        match (self.list_type, element) {
            (ListType::Map(keys), Value::Map(map)) => {
                keys.iter().map(|key| Ok(map.property(key, meter)?.unwrap_or(Value::Null))).collect()
            }
            _ => Ok(vec![element.clone()]),
        }
    }

    fn hash(&self, identity: &[Value<'a>], meter: &mut Meter) -> Result<u64, Fault> {
        identity.iter().try_fold(0, |hash: u64, part| {
            meter.scan(part.text_length())?;
            Ok(match part {
                Value::String(text) => self.hasher.hash_one((hash, &**text)),
                Value::Bytes(bytes) => self.hasher.hash_one((hash, bytes)),
                _ => self.hasher.hash_one((hash, integer(part))),
            })
        })
    }
}
