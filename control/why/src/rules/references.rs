//! Missing ConfigMaps, Secrets and keys. The node's message names them, so no Secret has to be read.

use super::text::{self, between, kubectl, word};
use crate::json::Json;
use crate::object::Object;
use crate::report::{Cause, Finding};

/// Recognizes a missing reference in a message about `pod`.
pub(super) fn missing(pod: &Object, message: &str) -> Option<Finding> {
    if let Some((kind, name, key)) = missing_key(pod, message) {
        let field = if kind == "Secret" { "stringData" } else { "data" };
        let patch =
            format!(r#"patch {} {} -p '{{"{field}":{{"{}":"VALUE"}}}}'"#, kind.to_lowercase(), word(name), word(key));
        let finding = Finding::new(Cause::MissingKey, pod, format!("{kind} {name:?} has no key {key:?}."));
        return Some(
            finding.next(format!("Add it: {}.", kubectl(pod, patch))).next(text::edit(pod, "Or correct the key")),
        );
    }
    let kinds =
        [("ConfigMap", "configmap", Cause::MissingConfigMap), ("Secret", "secret generic", Cause::MissingSecret)];
    kinds.into_iter().find_map(|(kind, command, cause)| {
        let name = between(message, &format!("{} \"", kind.to_lowercase()), "\"")?;
        let create = kubectl(pod, format!("create {command} {} --from-literal=KEY=VALUE", word(name)));
        message.contains(&format!("\"{name}\" not found")).then(|| {
            Finding::new(cause, pod, format!("{kind} {name:?} does not exist."))
                .next(format!("Create it: {create}. The pod then starts by itself."))
        })
    })
}

/// Returns the kind, the name and the key.
fn missing_key<'a>(pod: &'a Object, message: &'a str) -> Option<(&'static str, &'a str, &'a str)> {
    if let Some(key) = between(message, "couldn't find key ", " in ") {
        let kind = if message.contains(" in Secret ") { "Secret" } else { "ConfigMap" };
        return Some((kind, message.rsplit('/').next()?, key));
    }
    let (problem, key) = message.split_once(" references non-existent ")?.1.split_once(" key: ")?;
    let name = between(message, "for volume \"", "\"")?;
    let volume = pod.spec["volumes"].items().iter().find(|volume| volume["name"] == name)?;
    let (kind, field) = if problem == "secret" { ("Secret", "secret") } else { ("ConfigMap", "configMap") };
    let mut sources = [volume].into_iter().chain(volume["projected"]["sources"].items()).map(|source| &source[field]);
    let source = sources.find(|source| source["items"].items().iter().any(|item| item["key"] == key))?;
    Some((kind, source["name"].as_str().or(source["secretName"].as_str())?, key))
}
