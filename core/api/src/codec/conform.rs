//! Type checking and normalization of a value, matching Go's decoder.

use std::collections::HashMap;
use std::fmt::Write;
use std::iter::Peekable;
use std::vec::IntoIter;

use base64::Engine;
use serde_json::{Map, Number, Value};

use super::{DecodeError, DuplicateKey, StrictErrors};
use crate::quantity;
use crate::schema::{Field, Object, Scalar, Schema, Type, TypeRef};

/// Maximum nesting depth of an object. Client parsers accept 128 levels, and lists and watch events add a few.
const MAX_DEPTH: usize = 100;

/// Maximum memory of the list items of a typed object. An item takes the space of all its fields, even if it is empty.
const MAX_TYPED_BYTES: usize = 16 << 20;

/// Go's zero time, meaning unset.
const ZERO_TIME: &str = "0001-01-01T00:00:00Z";
const ZERO_MICRO_TIME: &str = "0001-01-01T00:00:00.000000Z";

fn is_within_depth(value: &Value, levels: usize) -> bool {
    match value {
        Value::Array(list) => levels > 0 && list.iter().all(|item| is_within_depth(item, levels - 1)),
        Value::Object(map) => levels > 0 && map.values().all(|item| is_within_depth(item, levels - 1)),
        _ => true,
    }
}

/// Checks `value` against its type: removes and reports unknown fields, and rejects wrong types with Go's wording
/// (`json: cannot unmarshal string into Go struct field DeploymentSpec.spec.replicas of type int32`). Null fields are
/// removed, as Go's zero values would be; quantities and times are canonicalized. A missing required time, such as that
/// of a condition, becomes Go's zero time. Values nested deeper than [`MAX_DEPTH`] are rejected.
pub fn conform(
    schema: &Schema,
    root: TypeRef,
    value: &mut Value,
    errors: &mut StrictErrors,
) -> Result<(), DecodeError> {
    walk(schema, root, value, errors, true)
}

/// Like [`conform`], for a partial object: missing required times are not added.
pub(crate) fn conform_partial(
    schema: &Schema,
    root: TypeRef,
    value: &mut Value,
    errors: &mut StrictErrors,
) -> Result<(), DecodeError> {
    walk(schema, root, value, errors, false)
}

fn walk(
    schema: &Schema,
    root: TypeRef,
    value: &mut Value,
    errors: &mut StrictErrors,
    is_whole: bool,
) -> Result<(), DecodeError> {
    if !is_within_depth(value, MAX_DEPTH) {
        return Err(DecodeError(format!("json: the value nests deeper than {MAX_DEPTH} levels")));
    }
    let (path, go_path) = (String::with_capacity(128), String::with_capacity(128));
    let mut duplicates: HashMap<String, Vec<DuplicateKey>> = HashMap::new();
    for duplicate in std::mem::take(&mut errors.duplicates) {
        duplicates.entry(duplicate.object.clone()).or_default().push(duplicate);
    }
    Walk { schema, errors, duplicates, is_whole, path, go_path, holder: "", typed_bytes: 0 }.value(root, value)
}

/// Estimates the size of a type's Rust struct, which has its nested structs inline.
fn typed_size(schema: &Schema, ty: TypeRef, depth: usize) -> usize {
    match schema.get(ty) {
        // The schemas of a CustomResourceDefinition are recursive, and never typed.
        Type::Object(object) if depth < 8 && !object.name.ends_with(".JSONSchemaProps") => {
            object.fields().iter().map(|field| typed_size(schema, field.ty, depth + 1)).sum()
        }
        _ => size_of::<String>(),
    }
}

struct Walk<'a> {
    schema: &'a Schema,
    errors: &'a mut StrictErrors,
    /// Duplicate keys by object path. Those in untyped JSON and in unknown fields are not reported.
    duplicates: HashMap<String, Vec<DuplicateKey>>,
    /// Whether the value is a complete object, so that missing required times are added.
    is_whole: bool,
    /// With indexes, as strict decoding reports it: `spec.containers[0].image`.
    path: String,
    /// Without indexes, as Go's decoder reports it: `spec.containers.image`.
    go_path: String,
    /// Name of the Go struct that contains the value.
    holder: &'a str,
    typed_bytes: usize,
}

impl Walk<'_> {
    fn value(&mut self, ty: TypeRef, value: &mut Value) -> Result<(), DecodeError> {
        let schema = self.schema;
        match schema.get(ty) {
            Type::Any => Ok(()),
            Type::Scalar(scalar) => self.scalar(*scalar, value),
            Type::List(item) => {
                let Value::Array(items) = value else { return Err(self.wrong_type(ty, value)) };
                self.charge(*item, items.len())?;
                for (index, entry) in items.iter_mut().enumerate() {
                    let length = self.path.len();
                    let _ = write!(self.path, "[{index}]");
                    if entry.is_null() {
                        *entry = self.zero(*item);
                    }
                    self.value(*item, entry)?;
                    self.path.truncate(length);
                }
                Ok(())
            }
            Type::Map(inner) => {
                let Value::Object(map) = value else { return Err(self.wrong_type(ty, value)) };
                let mut duplicates = self.take_duplicates(|_| true);
                for (index, (key, entry)) in map.iter_mut().enumerate() {
                    self.report_duplicates(&mut duplicates, index);
                    if entry.is_null() {
                        *entry = self.zero(*inner);
                    }
                    self.within(key, |walk| walk.value(*inner, entry))?;
                }
                self.report_duplicates(&mut duplicates, usize::MAX);
                Ok(())
            }
            Type::Object(object) => {
                let Value::Object(map) = value else { return Err(self.wrong_type(ty, value)) };
                let holder = std::mem::replace(&mut self.holder, object.go_name());
                let mut duplicates = self.take_duplicates(|key| object.field(key).is_some());
                let (mut failure, mut index) = (None, 0);
                map.retain(|key, entry| {
                    if failure.is_some() {
                        return true;
                    }
                    self.report_duplicates(&mut duplicates, index);
                    index += 1;
                    let Some(field) = object.field(key) else {
                        if object.unknown.is_none() {
                            self.unknown(key);
                        }
                        return object.unknown.is_some();
                    };
                    if entry.is_null() {
                        return false;
                    }
                    failure = self.within(key, |walk| walk.value(field.ty, entry)).err();
                    true
                });
                self.report_duplicates(&mut duplicates, usize::MAX);
                self.holder = holder;
                if self.is_whole {
                    self.add_times(object, map);
                }
                failure.map_or(Ok(()), Err)
            }
        }
    }

    /// Adds the items of a list to the size of the typed object.
    fn charge(&mut self, item: TypeRef, count: usize) -> Result<(), DecodeError> {
        self.typed_bytes += count * typed_size(self.schema, item, 0);
        if self.typed_bytes <= MAX_TYPED_BYTES {
            return Ok(());
        }
        let (path, limit) = (&self.path, MAX_TYPED_BYTES >> 20);
        Err(DecodeError::too_large(&format!(
            "with the {count} items of {path}, the decoded object exceeds {limit} MiB"
        )))
    }

    /// Sets missing required times to Go's zero time.
    fn add_times(&self, object: &Object, map: &mut Map<String, Value>) {
        let zero_time = |field: &Field| match self.schema.get(field.ty) {
            Type::Scalar(Scalar::Time) => Some(ZERO_TIME),
            Type::Scalar(Scalar::MicroTime) => Some(ZERO_MICRO_TIME),
            _ => None,
        };
        for field in object.fields().iter().filter(|field| field.required) {
            if let Some(zero) = zero_time(field)
                && !map.contains_key(&*field.name)
            {
                map.insert(field.name.to_string(), zero.into());
            }
        }
    }

    fn scalar(&mut self, scalar: Scalar, value: &mut Value) -> Result<(), DecodeError> {
        let wrong = |walk: &Self, value: &Value| Err(walk.mismatch(&describe(value), scalar.go_type()));
        match (scalar, &*value) {
            (Scalar::String, Value::String(_)) | (Scalar::Bool, Value::Bool(_)) => Ok(()),
            (Scalar::Double, Value::Number(_)) => Ok(()),
            (Scalar::Int32, Value::Number(number)) => match number.as_i64().and_then(|wide| i32::try_from(wide).ok()) {
                Some(_) => Ok(()),
                None => wrong(self, value),
            },
            (Scalar::Int64, Value::Number(number)) if number.as_i64().is_some() => Ok(()),
            (Scalar::IntOrString, Value::String(_)) => Ok(()),
            (Scalar::IntOrString, Value::Number(number)) => {
                match number.as_i64().and_then(|wide| i32::try_from(wide).ok()) {
                    Some(_) => Ok(()),
                    None => Err(self.mismatch(&describe(value), "int32")),
                }
            }
            (Scalar::Bytes, Value::String(text)) => {
                match base64::engine::general_purpose::STANDARD.decode(text.replace(['\n', '\r'], "")) {
                    Ok(_) => Ok(()),
                    Err(error) => Err(DecodeError(match illegal_base64(text) {
                        Some(offset) => format!("illegal base64 data at input byte {offset}"),
                        None => format!("illegal base64 data in {}: {error}", self.path),
                    })),
                }
            }
            (Scalar::Quantity, Value::String(text)) => self.quantity(&text.clone(), value),
            (Scalar::Quantity, Value::Number(number)) => self.quantity(&number.to_string(), value),
            (Scalar::Time, Value::String(text)) => {
                let time = self.time(text)?;
                *value = Value::String(
                    jiff::fmt::temporal::DateTimePrinter::new().precision(Some(0)).timestamp_to_string(&time),
                );
                Ok(())
            }
            (Scalar::MicroTime, Value::String(text)) => {
                let time = self.time(text)?;
                *value = Value::String(
                    jiff::fmt::temporal::DateTimePrinter::new().precision(Some(6)).timestamp_to_string(&time),
                );
                Ok(())
            }
            _ => wrong(self, value),
        }
    }

    fn quantity(&self, text: &str, value: &mut Value) -> Result<(), DecodeError> {
        match quantity::canonical(text.trim()) {
            Ok(canonical) => {
                *value = Value::String(canonical);
                Ok(())
            }
            Err(error) => Err(DecodeError(format!("{} ({}: {text:?})", error, self.path))),
        }
    }

    fn time(&self, text: &str) -> Result<jiff::Timestamp, DecodeError> {
        text.parse().map_err(|_| {
            DecodeError(format!("parsing time {text:?} as \"2006-01-02T15:04:05Z07:00\": cannot parse {}", self.path))
        })
    }

    /// Returns the zero value that Go uses for a null in a list or map.
    fn zero(&self, ty: TypeRef) -> Value {
        match self.schema.get(ty) {
            Type::Object(_) | Type::Map(_) => Value::Object(serde_json::Map::new()),
            Type::List(_) => Value::Array(Vec::new()),
            Type::Any => Value::Null,
            Type::Scalar(scalar) => match scalar {
                Scalar::Bool => Value::Bool(false),
                Scalar::Int32 | Scalar::Int64 | Scalar::IntOrString | Scalar::Double => Value::Number(Number::from(0)),
                Scalar::Quantity => Value::String("0".to_owned()),
                _ => Value::String(String::new()),
            },
        }
    }

    fn within<T>(&mut self, key: &str, inner: impl FnOnce(&mut Self) -> T) -> T {
        let (length, go_length) = (self.path.len(), self.go_path.len());
        for path in [&mut self.path, &mut self.go_path] {
            if !path.is_empty() {
                path.push('.');
            }
            path.push_str(key);
        }
        let result = inner(self);
        self.path.truncate(length);
        self.go_path.truncate(go_length);
        result
    }

    fn unknown(&mut self, key: &str) {
        self.errors.add("unknown", &self.path, key);
    }

    /// Takes the duplicate keys of the object at the current path that `counts` accepts.
    fn take_duplicates(&mut self, counts: impl Fn(&str) -> bool) -> Peekable<IntoIter<DuplicateKey>> {
        let keys = if self.duplicates.is_empty() { None } else { self.duplicates.remove(&self.path) };
        let mut keys = keys.unwrap_or_default();
        keys.retain(|duplicate| counts(&duplicate.key));
        keys.into_iter().peekable()
    }

    /// Reports the duplicates that appeared before the key at `index`.
    fn report_duplicates(&mut self, duplicates: &mut Peekable<IntoIter<DuplicateKey>>, index: usize) {
        while let Some(duplicate) = duplicates.next_if(|duplicate| duplicate.after <= index) {
            self.errors.add("duplicate", &duplicate.object, &duplicate.key);
        }
    }

    fn wrong_type(&self, ty: TypeRef, value: &Value) -> DecodeError {
        self.mismatch(&describe(value), &self.schema.go_type(ty))
    }

    fn mismatch(&self, found: &str, expected: &str) -> DecodeError {
        if self.go_path.is_empty() {
            return DecodeError(format!("json: cannot unmarshal {found} into Go value of type {expected}"));
        }
        DecodeError(format!(
            "json: cannot unmarshal {found} into Go struct field {}.{} of type {expected}",
            self.holder, self.go_path
        ))
    }
}

/// Returns Go's description of a mismatched value.
fn describe(value: &Value) -> String {
    match value {
        Value::Null => "null".to_owned(),
        Value::Bool(_) => "bool".to_owned(),
        Value::Number(number) if number.is_f64() || number.as_i64().is_none_or(|wide| i32::try_from(wide).is_err()) => {
            format!("number {number}")
        }
        Value::Number(_) => "number".to_owned(),
        Value::String(_) => "string".to_owned(),
        Value::Array(_) => "array".to_owned(),
        Value::Object(_) => "object".to_owned(),
    }
}

/// Returns the offset of a base64 error as Go reports it: the invalid byte, or the start of a truncated group.
fn illegal_base64(text: &str) -> Option<usize> {
    let mut bytes = text.bytes().enumerate().filter(|(_, byte)| !matches!(byte, b'\n' | b'\r'));
    loop {
        for position in 0..4 {
            match bytes.next() {
                None if position == 0 => return None,
                None => return Some(text.len() - position),
                Some((_, byte)) if byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/') => {}
                Some((_, b'=')) if position == 3 => return bytes.next().map(|(offset, _)| offset),
                Some((offset, b'=')) if position == 2 => {
                    return match bytes.next() {
                        None => Some(text.len()),
                        Some((_, b'=')) => bytes.next().map(|(offset, _)| offset),
                        Some(_) => Some(offset),
                    };
                }
                Some((offset, _)) => return Some(offset),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use serde_json::json;

    use super::*;

    static SCHEMA: LazyLock<Schema> = LazyLock::new(Schema::build);

    fn check(kind: (&str, &str), mut value: Value) -> Result<(Value, Vec<String>), String> {
        let root = SCHEMA.find(kind.0, "v1", kind.1).expect("a kind");
        let mut findings = StrictErrors::default();
        conform(&SCHEMA, root, &mut value, &mut findings).map_err(|error| error.0)?;
        Ok((value, findings.messages()))
    }

    const DEPLOYMENT: (&str, &str) = ("apps", "Deployment");
    const POD: (&str, &str) = ("", "Pod");

    #[test]
    fn wrong_types_are_named_as_go_names_them() {
        let cases = [
            (DEPLOYMENT, json!({"spec": {"replicas": "three"}})),
            (DEPLOYMENT, json!({"spec": {"replicas": 1.5}})),
            (DEPLOYMENT, json!({"spec": []})),
            (POD, json!({"spec": {"containers": {"name": "x"}}})),
            (POD, json!({"spec": {"containers": [{"name": 7}]}})),
            (POD, json!({"metadata": {"labels": {"a": true}}})),
            (POD, json!([])),
        ];
        let lines: Vec<String> = cases.map(|(kind, value)| check(kind, value).expect_err("a wrong type")).into();
        expect_test::expect![[r#"
            json: cannot unmarshal string into Go struct field DeploymentSpec.spec.replicas of type int32
            json: cannot unmarshal number 1.5 into Go struct field DeploymentSpec.spec.replicas of type int32
            json: cannot unmarshal array into Go struct field Deployment.spec of type v1.DeploymentSpec
            json: cannot unmarshal object into Go struct field PodSpec.spec.containers of type []v1.Container
            json: cannot unmarshal number into Go struct field Container.spec.containers.name of type string
            json: cannot unmarshal bool into Go struct field ObjectMeta.metadata.labels.a of type string
            json: cannot unmarshal array into Go value of type v1.Pod"#]]
        .assert_eq(&lines.join("\n"));
    }

    #[test]
    fn unknown_fields_are_dropped_and_reported_with_their_index() {
        let value = json!({"spec": {"containers": [{"name": "a"}, {"name": "b", "imagee": "x"}], "oops": 1}});
        let (value, unknown) = check(POD, value).expect("fits");
        assert_eq!(unknown, [r#"unknown field "spec.containers[1].imagee""#, r#"unknown field "spec.oops""#]);
        assert_eq!(value, json!({"spec": {"containers": [{"name": "a"}, {"name": "b"}]}}));
    }

    #[test]
    fn strict_errors_are_reported_in_input_order() {
        let text = r#"{"a": 1, "metadata": {"name": "x", "name": "y", "b": {"c": 1, "c": 2}, "labels": {"d": "", "d": ""}},
            "a": 2, "spec": {"f": 1, "paused": true, "paused": true, "paused": false}}"#;
        let messages = |(mut value, mut findings): (Value, StrictErrors)| {
            let root = SCHEMA.find("apps", "v1", "Deployment").expect("a kind");
            conform(&SCHEMA, root, &mut value, &mut findings).expect("fits");
            findings.messages().join("\n")
        };
        expect_test::expect![[r#"
            unknown field "a"
            duplicate field "metadata.name"
            unknown field "metadata.b"
            duplicate field "metadata.labels.d"
            unknown field "spec.f"
            duplicate field "spec.paused""#]]
        .assert_eq(&messages(crate::codec::json(text.as_bytes()).expect("JSON")));
        let yaml = "a: 1\nspec: {paused: true, paused: false}\n";
        assert_eq!(
            messages(crate::codec::yaml(yaml.as_bytes()).expect("YAML")),
            "line 2: key \"paused\" already set in map\nunknown field \"a\""
        );
    }

    #[test]
    fn depth_limit_applies_to_untyped_fields() {
        let nested = |levels: usize| (0..levels).fold(json!({}), |below, _| json!({"f:a": below}));
        let pod = |levels| json!({"metadata": {"managedFields": [{"fieldsV1": nested(levels)}]}});
        assert!(check(POD, pod(95)).is_ok());
        let error = check(POD, pod(96)).expect_err("deep");
        assert_eq!(error, "json: the value nests deeper than 100 levels");
    }

    #[test]
    fn values_get_their_canonical_form() {
        let value = json!({
            "metadata": {"creationTimestamp": null, "deletionTimestamp": "2026-01-02T03:04:05.678+01:00"},
            "spec": {"containers": [{"resources": {"limits": {"cpu": 0.5, "memory": "1024Mi"}}}]},
        });
        let (value, _) = check(POD, value).expect("fits");
        expect_test::expect![[
            r#"{"metadata":{"deletionTimestamp":"2026-01-02T02:04:05Z"},"spec":{"containers":[{"resources":{"limits":{"cpu":"500m","memory":"1Gi"}}}]}}"#
        ]]
        .assert_eq(&value.to_string());
    }

    #[test]
    fn event_series_time_defaults_to_zero() {
        let (value, _) = check(("events.k8s.io", "Event"), json!({"series": {"count": 2}})).expect("fits");
        assert_eq!(value["series"]["lastObservedTime"], ZERO_MICRO_TIME);
        assert_eq!(check(("events.k8s.io", "Event"), value.clone()), Ok((value, vec![])));
    }

    /// Go clients send `null` for an unset condition time.
    #[test]
    fn condition_time_defaults_to_zero() {
        for given in [json!({"type": "A"}), json!({"type": "A", "lastTransitionTime": null})] {
            let (value, _) = check(("", "Service"), json!({"status": {"conditions": [given]}})).expect("fits");
            assert_eq!(value["status"]["conditions"][0], json!({"type": "A", "lastTransitionTime": ZERO_TIME}));
            assert_eq!(check(("", "Service"), value.clone()), Ok((value, vec![])));
        }
        let (mut part, root) = (json!({"status": {"conditions": [{"type": "A"}]}}), SCHEMA.find("", "v1", "Service"));
        let before = part.clone();
        conform_partial(&SCHEMA, root.expect("a kind"), &mut part, &mut StrictErrors::default()).expect("fits");
        assert_eq!(part, before);
    }
}

#[cfg(test)]
mod base64_tests {
    use super::illegal_base64;

    #[test]
    fn base64_error_offset_matches_go() {
        for (text, expected) in [
            ("not base64!", Some(3)),
            ("YWJj", None),
            ("YQ==", None),
            ("YWI=", None),
            ("YWJjZ", Some(4)),
            ("YWJjZGU", Some(4)),
            ("YQ=", Some(3)),
            ("YQ=x", Some(2)),
            ("YQ==YQ==", Some(4)),
            ("YW\nJj!", Some(5)),
            ("=", Some(0)),
        ] {
            assert_eq!(illegal_base64(text), expected, "{text:?}");
        }
    }
}
