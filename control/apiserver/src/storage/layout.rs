//! Locates fields in stored objects without parsing them.
//!
//! `storage::encode` writes `apiVersion` and `kind`, then `metadata` with `resourceVersion` first, then the rest. For
//! any other layout, such as a converted object, these functions return `None` and callers parse the JSON.

use std::ops::Range;

/// Where `"metadata"` begins, after apiVersion and kind.
pub(crate) fn body(object: &[u8]) -> Option<usize> {
    let at = skip_string(object, 0, b"{\"apiVersion\":\"")?;
    let at = skip_string(object, at, b",\"kind\":\"")? + 1;
    object.get(at..)?.starts_with(b"\"metadata\":{").then_some(at)
}

/// Returns the byte range of the metadata object.
pub(crate) fn metadata(object: &[u8]) -> Option<Range<usize>> {
    let start = body(object)? + b"\"metadata\":".len();
    Some(start..corten_api::scan::value_end(object, start)?)
}

/// Returns the resourceVersion, which must be the first metadata field.
pub(crate) fn resource_version(object: &[u8]) -> Option<&str> {
    let rest = &object[stamp(object)?..];
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    str::from_utf8(&rest[..digits]).ok()
}

/// Returns where the digits of the resourceVersion begin.
pub(crate) fn stamp(object: &[u8]) -> Option<usize> {
    const HEAD: &[u8] = b"\"metadata\":{\"resourceVersion\":\"";
    let start = body(object)?;
    object[start..].starts_with(HEAD).then_some(start + HEAD.len())
}

/// Returns the apiVersion.
pub(crate) fn api_version(object: &[u8]) -> Option<&str> {
    const HEAD: &[u8] = b"{\"apiVersion\":\"";
    str::from_utf8(&object[HEAD.len()..skip_string(object, 0, HEAD)? - 1]).ok()
}

/// Returns the offset after the string value that follows `before` at `at`.
fn skip_string(object: &[u8], at: usize, before: &[u8]) -> Option<usize> {
    let start = at + before.len();
    object.get(at..)?.starts_with(before).then_some(())?;
    let length = object.get(start..)?.iter().position(|&byte| byte == b'"')?;
    (!object[start..start + length].contains(&b'\\')).then_some(start + length + 1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::storage;

    #[test]
    fn parts_are_found_in_stored_objects() {
        let tricky = json!({"apiVersion": "v1", "kind": "Pod", "spec": {"metadata": {}},
            "metadata": {"name": "a", "annotations": {"x": "}\"]\\", "\"}": "{"}, "finalizers": ["]"], "resourceVersion": "7"}});
        let (bytes, at) = storage::encode(&tricky).expect("encodes");
        let at = usize::try_from(at).expect("small");
        let stored = [&bytes[..at], b"12", &bytes[at..]].concat();
        let found: Value = serde_json::from_slice(&stored[metadata(&stored).expect("metadata")]).expect("JSON");
        let mut expected = tricky["metadata"].clone();
        expected["resourceVersion"] = "12".into();
        assert_eq!(found, expected);
        assert_eq!(resource_version(&stored), Some("12"));
        assert!(stored[body(&stored).expect("a body")..].starts_with(b"\"metadata\":{\"resourceVersion\""));
    }

    #[test]
    fn other_layouts_have_no_parts() {
        for other in [
            r#"{"kind":"Pod","apiVersion":"v1","metadata":{}}"#,
            "{}",
            "",
            r#"{"apiVersion":"v1","kind":"P\"","metadata":{}}"#,
        ] {
            assert_eq!(metadata(other.as_bytes()), None, "{other}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(tail in prop::collection::vec(prop::sample::select(b"{}[]\"\\a,:".to_vec()), 0..60)) {
            let object = [b"{\"apiVersion\":\"v1\",\"kind\":\"Pod\",\"metadata\":{".as_slice(), &tail].concat();
            let _ = metadata(&object);
        }
    }
}
