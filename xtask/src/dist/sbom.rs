//! The software bill of materials, in CycloneDX 1.5. It has no timestamp, so that equal sources give equal files.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::dependencies::{Crate, PROGRAMS};

const ROOT: &str = "corten-release";

/// Describes the crates, and the runtime dependencies in the dashboard's `package-lock.json`.
pub(super) fn render(crates: &[Crate], npm_lock: &Value) -> Value {
    let mut components = BTreeMap::new();
    let mut dependencies = Vec::new();
    let mut top_level = Vec::new();
    for item in crates {
        let reference = purl("cargo", &item.name, &item.version);
        let is_program = PROGRAMS.contains(&item.name.as_str());
        let kind = if is_program { "application" } else { "library" };
        let mut component = component(kind, &reference, &item.name, &item.version, Some(&item.license));
        // A crate of the workspace is not the registry's crate of that name.
        if let Some(digest) = &item.sha256 {
            component["purl"] = json!(reference);
            component["hashes"] = json!([{"alg": "SHA-256", "content": digest}]);
        }
        let needed = item.dependencies.iter().map(|(name, version)| purl("cargo", name, version));
        dependencies.push(json!({"ref": reference, "dependsOn": Vec::from_iter(needed)}));
        top_level.extend(is_program.then(|| reference.clone()));
        components.insert(reference, component);
    }
    for (path, package) in npm_lock["packages"].as_object().into_iter().flatten() {
        let Some((_, name)) = path.rsplit_once("node_modules/").filter(|_| package["dev"] != true) else { continue };
        let version = package["version"].as_str().unwrap_or_default();
        let reference = purl("npm", name, version);
        let mut component = component("library", &reference, name, version, package["license"].as_str());
        component["purl"] = json!(reference);
        if components.insert(reference.clone(), component).is_none() {
            top_level.push(reference);
        }
    }
    dependencies.push(json!({"ref": ROOT, "dependsOn": top_level}));
    json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {
            "component": component("application", ROOT, "corten", env!("CARGO_PKG_VERSION"), Some(env!("CARGO_PKG_LICENSE"))),
        },
        "components": Vec::from_iter(components.into_values()),
        "dependencies": dependencies,
    })
}

fn component(kind: &str, reference: &str, name: &str, version: &str, license: Option<&str>) -> Value {
    let licenses = Vec::from_iter(license.map(|expression| json!({"expression": expression})));
    json!({"type": kind, "bom-ref": reference, "name": name, "version": version, "licenses": licenses})
}

fn purl(kind: &str, name: &str, version: &str) -> String {
    format!("pkg:{kind}/{}@{}", name.replace('@', "%40"), version.replace('+', "%2B"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shipped_packages_of_registries_have_a_package_url() {
        let zstd = ("zstd-sys".to_owned(), "2.0.0+zstd.1".to_owned());
        let crates = [
            Crate {
                name: "corten".into(),
                version: "1".into(),
                dependencies: [zstd.clone()].into(),
                ..Crate::default()
            },
            Crate { name: zstd.0, version: zstd.1, sha256: Some("ff".into()), ..Crate::default() },
        ];
        let lock = json!({"packages": {
            "": {"name": "dashboard"},
            "node_modules/a/node_modules/@xterm/xterm": {"version": "6.0.0", "license": "MIT"},
            "node_modules/vite": {"version": "8.0.0", "dev": true},
        }});
        let sbom = render(&crates, &lock);
        let urls = sbom["components"].as_array().unwrap().iter().map(|component| component["purl"].as_str());
        let zstd = "pkg:cargo/zstd-sys@2.0.0%2Bzstd.1";
        assert_eq!(Vec::from_iter(urls), [None, Some(zstd), Some("pkg:npm/%40xterm/xterm@6.0.0")]);
        assert_eq!(sbom["dependencies"][0], json!({"ref": "pkg:cargo/corten@1", "dependsOn": [zstd]}));
    }
}
