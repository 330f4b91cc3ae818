//! Conversion of an APIResourceList to the resources of aggregated discovery.

use std::collections::HashMap;

use corten_api::meta::{APIResource, APIResourceList};
use serde_json::{Value, json};

use crate::meta;

/// Returns `None` if `document` is not an APIResourceList.
pub(super) fn convert(document: &[u8]) -> Option<Vec<Value>> {
    let list: APIResourceList = serde_json::from_slice(document).ok()?;
    let parents = list.resources.iter().filter(|resource| !resource.name.contains('/'));
    let mut positions: HashMap<&str, usize> = parents.clone().map(|parent| parent.name.as_str()).zip(0..).collect();
    let mut all: Vec<Value> = parents.map(resource).collect();
    for child in &list.resources {
        let Some((parent, name)) = child.name.split_once('/') else { continue };
        // Metrics adapters list `pods/METRIC` without `pods`. Clients skip a resource without a kind.
        let position = *positions.entry(parent).or_insert_with(|| {
            let placeholder =
                APIResource { name: parent.to_owned(), namespaced: child.namespaced, ..APIResource::default() };
            all.push(resource(&placeholder));
            all.len() - 1
        });
        let subresource = json!({"subresource": name, "responseKind": response_kind(child), "verbs": child.verbs});
        meta::append(&mut all[position], "subresources", subresource);
    }
    Some(all)
}

fn resource(resource: &APIResource) -> Value {
    let mut converted = json!({
        "resource": resource.name,
        "responseKind": response_kind(resource),
        "scope": if resource.namespaced { "Namespaced" } else { "Cluster" },
        "singularResource": resource.singular_name,
        "verbs": resource.verbs,
    });
    for (field, values) in [("shortNames", &resource.short_names), ("categories", &resource.categories)] {
        if let Some(values) = values {
            converted[field] = json!(values);
        }
    }
    converted
}

fn response_kind(APIResource { group, version, kind, .. }: &APIResource) -> Value {
    json!({"group": group.as_deref().unwrap_or_default(), "version": version.as_deref().unwrap_or_default(), "kind": kind})
}
