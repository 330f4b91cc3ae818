//! Mistakes in a container's environment variables.
//!
//! Invariant: a value may be a password, so findings have only the names of variables.

use std::collections::BTreeSet;

use corten_api::api::core::v1::EnvVar;

use super::containers::Container;
use super::log_causes::Explanation;
use super::{CLAIM, Context, SERVICE, SETTLE_SECONDS, text};
use crate::messages::Code;
use crate::messages::logs::{self, Symptom};
use crate::optional::OrEmpty;

pub(super) fn find<'a>(container: Container<'a>, name: &str) -> Option<&'a EnvVar> {
    container.env().iter().rfind(|variable| variable.name == name)
}

/// Explains a line of a log that quotes a reference to a variable as the spec has it.
pub(super) fn unexpanded(container: Container<'_>, line: &str) -> Option<Explanation> {
    let variables = container.env().iter();
    let values = variables.map(|variable| (format!("variable {}", variable.name), variable.value.or_empty()));
    let words = container.command_line().take_while(|word| !word.ends_with("sh"));
    values.chain(words.map(|word| ("its command line".to_owned(), word))).find_map(|(place, value)| {
        let reference = references(value).find(|reference| references(line).any(|quoted| quoted == *reference))?;
        let (reason, change) = match reference.strip_prefix('(').map(|name| find(container, name)) {
            Some(Some(_)) => ("is defined after it", "Move each variable above those that use it"),
            Some(None) => ("is not defined", "Define the variable in env or envFrom"),
            None => ("only a shell would expand", "Write $(NAME), not $NAME or ${NAME}"),
        };
        Some(Explanation::new(format!("{place} refers to a variable that {reason}"), text::edit(container.pod, change)))
    })
}

/// Returns the name after each `$`, with its opening bracket.
fn references(text: &str) -> impl Iterator<Item = &str> {
    let is_end = |c: char| !c.is_ascii_alphanumeric() && !"_({".contains(c);
    let names = text.split('$').skip(1).filter_map(move |rest| rest.split(is_end).next());
    names.filter(|name| name.contains(|c: char| c.is_ascii_uppercase()))
}

/// Explains a lowercase line about a bad port by the variables that Services set.
pub(super) fn service_link(cx: &Context<'_>, container: Container<'_>, line: &str) -> Option<Explanation> {
    let pod = container.pod;
    let address = logs::service_link_address(line);
    if pod.as_pod().spec.enable_service_links == Some(false) || address.is_none() && !logs::is_bad_port(line) {
        return None;
    }
    let mut services = cx.list(SERVICE, &pod.namespace)?;
    services.retain(|it| {
        !it.as_service().is_headless() && address.is_none_or(|address| it.as_service().cluster_ip() == address)
    });
    let names = services.iter().map(|service| format!("{}_PORT", service.name.to_uppercase().replace('-', "_")));
    let names = text::list(names.filter(|name| find(container, name).is_none()));
    let problem = match services[..] {
        _ if names.is_empty() => return None,
        [only] => format!("Service {:?} sets the variable {names} to a URL", only.name),
        _ => format!("it rejects a port, and Services set these variables to URLs: {names}"),
    };
    Some(Explanation::new(problem, text::edit(pod, "Set enableServiceLinks to false, or set the variable yourself")))
}

fn secret_names(container: Container<'_>) -> BTreeSet<&str> {
    let single = container.env().iter().flat_map(|variable| &variable.value_from.or_empty().secret_key_ref);
    let whole = container.spec.env_from.or_empty().iter().flat_map(|source| &source.secret_ref);
    single.map(|secret| &*secret.name).chain(whole.map(|secret| &*secret.name)).collect()
}

/// Explains a failed login in a lowercase log by a Secret that is newer than a volume of the namespace.
pub(super) fn changed_password(cx: &Context<'_>, container: Container<'_>, log: &str) -> Option<Explanation> {
    let namespace = &container.pod.namespace;
    let is_newer = |name: &&str| {
        let modified = cx.get(("", "Secret"), namespace, name).found().and_then(|it| it.values()?.modified);
        let mut claims = cx.list(CLAIM, namespace).unwrap_or_default().into_iter();
        modified.is_some() && claims.any(|claim| cx.since(claim.created) > cx.since(modified) + SETTLE_SECONDS)
    };
    let mut names = secret_names(container).into_iter().filter(|_| Symptom::LoginFailed.is_in(log));
    let name = cx.optionally(|| names.find(is_newer))?;
    Some(Explanation::new(
        format!("its login fails, and Secret {name:?} has changed since a volume of the namespace was created"),
        "A database keeps the password of its first start. Set the new one in the database, or restore the old one.",
    ))
}

/// Names the Secrets to check if a lowercase log suggests a bad value.
pub(super) fn suspect_secrets(container: Container<'_>, log: &str) -> Option<String> {
    let names = secret_names(container);
    (!names.is_empty() && (Symptom::TrailingNewline.is_in(log) || Symptom::LoginFailed.is_in(log))).then(|| {
        format!("Check Secret {} for a wrong value, or a trailing newline from echo without -n.", text::list(names))
    })
}

/// Says where variables come from, if a lowercase log suggests that one is missing.
pub(super) fn unset(container: Container<'_>, log: &str) -> Option<String> {
    let sources = container.spec.env_from.or_empty().iter();
    let names = text::list(sources.filter_map(|source| {
        source.secret_ref.as_ref().map(|secret| &secret.name).or(source.config_map_ref.as_ref().map(|map| &map.name))
    }));
    (!names.is_empty() && Symptom::UnsetVariable.is_in(log)).then(|| {
        format!(
            "envFrom needs one key for each variable in {names}: load a file with --from-env-file, not --from-file."
        )
    })
}
