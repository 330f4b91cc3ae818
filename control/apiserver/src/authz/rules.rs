//! RBAC policy rules: request matching and rule coverage.
//!
//! Spec: <https://kubernetes.io/docs/reference/access-authn-authz/rbac/>

use std::collections::{BTreeSet, HashMap};

use serde::{Deserialize, Deserializer, Serialize};

use super::attributes::{Attributes, AuthzTarget};

/// A rule of a role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Rule {
    #[serde(deserialize_with = "list", skip_serializing_if = "Vec::is_empty")]
    pub(crate) api_groups: Vec<String>,
    #[serde(rename = "nonResourceURLs", deserialize_with = "list", skip_serializing_if = "Vec::is_empty")]
    pub(crate) paths: Vec<String>,
    #[serde(deserialize_with = "list", skip_serializing_if = "Vec::is_empty")]
    pub(crate) resource_names: Vec<String>,
    #[serde(deserialize_with = "list", skip_serializing_if = "Vec::is_empty")]
    pub(crate) resources: Vec<String>,
    #[serde(deserialize_with = "list")]
    pub(crate) verbs: Vec<String>,
}

/// Deserializes a list, treating null as empty.
fn list<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

const ALL: &str = "*";

fn has(list: &[String], value: &str) -> bool {
    list.iter().any(|entry| entry == ALL || entry == value)
}

/// Returns whether a rule's resources match `resource` and `subresource`, which is empty for the main resource.
///
/// The two are compared as one text, because some access reviews have `deployments/status` as their resource.
fn has_resource(list: &[String], resource: &str, subresource: &str) -> bool {
    let matches = |entry: &str, resource: &str| match entry.strip_prefix(resource) {
        Some(rest) if subresource.is_empty() => rest.is_empty(),
        Some(rest) => rest.strip_prefix('/') == Some(subresource),
        None => false,
    };
    list.iter().any(|entry| entry == ALL || matches(entry, resource) || matches(entry, ALL))
}

/// Returns whether a rule's non-resource URLs match `path`: `/healthz/*` matches `/healthz/ping`.
fn has_path(list: &[String], path: &str) -> bool {
    list.iter().any(|entry| entry == path || entry.strip_suffix('*').is_some_and(|start| path.starts_with(start)))
}

impl Rule {
    /// Returns whether the rule allows the request.
    pub(crate) fn allows(&self, attributes: &Attributes<'_>) -> bool {
        if !has(&self.verbs, &attributes.verb) {
            return false;
        }
        match &attributes.target {
            AuthzTarget::Path(path) => has_path(&self.paths, path),
            AuthzTarget::Resource(resource) => {
                has(&self.api_groups, resource.group)
                    && has_resource(&self.resources, resource.resource, resource.subresource)
                    && (self.resource_names.is_empty()
                        || self.resource_names.iter().any(|name| *name == *resource.name))
            }
        }
    }

    /// Returns whether this rule alone allows everything that `other` allows.
    fn covers(&self, other: &Self) -> bool {
        let all = |held: &[String], requested: &[String]| requested.iter().all(|requested| has(held, requested));
        let resources = other.resources.iter().all(|requested| {
            let (resource, subresource) = requested.split_once('/').unwrap_or((requested, ""));
            self.resources.contains(requested) || has_resource(&self.resources, resource, subresource)
        });
        let names = self.resource_names.is_empty()
            || (!other.resource_names.is_empty()
                && other.resource_names.iter().all(|name| self.resource_names.contains(name)));
        // A path ending in `*` is covered by itself and by any shorter wildcard prefix.
        let paths = other.paths.iter().all(|path| has_path(&self.paths, path));
        all(&self.verbs, &other.verbs) && all(&self.api_groups, &other.api_groups) && resources && names && paths
    }

    /// Splits the rule into atomic rules: one verb with one group, one resource and at most one name, or one verb with
    /// one path.
    fn breakdown(&self) -> Vec<Self> {
        let one = |text: &String| vec![text.clone()];
        let mut singles = Vec::new();
        for verb in &self.verbs {
            for group in &self.api_groups {
                for resource in &self.resources {
                    let single =
                        Self { verbs: one(verb), api_groups: one(group), resources: one(resource), ..Self::default() };
                    if self.resource_names.is_empty() {
                        singles.push(single);
                    } else {
                        let named = |name| Self { resource_names: one(name), ..single.clone() };
                        singles.extend(self.resource_names.iter().map(named));
                    }
                }
            }
            singles.extend(self.paths.iter().map(|path| Self {
                verbs: one(verb),
                paths: one(path),
                ..Self::default()
            }));
        }
        singles
    }

    /// Formats the rule for error messages.
    fn describe(&self) -> String {
        let fields = [
            ("APIGroups", &self.api_groups),
            ("Resources", &self.resources),
            ("NonResourceURLs", &self.paths),
            ("ResourceNames", &self.resource_names),
            ("Verbs", &self.verbs),
        ];
        let shown = fields.iter().filter(|(_, list)| !list.is_empty());
        let shown: Vec<String> = shown.map(|(name, list)| format!("{name}:{}", quoted(list))).collect();
        format!("{{{}}}", shown.join(", "))
    }
}

/// Formats a list for error messages: `["a" "b"]`.
pub(crate) fn quoted(list: &[String]) -> String {
    let quoted: Vec<String> = list.iter().map(|text| format!("{text:?}")).collect();
    format!("[{}]", quoted.join(" "))
}

/// Maximum number of atomic rules in a role. A larger role is rejected without comparison.
const MAX_ATOMIC_RULES: usize = 10_000;
/// Maximum number of rules listed in an escalation error.
const MAX_LINES: usize = 100;

/// Returns the permissions in `requested` that `held` does not cover, sorted, one line per resource.
pub(crate) fn missing(held: &[Rule], requested: &[Rule]) -> Vec<String> {
    let size = |rule: &Rule| {
        let resources =
            rule.api_groups.len().saturating_mul(rule.resources.len()).saturating_mul(rule.resource_names.len().max(1));
        rule.verbs.len().saturating_mul(resources.saturating_add(rule.paths.len()))
    };
    let mut lines = BTreeSet::new();
    if requested.iter().fold(0_usize, |sum, rule| sum.saturating_add(size(rule))) > MAX_ATOMIC_RULES {
        return vec![format!("more than {MAX_ATOMIC_RULES} permissions")];
    }
    for rule in requested {
        // Fast path: most rules are covered whole by a single held rule.
        if held.iter().any(|held| held.covers(rule)) {
            continue;
        }
        let singles = rule.breakdown().into_iter();
        let uncovered = singles.filter(|single| !held.iter().any(|held| held.covers(single)));
        let mut joined: Vec<Rule> = Vec::new();
        let mut positions = HashMap::new();
        for single in uncovered {
            if !single.paths.is_empty() {
                joined.push(single);
                continue;
            }
            let what = (single.api_groups.clone(), single.resources.clone(), single.resource_names.clone());
            match positions.get(&what).and_then(|index: &usize| joined.get_mut(*index)) {
                Some(existing) if !existing.verbs.contains(&single.verbs[0]) => existing.verbs.extend(single.verbs),
                Some(_) => {}
                None => {
                    positions.insert(what, joined.len());
                    joined.push(single);
                }
            }
        }
        lines.extend(joined.iter().map(Rule::describe));
    }
    let more = lines.len().saturating_sub(MAX_LINES);
    let mut lines: Vec<String> = lines.into_iter().take(MAX_LINES).collect();
    if more > 0 {
        lines.push(format!("and {more} more"));
    }
    lines
}

/// Returns the rules in `required` that `existing` does not cover.
pub(crate) fn uncovered_rules(existing: &[Rule], required: &[Rule]) -> Vec<Rule> {
    required.iter().filter(|rule| !missing(existing, std::slice::from_ref(rule)).is_empty()).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::super::attributes::Resource;
    use super::*;

    fn rule(text: &str) -> Rule {
        let list = |text: &str| -> Vec<String> {
            text.split(',').map(|item| if item == "core" { String::new() } else { item.to_owned() }).collect()
        };
        let parts: Vec<&str> = text.split(' ').collect();
        match parts.as_slice() {
            [verbs, paths] => Rule { verbs: list(verbs), paths: list(paths), ..Rule::default() },
            [verbs, groups, resources, names @ ..] => Rule {
                verbs: list(verbs),
                api_groups: list(groups),
                resources: list(resources),
                resource_names: names.first().map_or_else(Vec::new, |names| list(names)),
                paths: Vec::new(),
            },
            _ => panic!("a rule has two to four parts: {text}"),
        }
    }

    #[test]
    fn a_large_role_is_compared_in_bounded_work() {
        let many = |count: usize| Rule {
            verbs: vec!["get".to_owned()],
            api_groups: (0..count).map(|number| format!("g{number}")).collect(),
            resources: (0..count).map(|number| format!("r{number}")).collect(),
            ..Rule::default()
        };
        assert_eq!(missing(&[], &[many(447)]), [format!("more than {MAX_ATOMIC_RULES} permissions")]);
        let lines = missing(&[], &[many(99)]);
        assert_eq!((lines.len(), lines[MAX_LINES].as_str()), (MAX_LINES + 1, "and 9701 more"));
    }

    /// `verb group resource[/subresource] [name]`, or `verb /path`.
    fn allows(rule_text: &str, request: &str) -> bool {
        let parts: Vec<&str> = request.split(' ').collect();
        let attributes = match parts.as_slice() {
            [verb, path] => Attributes { verb: (*verb).into(), target: AuthzTarget::Path(path) },
            [verb, group, resource, name @ ..] => {
                let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
                let group = if *group == "core" { "" } else { group };
                let name = name.first().copied().unwrap_or_default().into();
                let resource = Resource { group, resource, subresource, name, ..Resource::default() };
                Attributes { verb: (*verb).into(), target: AuthzTarget::Resource(resource) }
            }
            _ => panic!("a request has two to four parts: {request}"),
        };
        rule(rule_text).allows(&attributes)
    }

    #[test]
    fn rules_match_requests() {
        let cases = [
            ("get core pods", "get core pods", true),
            ("get core pods", "get core pods a", true),
            ("get core pods", "list core pods", false),
            ("get core pods", "get apps pods", false),
            ("get core pods", "get core pods/log", false),
            ("get core pods/log", "get core pods/log", true),
            ("get core pods/log", "get core pods", false),
            ("* * *", "get core pods/log x", true),
            ("* * *", "* * *", true),
            ("get * *", "* * *", false),
            ("* * *", "get /healthz", false),
            ("get core */scale", "get core deployments/scale", true),
            ("get core */scale", "get core deployments", false),
            ("get core */*", "get core pods", false),
            ("get core configmaps a,b", "get core configmaps b", true),
            ("get core configmaps a,b", "get core configmaps c", false),
            ("list core configmaps a,b", "list core configmaps", false),
            ("get /healthz", "get /healthz", true),
            ("get /healthz", "get /healthz/ping", false),
            ("get /healthz/*", "get /healthz/ping", true),
            ("get /healthz/*", "get /healthz", false),
            ("* *", "put /any", true),
            ("* *", "get core pods", false),
        ];
        for (rule_text, request, expected) in cases {
            assert_eq!(allows(rule_text, request), expected, "{rule_text:?} and {request:?}");
        }
    }

    #[test]
    fn a_resource_can_include_its_subresource() {
        let allows = |entry: &str| has_resource(&[entry.to_owned()], "deployments/status", "");
        let entries = ["deployments/status", "*", "deployments", "deployments/scale", "*/status"];
        assert_eq!(entries.map(allows), [true, true, false, false, false]);
    }

    fn lines(held: &[&str], requested: &[&str]) -> String {
        let rules = |texts: &[&str]| -> Vec<Rule> { texts.iter().map(|text| rule(text)).collect() };
        missing(&rules(held), &rules(requested)).join("\n")
    }

    #[test]
    fn missing_permissions_are_grouped_by_resource() {
        assert_eq!(lines(&["* * *", "* *"], &["get,list core,apps pods x", "get /a/*"]), "");
        assert_eq!(lines(&["get core pods", "list core pods"], &["get,list core pods"]), "");
        assert_eq!(lines(&["get core pods a", "get core pods b"], &["get core pods a,b"]), "");
        assert_eq!(lines(&["get core */scale"], &["get core pods/scale"]), "");
        assert_eq!(lines(&["get core *"], &["get core pods/scale,*/x,*"]), "");
        assert_eq!(lines(&["get /a/*"], &["get /a/b,/a/b/*"]), "");
        expect_test::expect![[r#"
            {APIGroups:["" ], Resources:["pods"], Verbs:["list" "watch"]}"#]]
        .assert_eq(&lines(&["get core pods"], &["get,list,watch core pods"]).replace("[\"\"]", "[\"\" ]"));
        let requested = ["get core pods", "get core secrets a,b", "get,put /a/*"];
        expect_test::expect![[r#"
            {APIGroups:[""], Resources:["pods"], Verbs:["get"]}
            {APIGroups:[""], Resources:["secrets"], ResourceNames:["a"], Verbs:["get"]}
            {APIGroups:[""], Resources:["secrets"], ResourceNames:["b"], Verbs:["get"]}
            {NonResourceURLs:["/a/*"], Verbs:["get"]}
            {NonResourceURLs:["/a/*"], Verbs:["put"]}"#]]
        .assert_eq(&lines(&["get core pods a", "get /a"], &requested));
        assert_eq!(lines(&["get core pods a"], &["get core pods"]).lines().count(), 1, "one name is not all");
        assert_eq!(lines(&["get core a/*"], &["get core a/b"]).lines().count(), 1, "only */b is special");
    }

    #[test]
    fn null_lists_are_empty() {
        let rule: Rule = serde_json::from_str(r#"{"verbs":null,"apiGroups":null}"#).expect("a rule");
        assert_eq!(rule, Rule::default());
    }
}
