//! Missing ConfigMaps, Secrets and keys. The node's message names them, so no Secret has to be read.

use corten_api::api::core::v1::KeyToPath;

use super::Context;
use super::text::{self, kubectl, word};
use crate::messages::nodes::MissingReference;
use crate::object::Object;
use crate::optional::OrEmpty;
use crate::report::{Cause, Detail, Finding, Source};

/// Recognizes a missing reference in a message about `pod`.
pub(super) fn missing(pod: &Object, message: &str) -> Option<Finding> {
    Some(match MissingReference::parse(message)? {
        MissingReference::Object(kind, name) => missing_object(pod, kind, name),
        MissingReference::Key(kind, name, key) => missing_key(pod, kind, name, key),
        MissingReference::KeyOfVolume(kind, volume, key) => {
            missing_key(pod, kind, source_of(pod, kind, volume, key)?, key)
        }
    })
}

fn missing_object(pod: &Object, kind: &'static str, name: &str) -> Finding {
    let (cause, command) = if kind == "Secret" {
        (Cause::MissingSecret, "secret generic")
    } else {
        (Cause::MissingConfigMap, "configmap")
    };
    let create = kubectl(pod, format!("create {command} {} --from-literal=KEY=VALUE", word(name)));
    Finding::new(cause, pod, format!("{kind} {name:?} does not exist."))
        .lacking(kind, name)
        .next(format!("Create it: {create}. The pod then starts by itself."))
        .next(text::edit(pod, "If it has another name, correct that instead"))
}

fn missing_key(pod: &Object, kind: &'static str, name: &str, key: &str) -> Finding {
    let field = if kind == "Secret" { "stringData" } else { "data" };
    let patch =
        format!(r#"patch {} {} -p '{{"{field}":{{"{}":"VALUE"}}}}'"#, kind.to_lowercase(), word(name), word(key));
    Finding::new(Cause::MissingKey, pod, format!("{kind} {name:?} has no key {key:?}."))
        .lacking(kind, name)
        .next(format!("Add it: {}.", kubectl(pod, patch)))
        .next(text::edit(pod, "Or correct the key"))
}

/// Adds what a missing reference may have meant: the same name in another namespace, a similar one, or another key.
pub(super) fn add_lookalikes(cx: &Context<'_>, finding: &mut Finding) {
    let Some(Detail::Missing { kind, name }) = &finding.detail else { return };
    let namespace = finding.object.namespace.as_deref().unwrap_or_default();
    let kind = ("", *kind);
    let lookalikes = || match finding.cause {
        Cause::MissingKey => {
            let keys = &cx.get(kind, namespace, name).found()?.values()?.keys;
            Some(format!("its keys: {}", text::list(keys.keys())))
        }
        _ => {
            let mut namesakes = cx.named(kind, name).unwrap_or_default().into_iter();
            if let Some(other) = namesakes.find(|other| other.namespace != namespace) {
                return Some(format!("there is one in namespace {}, but it must be in {namespace}", other.namespace));
            }
            let names = cx.list(kind, namespace)?.into_iter().map(|other| other.name.as_str());
            let similar = text::list(names.filter(|other| strsim::normalized_damerau_levenshtein(other, name) >= 0.5));
            (!similar.is_empty()).then(|| format!("similar names: {similar}"))
        }
    };
    if let Some(text) = lookalikes() {
        *finding = finding.clone().with(Source::Spec, text);
    }
}

/// Returns the name of the ConfigMap or Secret from which a volume takes a key.
fn source_of<'a>(pod: &'a Object, kind: &str, name: &str, key: &str) -> Option<&'a str> {
    let volume = pod.as_pod().spec.volumes.or_empty().iter().find(|volume| volume.name == name)?;
    let has_key = |items: &Option<Vec<KeyToPath>>| items.or_empty().iter().any(|item| item.key == key);
    let projected = volume.projected.iter().flat_map(|projected| projected.sources.or_empty());
    if kind == "Secret" {
        let direct = volume.secret.iter().map(|secret| (secret.secret_name.or_empty(), &secret.items));
        let projected = projected.flat_map(|source| &source.secret).map(|secret| (&*secret.name, &secret.items));
        return Some(direct.chain(projected).find(|(_, items)| has_key(items))?.0);
    }
    let direct = volume.config_map.iter().map(|map| (&map.name, &map.items));
    let projected = projected.flat_map(|source| &source.config_map).map(|map| (&map.name, &map.items));
    Some(direct.chain(projected).find(|(_, items)| has_key(items))?.0)
}
