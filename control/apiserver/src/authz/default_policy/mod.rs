//! The bootstrap RBAC policy, parsed from `policy.txt`.

use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::authz::rules::Rule;

const GROUP: &str = "rbac.authorization.k8s.io";
const READ: [&str; 3] = ["get", "list", "watch"];
const WRITE: [&str; 5] = ["create", "delete", "deletecollection", "patch", "update"];

/// A default role or binding.
#[derive(Debug)]
pub(crate) struct Preset {
    pub(crate) namespace: Option<String>,
    pub(crate) name: String,
    pub(crate) entry: Entry,
}

#[derive(Debug)]
pub(crate) enum Entry {
    /// `to` lists the roles that this one is aggregated into; `from` lists the `aggregate-to-*` labels that it selects.
    Role {
        rules: Vec<Rule>,
        to: Vec<String>,
        from: Vec<String>,
    },
    Binding {
        role: RoleRef,
        subjects: Vec<Value>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RoleRef {
    api_group: &'static str,
    kind: &'static str,
    name: String,
}

impl Preset {
    pub(crate) fn kind(&self) -> &'static str {
        match (&self.entry, &self.namespace) {
            (Entry::Role { .. }, None) => "ClusterRole",
            (Entry::Role { .. }, Some(_)) => "Role",
            (Entry::Binding { .. }, None) => "ClusterRoleBinding",
            (Entry::Binding { .. }, Some(_)) => "RoleBinding",
        }
    }

    pub(crate) fn storage(&self) -> String {
        format!("{}s", self.kind().to_lowercase())
    }

    /// Returns a subject that must be removed from this binding if an earlier version added it.
    pub(crate) fn obsolete_subject(&self) -> Option<Value> {
        (self.name == "system:node").then(|| json!({"apiGroup": GROUP, "kind": "Group", "name": "system:nodes"}))
    }

    pub(crate) fn labels(&self) -> Map<String, Value> {
        let mut labels = Map::new();
        labels.insert("kubernetes.io/bootstrapping".to_owned(), "rbac-defaults".into());
        if let Entry::Role { to, .. } = &self.entry {
            labels.extend(to.iter().map(|role| (label(role), "true".into())));
        }
        labels
    }
}

/// Returns the label that aggregates a ClusterRole into `role`.
pub(crate) fn label(role: &str) -> String {
    format!("rbac.authorization.k8s.io/aggregate-to-{role}")
}

/// Returns all default roles and bindings.
pub(crate) fn presets() -> Vec<Preset> {
    let mut presets: Vec<Preset> = Vec::new();
    for line in include_str!("policy.txt").lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words.as_slice() {
            [] | ["#", ..] => {}
            ["role", name, options @ ..] => presets.push(role(name, options)),
            ["bind", name, words @ ..] => presets.push(binding(name, words)),
            words => {
                if let Some(Preset { entry: Entry::Role { rules, .. }, .. }) = presets.last_mut() {
                    rules.push(rule(words));
                }
            }
        }
    }
    presets
}

fn split_name(name: &str) -> (Option<String>, String) {
    match name.split_once('/') {
        Some((namespace, name)) => (Some(namespace.to_owned()), name.to_owned()),
        None => (None, name.to_owned()),
    }
}

fn role(name: &str, options: &[&str]) -> Preset {
    let values_of = |option: &str| -> Vec<String> {
        options.iter().filter_map(|word| word.strip_prefix(option)).map(str::to_owned).collect()
    };
    let (namespace, name) = split_name(name);
    Preset { namespace, name, entry: Entry::Role { rules: Vec::new(), to: values_of("to="), from: values_of("from=") } }
}

fn binding(name: &str, words: &[&str]) -> Preset {
    let (namespace, name) = split_name(name);
    let role = words.iter().find_map(|word| word.strip_prefix("role="));
    let kind = if namespace.is_some() { "Role" } else { "ClusterRole" };
    let role = RoleRef { api_group: GROUP, kind, name: role.unwrap_or(&name).to_owned() };
    let subjects = words.iter().filter_map(|word| subject(word)).collect();
    Preset { namespace, name, entry: Entry::Binding { role, subjects } }
}

fn subject(word: &str) -> Option<Value> {
    let (kind, name) = word.split_once(':')?;
    match kind {
        "user" => Some(json!({"apiGroup": GROUP, "kind": "User", "name": name})),
        "group" => Some(json!({"apiGroup": GROUP, "kind": "Group", "name": name})),
        "account" => {
            let (namespace, name) = name.split_once('/')?;
            Some(json!({"kind": "ServiceAccount", "name": name, "namespace": namespace}))
        }
        _ => None,
    }
}

fn rule(words: &[&str]) -> Rule {
    let list = |text: &str| -> Vec<String> {
        text.split(',').map(|item| if item == "core" { String::new() } else { item.to_owned() }).collect()
    };
    let verbs = |text: &str| -> Vec<String> {
        let mut verbs: Vec<&str> = Vec::new();
        for verb in text.split(',') {
            match verb {
                "read" => verbs.extend(READ),
                "write" => verbs.extend(WRITE),
                verb => verbs.push(verb),
            }
        }
        verbs.sort_unstable();
        verbs.into_iter().map(str::to_owned).collect()
    };
    match words {
        [verb_list, paths] => Rule { verbs: verbs(verb_list), paths: list(paths), ..Rule::default() },
        [verb_list, groups, resources, names @ ..] => Rule {
            verbs: verbs(verb_list),
            api_groups: list(groups),
            resources: list(resources),
            resource_names: names.first().map_or_else(Vec::new, |names| list(names)),
            paths: Vec::new(),
        },
        _ => Rule::default(),
    }
}

/// Returns the Node authorizer's static rules, which do not depend on the object.
pub(crate) fn node_rules() -> Vec<Rule> {
    let node_role = presets().into_iter().find(|preset| preset.name == "system:node" && preset.kind() == "ClusterRole");
    match node_role.map(|preset| preset.entry) {
        Some(Entry::Role { rules, .. }) => rules,
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_policy_line_is_parsed() {
        let text = include_str!("policy.txt");
        let all = presets();
        let heads = text.lines().filter(|line| line.starts_with("role ") || line.starts_with("bind ")).count();
        assert_eq!(all.len(), heads);
        let rules: usize =
            all.iter().map(|preset| if let Entry::Role { rules, .. } = &preset.entry { rules.len() } else { 0 }).sum();
        assert_eq!(rules, text.lines().filter(|line| line.starts_with("  ")).count());
        for preset in &all {
            match &preset.entry {
                Entry::Role { rules, from, .. } => {
                    assert!(!rules.is_empty() || !from.is_empty(), "{} has no rules", preset.name);
                    assert!(rules.iter().all(|rule| !rule.verbs.is_empty()), "{}", preset.name);
                }
                Entry::Binding { role, subjects } => {
                    // Nodes get their permissions from the Node authorizer.
                    assert!(!subjects.is_empty() || preset.name == "system:node", "{} has no subjects", preset.name);
                    let bound = |other: &Preset| {
                        other.name == role.name && other.namespace == preset.namespace && other.kind() == role.kind
                    };
                    assert!(all.iter().any(bound), "{} binds {role:?}, which is none of the presets", preset.name);
                }
            }
        }
    }

    #[test]
    #[ignore = "needs reference data"]
    fn default_policy_covers_upstream_policy() {
        let data = std::env::var_os("CORTEN_REFERENCE_DATA").expect("`cargo xtask test` sets CORTEN_REFERENCE_DATA");
        let dir = std::path::Path::new(&data).join("rbac");
        let ours = presets();
        let mut lacking = Vec::new();
        for file in ["cluster-roles", "namespace-roles", "cluster-role-bindings", "namespace-role-bindings"] {
            let text = std::fs::read_to_string(dir.join(format!("{file}.yaml"))).expect("the reference can be read");
            let list: Value = serde_saphyr::from_str(&text).expect("YAML");
            for theirs in list["items"].as_array().into_iter().flatten() {
                let metadata = &theirs["metadata"];
                let preset = ours.iter().find(|preset| {
                    metadata["name"] == *preset.name
                        && metadata["namespace"].as_str() == preset.namespace.as_deref()
                        && theirs["kind"] == preset.kind()
                });
                let Some(preset) = preset else {
                    lacking.push(format!("{} {}", theirs["kind"], metadata["name"]));
                    continue;
                };
                for (key, value) in metadata["labels"].as_object().into_iter().flatten() {
                    assert_eq!(preset.labels().get(key), Some(value), "{}", preset.name);
                }
                match &preset.entry {
                    Entry::Role { rules, .. } => {
                        let theirs: Option<Vec<Rule>> = serde_json::from_value(theirs["rules"].clone()).expect("rules");
                        let missing = crate::authz::rules::missing(rules, &theirs.unwrap_or_default());
                        lacking.extend(missing.iter().map(|line| format!("{}: {line}", preset.name)));
                    }
                    Entry::Binding { role, subjects } => {
                        assert_eq!(theirs["roleRef"], json!(role), "{}", preset.name);
                        let missing = theirs["subjects"].as_array().into_iter().flatten();
                        let missing = missing.filter(|subject| !subjects.contains(subject));
                        lacking.extend(missing.map(|subject| format!("{}: {subject}", preset.name)));
                    }
                }
            }
        }
        assert_eq!(lacking.join("\n"), "");
    }
}
