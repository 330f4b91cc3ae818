//! Checks the manual's table of records, and their stored types, against the declarations.

use corten_store::Format;
use serde_json::Value;

const HEADER: &str = "# Records in the store

<!-- Generated from the declarations that bin/roles/src/formats.rs lists. -->

The servers keep this state as JSON beside the Kubernetes objects. A key that ends with a slash is a prefix. A server that cannot read a
user, a revocation, an upgrade, a rotation or the alerts names the record, and leaves it as it is.
While the record of a user's revocation is unreadable, that user's requests fail with 503.
The [other formats](../operations/upgrade.md#format-versions) have their versions too.

| Content | Key | Version |
|---|---|---|
";

fn all() -> impl Iterator<Item = Format> {
    let features = [
        vec![corten_server::SERVERS.format()],
        corten_apiserver::formats(),
        corten_maintenance::formats(),
        corten_ca_rotation::formats(),
        corten_alerts::formats(),
        corten_health::formats(),
        corten_registry::formats(),
        corten_cluster_images::formats(),
    ];
    features.into_iter().flatten()
}

#[test]
fn the_reference_page_is_current() {
    let rows = all().map(|Format { content, key, version, .. }| format!("| {content} | `{key}` | {version} |\n"));
    expect_test::expect_file!["../../../docs/reference/records.md"]
        .assert_eq(&(HEADER.to_owned() + &rows.collect::<String>()));
}

/// Released servers read these values. Before you accept a diff, see docs/checklists/add-a-feature.md.
#[test]
fn the_stored_types_are_unchanged() {
    let mut text = String::new();
    for Format { key, version, schema, .. } in all() {
        let mut schema = schema.to_value();
        remove_comments(&mut schema);
        let definitions = schema.as_object_mut().and_then(|root| root.remove("$defs")).unwrap_or_default();
        text += &format!("{key} version {version}: {schema}\n");
        for (name, definition) in definitions.as_object().into_iter().flatten() {
            text += &format!("    {name}: {definition}\n");
        }
    }
    expect_test::expect_file!["formats.txt"].assert_eq(&text);
}

/// A field can have one of these names too, but its schema is not a string.
fn remove_comments(schema: &mut Value) {
    match schema {
        Value::Object(fields) => {
            fields.retain(|name, value| !(["$schema", "description", "title"].contains(&&**name) && value.is_string()));
            fields.values_mut().for_each(remove_comments);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_comments),
        _ => {}
    }
}
