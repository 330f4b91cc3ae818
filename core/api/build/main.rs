//! Writes k8s-openapi's schemas as data. As code, they would be megabytes that every process runs when it starts.

mod metrics;
mod roots;

use std::fs;
use std::path::PathBuf;

use serde_json::Value;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=build");
    let out = PathBuf::from(std::env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    let (mut definitions, roots) = roots::definitions();
    definitions.values_mut().for_each(remove_descriptions);
    let kinds: Vec<_> = roots.iter().map(|root| (root.gvk, &root.definition)).collect();
    fs::write(out.join("kinds.rs"), format!("&{kinds:?}"))?;
    fs::write(out.join("structure.json"), serde_json::to_vec(&definitions)?)?;
    fs::write(out.join("described.json"), serde_json::to_vec(&roots::openapi_definitions())?)?;
    Ok(())
}

fn remove_descriptions(schema: &mut Value) {
    let Some(schema) = schema.as_object_mut() else { return };
    schema.shift_remove("description");
    if let Some(Value::Object(properties)) = schema.get_mut("properties") {
        properties.values_mut().for_each(remove_descriptions);
    }
}
