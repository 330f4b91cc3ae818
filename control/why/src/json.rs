//! Lenient accessors for JSON fields: an absent or mistyped field is empty.

use jiff::Timestamp;
use serde_json::Value;

pub(crate) trait Json {
    fn text(&self) -> &str;
    fn items(&self) -> &[Value];
    fn int_or(&self, default: i64) -> i64;
    fn time(&self) -> Option<Timestamp>;
}

impl Json for Value {
    fn text(&self) -> &str {
        self.as_str().unwrap_or_default()
    }

    fn items(&self) -> &[Value] {
        self.as_array().map_or(&[], Vec::as_slice)
    }

    fn int_or(&self, default: i64) -> i64 {
        self.as_i64().unwrap_or(default)
    }

    fn time(&self) -> Option<Timestamp> {
        self.as_str()?.parse().ok()
    }
}
