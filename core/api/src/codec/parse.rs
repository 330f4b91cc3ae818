//! JSON parsing with duplicate key detection.

use std::cell::{Cell, RefCell};
use std::fmt::{self, Write};

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::map::Entry;
use serde_json::{Map, Number, Value};

use super::{DecodeError, DuplicateKey, MAX_STRICT_ERRORS, MAX_VALUES, StrictErrors};

/// Parses JSON and reports duplicate keys (the last one wins, as in Go). Nesting is limited to 128 levels; no input
/// panics.
pub fn json(bytes: &[u8]) -> Result<(Value, StrictErrors), DecodeError> {
    let state = State::default();
    let mut deserializer = serde_json::Deserializer::from_slice(bytes);
    let value = Node(&state)
        .deserialize(&mut deserializer)
        .and_then(|value| deserializer.end().map(|()| value))
        .map_err(|error| match state.values.get() {
            ..=MAX_VALUES => DecodeError(format!("json parse error: {error}")),
            _ => DecodeError::too_many_values(),
        })?;
    Ok((value, state.errors.into_inner()))
}

#[derive(Default)]
struct State {
    values: Cell<usize>,
    errors: RefCell<StrictErrors>,
    /// Path of the value that is being read.
    path: RefCell<String>,
}

impl State {
    /// Extends the path while `inner` runs.
    fn within<T>(&self, add: impl FnOnce(&mut String), inner: impl FnOnce() -> T) -> T {
        let length = self.path.borrow().len();
        add(&mut self.path.borrow_mut());
        let result = inner();
        self.path.borrow_mut().truncate(length);
        result
    }

    fn record_duplicate(&self, key: &str, after: usize) {
        let mut errors = self.errors.borrow_mut();
        if errors.duplicates.len() < MAX_STRICT_ERRORS {
            errors.duplicates.push(DuplicateKey { object: self.path.borrow().clone(), key: key.to_owned(), after });
        }
    }
}

fn append(path: &mut String, key: &str) {
    if !path.is_empty() {
        path.push('.');
    }
    path.push_str(key);
}

struct Node<'a>(&'a State);

impl<'de> DeserializeSeed<'de> for Node<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        if self.0.values.replace(self.0.values.get() + 1) == MAX_VALUES {
            return Err(D::Error::custom("too many values"));
        }
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Node<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Number(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::Number(value.into()))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        Number::from_f64(value).map(Value::Number).ok_or_else(|| E::custom("number cannot be represented in JSON"))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::String(value.to_owned()))
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(Value::String(value))
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        loop {
            let index = list.len();
            let add = |path: &mut String| {
                let _ = write!(path, "[{index}]");
            };
            match self.0.within(add, || items.next_element_seed(Node(self.0)))? {
                Some(item) => list.push(item),
                None => return Ok(Value::Array(list)),
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some(key) = entries.next_key::<String>()? {
            let value = self.0.within(|path| append(path, &key), || entries.next_value_seed(Node(self.0)))?;
            let distinct = map.len();
            match map.entry(key) {
                Entry::Vacant(entry) => drop(entry.insert(value)),
                Entry::Occupied(mut entry) => {
                    self.0.record_duplicate(entry.key(), distinct);
                    entry.insert(value);
                }
            }
        }
        Ok(Value::Object(map))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn numbers_round_trip() {
        for text in ["9.274074370956741e27", "0.1", "-0.0", "1.5e300", "18446744073709551615"] {
            let (value, _) = json(text.as_bytes()).expect("a number");
            let written = value.to_string();
            let (again, _) = json(written.as_bytes()).expect("a number");
            assert_eq!(again, value, "{text}");
        }
        let (value, _) = json(b"9274074370956740743709551615").expect("a number");
        assert_eq!(json(value.to_string().as_bytes()).expect("a number").0, value);
    }

    #[test]
    fn duplicate_keys_are_found_wherever_they_are() {
        let (value, findings) = json(br#"{"a": 1, "b": [{"c": 1}, {"c": 1, "c": 2}], "a": 3}"#).expect("parses");
        assert_eq!(value, json!({"a": 3, "b": [{"c": 1}, {"c": 2}]}));
        assert_eq!(
            findings.strict_message(),
            r#"strict decoding error: duplicate field "b[1].c", duplicate field "a""#
        );
    }

    #[test]
    fn json_errors_include_the_position() {
        let error = json(b"{\"a\": }").expect_err("no JSON").to_string();
        assert!(error.starts_with("json parse error: ") && error.contains("line 1 column 7"), "{error}");
        assert!(json("[".repeat(100_000).as_bytes()).is_err(), "depth is bounded");
    }

    proptest! {
        #[test]
        fn no_bytes_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = json(&bytes);
            let _ = crate::codec::yaml(&bytes);
        }
    }
}
