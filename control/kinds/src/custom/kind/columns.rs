//! Printer columns of a custom resource.

use corten_api::json::{items, text};
use corten_base::Timestamp;
use serde_json::Value;

use crate::ColumnHead;
use crate::custom::json_path::JsonPath;
use crate::table::{NAME, column, human_duration};

/// The column of a version that declares none, and its path.
const AGE: (ColumnHead, &str) = (ColumnHead { kind: "date", ..column("Age") }, ".metadata.creationTimestamp");

fn declared(version: &Value) -> Vec<(ColumnHead<'_>, &str)> {
    let columns = items(&version["additionalPrinterColumns"]).iter().map(|column| {
        let head = ColumnHead {
            title: text(&column["name"]),
            kind: text(&column["type"]),
            format: text(&column["format"]),
            description: text(&column["description"]),
            priority: column["priority"].as_i64().and_then(|priority| priority.try_into().ok()).unwrap_or(0),
        };
        (head, text(&column["jsonPath"]))
    });
    let mut columns: Vec<_> = columns.collect();
    if columns.is_empty() {
        columns.push(AGE);
    }
    columns.insert(0, (NAME, ".metadata.name"));
    columns
}

pub(super) fn heads(version: &Value) -> Vec<ColumnHead<'_>> {
    declared(version).into_iter().map(|(head, _)| head).collect()
}

/// Returns the path of each column; `None` if it does not parse, which leaves its cells empty.
pub(super) fn paths(version: &Value) -> Vec<Option<JsonPath>> {
    declared(version).into_iter().map(|(_, path)| JsonPath::parse(path).ok()).collect()
}

/// Returns the first value at a path, as the column's type; null if it has another type.
pub(super) fn cell(head: &ColumnHead<'_>, path: Option<&JsonPath>, object: &Value, now: Timestamp) -> Value {
    let Some(value) = path.and_then(|path| path.find(object).into_iter().next()) else { return Value::Null };
    match (head.kind, value) {
        (_, Value::Null) => Value::Null,
        ("string", Value::String(_)) | ("number", Value::Number(_)) | ("boolean", Value::Bool(_)) => value.clone(),
        ("string", other) => other.to_string().into(),
        #[expect(clippy::cast_possible_truncation, reason = "an integer column drops the fraction")]
        ("integer", Value::Number(number)) => number.as_i64().or_else(|| Some(number.as_f64()? as i64)).into(),
        ("date", Value::String(time)) => match time.parse::<Timestamp>() {
            Ok(time) => human_duration(now.as_second() - time.as_second()).into(),
            Err(_) if time.is_empty() => "<unknown>".into(),
            Err(_) => "<invalid>".into(),
        },
        _ => Value::Null,
    }
}
