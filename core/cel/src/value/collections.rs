//! Lists and maps: views of the input, or built by the expression.

use std::collections::BTreeMap;
use std::rc::Rc;

use serde_json::Value as Json;

use super::{Fault, Meter, Outcome, Text, Value, enclosing_depth, json};
use crate::types::schema::{ANY, ListType, Node, Shape, unescape};

/// The memory of a list or map apart from its elements, in units of one element.
const LIST_OVERHEAD: usize = 3;
const MAP_OVERHEAD: usize = 24;

#[derive(Clone)]
pub(crate) enum List<'a> {
    /// With the schema of the list.
    Input(&'a [Json], &'a Node),
    Built(Rc<BuiltList<'a>>),
}

pub(crate) struct BuiltList<'a> {
    elements: Box<[Value<'a>]>,
    list_type: &'a ListType,
    depth: u8,
}

impl<'a> List<'a> {
    /// Creates a list value. The caller has counted the memory of the elements.
    pub(crate) fn build(elements: Vec<Value<'a>>, meter: &mut Meter) -> Outcome<'a> {
        Self::build_as(elements, &ListType::Atomic, meter)
    }

    pub(crate) fn build_as(elements: Vec<Value<'a>>, list_type: &'a ListType, meter: &mut Meter) -> Outcome<'a> {
        meter.allocate_values(LIST_OVERHEAD)?;
        let depth = enclosing_depth(&elements)?;
        Ok(Value::List(Self::Built(Rc::new(BuiltList { elements: elements.into(), list_type, depth }))))
    }

    /// Creates a list of strings, and counts its memory as it grows.
    pub(crate) fn of_strings(texts: impl IntoIterator<Item = impl AsRef<str>>, meter: &mut Meter) -> Outcome<'a> {
        let mut elements = Vec::new();
        for text in texts {
            meter.allocate_values(1)?;
            elements.push(meter.string(text.as_ref())?);
        }
        Self::build(elements, meter)
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Input(elements, _) => elements.len(),
            Self::Built(list) => list.elements.len(),
        }
    }

    pub(crate) fn get(&self, index: usize, meter: &mut Meter) -> Result<Option<Value<'a>>, Fault> {
        meter.step(1)?;
        match self {
            Self::Input(elements, schema) => {
                elements.get(index).map(|json| json::read(json, schema.element().unwrap_or(&ANY), meter)).transpose()
            }
            Self::Built(list) => Ok(list.elements.get(index).cloned()),
        }
    }

    /// Returns an element whose index is known to be in range.
    pub(crate) fn at(&self, index: usize, meter: &mut Meter) -> Outcome<'a> {
        self.get(index, meter)?.ok_or_else(|| format!("index out of bounds: {index}").into())
    }

    /// Copies the elements, and counts their memory.
    pub(crate) fn to_vec(&self, meter: &mut Meter) -> Result<Vec<Value<'a>>, Fault> {
        meter.allocate_values(self.len())?;
        (0..self.len()).map(|index| self.at(index, meter)).collect()
    }

    pub(crate) fn list_type(&self) -> &'a ListType {
        match self {
            Self::Input(_, Node { shape: Shape::List(_, list_type), .. }) => list_type,
            Self::Input(..) => &ListType::Atomic,
            Self::Built(list) => list.list_type,
        }
    }

    pub(crate) fn depth(&self) -> u8 {
        if let Self::Built(list) = self { list.depth } else { 0 }
    }
}

#[derive(Clone)]
pub(crate) enum Map<'a> {
    /// With the schema of the map or object.
    Input(&'a serde_json::Map<String, Json>, &'a Node),
    Built(Rc<BuiltMap<'a>>),
}

pub(crate) struct BuiltMap<'a> {
    entries: BTreeMap<Key<'a>, Value<'a>>,
    /// The name before the braces, as in `Object.spec{...}`.
    initializer: Option<&'a str>,
    depth: u8,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key<'a> {
    Bool(bool),
    Int(i64),
    Uint(u64),
    String(Text<'a>),
}

impl<'a> Key<'a> {
    pub(crate) fn new(value: &Value<'a>) -> Result<Self, Fault> {
        match value {
            Value::Bool(key) => Ok(Self::Bool(*key)),
            Value::Int(key) => Ok(Self::Int(*key)),
            Value::Uint(key) => Ok(Self::Uint(*key)),
            Value::String(key) => Ok(Self::String(key.clone())),
            _ => Err(format!("unsupported map key type: {}", value.type_name()).into()),
        }
    }

    fn value(&self) -> Value<'a> {
        match self {
            Self::Bool(key) => Value::Bool(*key),
            Self::Int(key) => Value::Int(*key),
            Self::Uint(key) => Value::Uint(*key),
            Self::String(key) => Value::String(key.clone()),
        }
    }
}

impl<'a> Map<'a> {
    /// Creates a map value, and counts its memory.
    pub(crate) fn build(
        entries: BTreeMap<Key<'a>, Value<'a>>,
        initializer: Option<&'a str>,
        meter: &mut Meter,
    ) -> Outcome<'a> {
        // The nodes of the tree are at least half full.
        meter.allocate_values(MAP_OVERHEAD + 4 * entries.len())?;
        let depth = enclosing_depth(entries.values())?;
        Ok(Value::Map(Self::Built(Rc::new(BuiltMap { entries, initializer, depth }))))
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Input(entries, _) => entries.len(),
            Self::Built(map) => map.entries.len(),
        }
    }

    /// Looks up a key. Numbers of different types are the same key if they are equal.
    pub(crate) fn get(&self, key: &Value<'a>, meter: &mut Meter) -> Result<Option<Value<'a>>, Fault> {
        meter.scan(key.text_length())?;
        match (self, key) {
            (Self::Input(_, schema), Value::String(field)) if matches!(schema.shape, Shape::Object(_)) => {
                self.property(&unescape(field), meter)
            }
            (Self::Input(..), Value::String(key)) => self.property(key, meter),
            (Self::Input(..), _) => Ok(None),
            (Self::Built(map), _) => {
                let number = integer(key);
                let signed = number.and_then(|number| i64::try_from(number).ok()).map(Key::Int);
                let unsigned = number.and_then(|number| u64::try_from(number).ok()).map(Key::Uint);
                let mut keys = [Key::new(key).ok(), signed, unsigned].into_iter().flatten();
                Ok(keys.find_map(|key| map.entries.get(&key)).cloned())
            }
        }
    }

    /// Looks up a name that is not escaped. In an object, a null or undeclared property is absent.
    pub(crate) fn property(&self, name: &str, meter: &mut Meter) -> Result<Option<Value<'a>>, Fault> {
        let (entries, schema) = match self {
            Self::Input(entries, schema) => (*entries, *schema),
            Self::Built(map) => return Ok(map.entries.get(&Key::String(Text::Shared(name.into()))).cloned()),
        };
        let Some(json) = entries.get(name) else { return Ok(None) };
        let schema = match &schema.shape {
            Shape::Object(object) => object.property(name).filter(|_| !json.is_null()).map(|found| found.node()),
            _ => Some(schema.element().unwrap_or(&ANY)),
        };
        schema.map(|schema| json::read(json, schema, meter)).transpose()
    }

    pub(crate) fn keys(&self) -> Box<dyn Iterator<Item = Value<'a>> + '_> {
        match self {
            Self::Input(entries, _) => Box::new(entries.keys().map(|key| Value::borrowed(key))),
            Self::Built(map) => Box::new(map.entries.keys().map(Key::value)),
        }
    }

    /// Returns the value of one of `keys`. It is null for a property that CEL cannot access.
    pub(crate) fn at(&self, key: &Value<'a>, meter: &mut Meter) -> Outcome<'a> {
        Ok(self.get(key, meter)?.unwrap_or(Value::Null))
    }

    pub(crate) fn initializer(&self) -> Option<&'a str> {
        if let Self::Built(map) = self { map.initializer } else { None }
    }

    pub(crate) fn depth(&self) -> u8 {
        if let Self::Built(map) = self { map.depth } else { 0 }
    }
}

/// Returns the value of a whole number of any numeric type.
pub(crate) fn integer(value: &Value<'_>) -> Option<i128> {
    match *value {
        Value::Int(number) => Some(number.into()),
        Value::Uint(number) => Some(number.into()),
        Value::Double(number) if number.fract() == 0.0 => Some(number as i128),
        _ => None,
    }
}
