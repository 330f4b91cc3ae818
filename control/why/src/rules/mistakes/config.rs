//! The variables, ConfigMaps and Secrets of a pod.
//!
//! Invariant: a value may be a password, so findings have only names and keys.

use corten_api::api::core::v1::EnvVar;

use super::{Mistake, finding};
use crate::log::has_any;
use crate::object::{Flaw, Object};
use crate::optional::OrEmpty;
use crate::report::{Cause, Finding, Source};
use crate::rules::Context;
use crate::rules::containers::Container;
use crate::rules::mounts::{self, Mount};
use crate::rules::text::{self, kubectl, word};
use crate::snapshot::Lookup;

/// The most references and variables of a container that are checked.
const MAX_ENTRIES: usize = 200;

/// A container's reference to a ConfigMap or Secret.
#[derive(Default)]
struct Reference<'a> {
    kind: &'static str,
    name: &'a str,
    is_optional: bool,
    /// The key of a single variable.
    key: Option<&'a str>,
    /// Whether a volume selects keys, and may rename them.
    has_items: bool,
    /// `None` for variables.
    mount: Option<Mount<'a>>,
}

pub(super) fn pod(cx: &Context<'_>, pod: &Object) -> Vec<Mistake> {
    let mut mistakes = Vec::new();
    for container in Container::all(pod).filter(Container::has_run) {
        mistakes.extend(variables(container));
        for reference in references(container).take(MAX_ENTRIES) {
            match cx.get(("", reference.kind), &pod.namespace, reference.name) {
                Lookup::Found(source) => {
                    mistakes.extend(reference.outdated(cx, container, source));
                    mistakes.extend(reference.missing_key(pod, source).or_else(|| reference.flawed(pod, source)));
                }
                Lookup::Missing if container.is_running() || reference.is_optional => {
                    mistakes.push(reference.missing(pod));
                }
                _ => {}
            }
        }
    }
    mistakes
}

fn references(container: Container<'_>) -> impl Iterator<Item = Reference<'_>> {
    let new =
        |kind, name, optional| Reference { kind, name, is_optional: optional == Some(true), ..Reference::default() };
    let single = container.env().iter().filter_map(move |variable| {
        let source = variable.value_from.as_ref()?;
        Some(match (&source.config_map_key_ref, &source.secret_key_ref) {
            (Some(map), _) => Reference { key: Some(&map.key), ..new("ConfigMap", map.name.as_str(), map.optional) },
            (_, Some(secret)) => Reference { key: Some(&secret.key), ..new("Secret", &secret.name, secret.optional) },
            _ => return None,
        })
    });
    let whole = container.spec.env_from.or_empty().iter().filter_map(move |source| {
        let map = source.config_map_ref.as_ref().map(|map| new("ConfigMap", &map.name, map.optional));
        map.or(source.secret_ref.as_ref().map(|secret| new("Secret", &secret.name, secret.optional)))
    });
    let mounted = Mount::all(container).filter_map(move |mount| {
        let (reference, items) = match (&mount.volume.config_map, &mount.volume.secret) {
            (Some(map), _) => (new("ConfigMap", &map.name, map.optional), &map.items),
            (_, Some(secret)) => (new("Secret", secret.secret_name.or_empty(), secret.optional), &secret.items),
            _ => return None,
        };
        Some(Reference { has_items: items.is_some(), mount: Some(mount), ..reference })
    });
    single.chain(whole).chain(mounted)
}

impl Reference<'_> {
    fn title(&self) -> String {
        format!("{} {:?}", self.kind, self.name)
    }

    fn usage(&self) -> String {
        self.mount.map_or_else(|| "it provides variables".to_owned(), |mount| format!("it provides {mount}"))
    }

    fn missing(&self, pod: &Object) -> Mistake {
        let effect =
            if self.is_optional { "and is skipped because it is optional" } else { "so a new pod cannot start" };
        let finding = finding(pod, format!("{} does not exist, {effect}.", self.title()), self.usage());
        Mistake::Possible(finding.next(text::edit(pod, "Create it, or correct the name")))
    }

    fn missing_key(&self, pod: &Object, source: &Object) -> Option<Mistake> {
        let keys = &source.values().filter(|_| !self.has_items)?.keys;
        let key = self.mount.map_or(self.key, |mount| mount.spec.sub_path.as_deref())?;
        let report = |effect: &str, change| {
            let summary = format!("{} has no key {key:?}, so {effect}.", self.title());
            finding(pod, summary, format!("its keys: {}", text::list(keys.keys()))).next(text::edit(pod, change))
        };
        match self.mount {
            _ if keys.contains_key(key) => None,
            Some(_) => Some(Mistake::Likely(report("that subPath is an empty directory", mounts::MOUNT_ONE_FILE))),
            None => Some(Mistake::Possible(report("its variable is not set", "Add the key, or correct it"))),
        }
    }

    fn flawed(&self, pod: &Object, source: &Object) -> Option<Mistake> {
        let used = source.values()?.keys.iter().filter(|(key, _)| self.key.is_none_or(|wanted| wanted == *key));
        let mut flaws = used.filter_map(|(key, flaw)| Some((key, (*flaw)?)));
        let (key, flaw) = flaws.find(|(_, flaw)| self.mount.is_none() || *flaw == Flaw::DoubleEncoding)?;
        let step = match flaw {
            Flaw::DoubleEncoding => "Give stringData and --from-literal the plain value; only data is encoded.",
            Flaw::Reference => "Move the value into the container's env, below the variable, and write $(NAME).",
            Flaw::WholeFile => "Load the file with --from-env-file, not --from-file.",
            Flaw::Newline | Flaw::Space | Flaw::Quotes => {
                "Write the value again, without quotes, and with printf instead of echo."
            }
        };
        let summary = format!("The value of key {key:?} in {} {flaw}.", self.title());
        let finding = finding(pod, summary, self.usage()).next(step).next("Then restart the pods.");
        // Other values are often parsed, which drops the newline.
        let is_password = has_any(&key.to_lowercase(), &["pass", "token", "user"]);
        Some(if is_password && flaw == Flaw::Newline { Mistake::Likely(finding) } else { Mistake::Possible(finding) })
    }

    fn outdated(&self, cx: &Context<'_>, container: Container<'_>, source: &Object) -> Option<Mistake> {
        let started = container.started()?;
        let modified = source.values()?.modified.filter(|modified| *modified > started)?;
        let (effect, rate): (_, fn(_) -> _) = match self.mount {
            None => ("variables are not updated", Mistake::Likely),
            Some(mount) if mount.spec.sub_path.is_some() => ("a subPath mount is not updated", Mistake::Likely),
            Some(_) => ("the program may not reload its files", Mistake::Possible),
        };
        // A ReplicaSet or ReplicationController has no rollouts.
        let step = match text::template(container.pod).filter(|name| !name.starts_with("replica")) {
            Some(name) => format!("Restart the pods: {}.", kubectl(source, format!("rollout restart {name}"))),
            None => "Recreate the pod.".to_owned(),
        };
        let [started, modified] = [started, modified].map(|time| text::duration(cx.since(Some(time))));
        let predicate = format!("started before {} changed, and {effect}", self.title());
        let finding = container.finding(Cause::ConfigOutdated, predicate).warning();
        let finding = finding.next("First save any data that is outside its persistent volumes.").next(step);
        Some(rate(finding.with(Source::Status, format!("started {started} ago; changed {modified} ago"))))
    }
}

fn variables(container: Container<'_>) -> Vec<Mistake> {
    let all = container.env();
    let all = &all[..all.len().min(MAX_ENTRIES)];
    let examine = |(index, variable): (usize, &EnvVar)| {
        let name = variable.name.as_str();
        let value = variable.value.or_empty();
        let later = &all[index + 1..];
        let refers = |among: &[EnvVar], open: &str, close: &str| {
            value.contains('$') && among.iter().any(|it| value.contains(&format!("{open}{}{close}", it.name)))
        };
        let report = |problem: &str, change: &str| -> Finding {
            let setting = format!("env of container {}", container.name);
            finding(container.pod, format!("Variable {} {problem}.", word(name)), setting)
                .next(text::edit(container.pod, change))
        };
        Some(match () {
            () if later.iter().any(|other| other.name == name && other != variable) => {
                Mistake::Possible(report("is defined twice, and the last value wins", "Remove one"))
            }
            () if refers(later, "$(", ")") => Mistake::Likely(report(
                "refers to one that is defined after it, so it is not expanded",
                "Move each variable above those that use it",
            )),
            () if refers(all, "${", "}") || refers(all, "$", "") => Mistake::Possible(report(
                "has a reference that only a shell would expand",
                "Write $(NAME), not $NAME or ${NAME}",
            )),
            () => Mistake::Possible(report(&Flaw::of(value)?.to_string(), "Correct its value")),
        })
    };
    all.iter().enumerate().filter_map(examine).collect()
}
