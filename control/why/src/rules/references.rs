//! Missing ConfigMaps, Secrets and keys. The node's message names them, so no Secret has to be read.

use corten_api::api::core::v1::KeyToPath;

use super::Context;
use super::text::{self, between, kubectl, word};
use crate::object::Object;
use crate::optional::OrEmpty;
use crate::report::{Cause, Finding, Source};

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
                .next(text::edit(pod, "If it has another name, correct that instead"))
        })
    })
}

/// Adds what a missing reference may have meant: the same name in another namespace, a similar one, or another key.
pub(super) fn add_lookalikes(cx: &Context<'_>, finding: &mut Finding) {
    let name = between(&finding.summary, "\"", "\"").unwrap_or_default();
    let namespace = finding.object.namespace.as_deref().unwrap_or_default();
    let kind = ("", finding.summary.trim_start_matches("TLS ").split(' ').next().unwrap_or_default());
    let lookalikes = || match finding.cause {
        Cause::MissingKey => {
            let keys = &cx.get(kind, namespace, name).found()?.values()?.keys;
            Some(format!("its keys: {}", text::list(keys.keys())))
        }
        Cause::MissingConfigMap | Cause::MissingSecret | Cause::MissingClaim | Cause::IngressBackendMissing
            if finding.summary.ends_with("does not exist.") =>
        {
            let mut namesakes = cx.named(kind, name).unwrap_or_default().into_iter();
            if let Some(other) = namesakes.find(|other| other.namespace != namespace) {
                return Some(format!("there is one in namespace {}, but it must be in {namespace}", other.namespace));
            }
            let names = cx.list(kind, namespace)?.into_iter().map(|other| other.name.as_str());
            let similar = text::list(names.filter(|other| strsim::normalized_damerau_levenshtein(other, name) >= 0.5));
            (!similar.is_empty()).then(|| format!("similar names: {similar}"))
        }
        _ => None,
    };
    if let Some(text) = lookalikes() {
        *finding = finding.clone().with(Source::Spec, text);
    }
}

/// Returns the kind, the name and the key.
fn missing_key<'a>(pod: &'a Object, message: &'a str) -> Option<(&'static str, &'a str, &'a str)> {
    if let Some(key) = between(message, "couldn't find key ", " in ") {
        let kind = if message.contains(" in Secret ") { "Secret" } else { "ConfigMap" };
        return Some((kind, message.rsplit('/').next()?, key));
    }
    let (problem, key) = message.split_once(" references non-existent ")?.1.split_once(" key: ")?;
    let name = between(message, "for volume \"", "\"")?;
    let volume = pod.as_pod().spec.volumes.or_empty().iter().find(|volume| volume.name == name)?;
    let has_key = |items: &Option<Vec<KeyToPath>>| items.or_empty().iter().any(|item| item.key == key);
    let projected = volume.projected.iter().flat_map(|projected| projected.sources.or_empty());
    if problem == "secret" {
        let direct = volume.secret.iter().map(|secret| (secret.secret_name.or_empty(), &secret.items));
        let projected = projected.flat_map(|source| &source.secret).map(|secret| (&*secret.name, &secret.items));
        return Some(("Secret", direct.chain(projected).find(|(_, items)| has_key(items))?.0, key));
    }
    let direct = volume.config_map.iter().map(|map| (&map.name, &map.items));
    let projected = projected.flat_map(|source| &source.config_map).map(|map| (&map.name, &map.items));
    Some(("ConfigMap", direct.chain(projected).find(|(_, items)| has_key(items))?.0, key))
}
