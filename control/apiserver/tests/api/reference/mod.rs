//! Compares the served API with the reference OpenAPI document of v1.36. Every path, operation, definition, property,
//! list type, merge key and default must match, or docs/reference/compat.md must explain the difference.

mod compat;
mod properties;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io::Read;
use std::path::Path;

use compat::KnownDifferences;
use properties::ApiProperties;
use serde_json::Value;

use crate::common::Api;

/// Maximum number of differences in the failure message; the file that it names lists all of them.
const MAX_SHOWN_DIFFERENCES: usize = 80;

fn read_gzip(path: &Path) -> String {
    let file = fs::File::open(path).expect("the reference data can be read");
    let mut text = String::new();
    flate2::read::GzDecoder::new(file).read_to_string(&mut text).expect("gzip");
    text
}

async fn get_document(api: &Api, path: &str) -> Value {
    let (code, value) = api.get(path).await;
    assert_eq!(code, 200, "GET {path}: {value}");
    value
}

/// Collects API properties from the server's OpenAPI and discovery documents.
async fn served_properties() -> ApiProperties {
    let api = Api::new().await;
    let mut served = ApiProperties::default();
    properties::add_openapi_v2(&get_document(&api, "/openapi/v2").await, &mut served);
    let groups = get_document(&api, "/apis").await;
    let groups = groups["groups"].as_array().into_iter().flatten();
    let versions = groups.flat_map(|group| group["versions"].as_array().into_iter().flatten().cloned());
    let mut paths: Vec<String> =
        versions.filter_map(|version| version["groupVersion"].as_str().map(|name| format!("apis/{name}"))).collect();
    paths.push("api/v1".to_owned());
    for path in paths {
        properties::add_discovery(&get_document(&api, &format!("/{path}")).await, &mut served);
        properties::add_openapi_v3_defaults(&get_document(&api, &format!("/openapi/v3/{path}")).await, &mut served);
    }
    served
}

/// Collects API properties from the reference data.
fn reference_properties(data: &Path) -> ApiProperties {
    let text = read_gzip(&data.join("kubernetes-1.36-openapi-v2.json.gz"));
    let document = serde_json::from_str(&text).expect("JSON");
    let mut reference = ApiProperties::default();
    properties::add_openapi_v2(&document, &mut reference);
    properties::add_expected_discovery(&document, &mut reference);
    properties::add_declared_defaults(
        &read_gzip(&data.join("kubernetes-1.36-fields.tsv.gz")),
        &document,
        &mut reference,
    );
    reference
}

/// Maps each differing key to a description. A missing operation or definition is reported once, without its details.
fn differences(reference: &ApiProperties, served: &ApiProperties) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for (key, expected) in reference {
        match served.get(key) {
            None if properties::parent_key(key).is_some_and(|parent| !served.contains_key(parent)) => {}
            None => drop(found.insert(key.clone(), format!("missing: {key} = {expected}"))),
            Some(actual) if actual != expected => {
                found.insert(key.clone(), format!("differs: {key} = {actual}, not {expected}"));
            }
            Some(_) => {}
        }
    }
    for (key, actual) in served.iter().filter(|(key, _)| !reference.contains_key(*key)) {
        found.insert(key.clone(), format!("more than the reference: {key} = {actual}"));
    }
    found
}

#[tokio::test]
#[ignore = "needs reference data"]
async fn everything_in_the_reference_is_served_and_equal_or_listed() {
    let data = std::env::var_os("CORTEN_REFERENCE_DATA").expect("`cargo xtask test` sets CORTEN_REFERENCE_DATA");
    let compat = KnownDifferences::read();
    let differences = differences(&reference_properties(Path::new(&data)), &served_properties().await);
    let unlisted: Vec<&str> =
        differences.iter().filter(|(key, _)| !compat.contains(key)).map(|(_, line)| line.as_str()).collect();
    let stale = compat.stale(differences.keys().map(String::as_str));
    if unlisted.is_empty() && stale.is_empty() {
        return;
    }
    let all = Path::new(env!("CARGO_TARGET_TMPDIR")).join("reference-differences.txt");
    fs::write(&all, unlisted.join("\n")).expect("the differences can be written");
    let mut message = String::new();
    for pattern in &stale {
        let _ = writeln!(
            message,
            "docs/reference/compat.md lists `{pattern}`, but nothing differs there any more: remove the row"
        );
    }
    if !unlisted.is_empty() {
        let _ = writeln!(message, "{} differences are not listed in docs/reference/compat.md:", unlisted.len());
        for line in unlisted.iter().take(MAX_SHOWN_DIFFERENCES) {
            let _ = writeln!(message, "  {line}");
        }
        let _ = writeln!(message, "all of them: {}", all.display());
    }
    panic!("{message}");
}
