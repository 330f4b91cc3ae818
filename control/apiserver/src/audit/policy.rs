//! The audit policy: its file format, validation and rule matching.
//!
//! Spec: <https://kubernetes.io/docs/reference/config-api/apiserver-audit.v1/>

use corten_api::{codec, label};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::identity::Identity;

const API_VERSION: &str = "audit.k8s.io/v1";

/// How much of a request is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Level {
    None,
    Metadata,
    Request,
    RequestResponse,
}

/// When an event is generated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    RequestReceived,
    ResponseStarted,
    ResponseComplete,
    Panic,
}

/// The attributes of a request that rules match.
pub(crate) struct RequestInfo<'a> {
    /// `None` if authentication failed.
    pub(crate) user: Option<&'a Identity>,
    pub(crate) verb: &'a str,
    pub(crate) path: &'a str,
    /// `None` for a non-resource URL.
    pub(crate) object: Option<ObjectRef<'a>>,
}

/// The target of a resource request. An empty field is unspecified.
#[derive(Clone, Copy, Default)]
pub(crate) struct ObjectRef<'a> {
    pub(crate) group: &'a str,
    pub(crate) version: &'a str,
    pub(crate) resource: &'a str,
    pub(crate) subresource: &'a str,
    pub(crate) namespace: &'a str,
    pub(crate) name: &'a str,
}

/// How a request is audited.
pub(super) struct Decision {
    pub(super) level: Level,
    pub(super) omit_stages: Vec<Stage>,
    pub(super) omit_managed_fields: bool,
}

/// Why a policy file is invalid.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct AuditPolicyError(String);

/// A valid `audit.k8s.io/v1` Policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditPolicy {
    rules: Vec<Rule>,
    omit_stages: Vec<Stage>,
    omit_managed_fields: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Rule {
    level: Level,
    users: Vec<String>,
    user_groups: Vec<String>,
    verbs: Vec<String>,
    resources: Vec<GroupResources>,
    namespaces: Vec<String>,
    non_resource_urls: Vec<String>,
    omit_stages: Vec<Stage>,
    omit_managed_fields: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct GroupResources {
    group: String,
    resources: Vec<String>,
    resource_names: Vec<String>,
}

impl AuditPolicy {
    /// Parses and validates a policy in YAML or JSON. Unknown and duplicate fields are errors.
    pub fn parse(bytes: &[u8]) -> Result<Self, AuditPolicyError> {
        let (value, findings) = codec::yaml(bytes).map_err(|error| AuditPolicyError(error.0))?;
        if let Some(finding) = findings.flush_duplicates().messages().into_iter().next() {
            return Err(AuditPolicyError(finding));
        }
        let known = ["apiVersion", "kind", "metadata", "rules", "omitStages", "omitManagedFields"];
        let fields = Fields::new(&value, String::new(), &known)?;
        for (name, expected) in [("apiVersion", API_VERSION), ("kind", "Policy")] {
            if value[name] != expected {
                return Err(fields.error(name, format!("must be {expected}, not {}", value[name])));
            }
        }
        let rules = fields.objects("rules", Rule::parse)?;
        if rules.is_empty() {
            return Err(fields.error("rules", "at least one rule is required"));
        }
        let omit_managed_fields = fields.get("omitManagedFields")?.unwrap_or_default();
        Ok(Self { rules, omit_stages: fields.list("omitStages")?, omit_managed_fields })
    }

    /// Applies the first matching rule. Returns `None` if the request is not audited.
    pub(super) fn decide(&self, request: &RequestInfo<'_>) -> Option<Decision> {
        let rule = self.rules.iter().find(|rule| rule.matches(request)).filter(|rule| rule.level != Level::None)?;
        Some(Decision {
            level: rule.level,
            omit_stages: [&self.omit_stages[..], &rule.omit_stages].concat(),
            omit_managed_fields: rule.omit_managed_fields.unwrap_or(self.omit_managed_fields),
        })
    }
}

impl Rule {
    fn parse(value: &Value, path: String) -> Result<Self, AuditPolicyError> {
        let known = [
            "level",
            "users",
            "userGroups",
            "verbs",
            "resources",
            "namespaces",
            "nonResourceURLs",
            "omitStages",
            "omitManagedFields",
        ];
        let fields = Fields::new(value, path, &known)?;
        let no_level = || fields.error("level", "is required: None, Metadata, Request or RequestResponse");
        let rule = Self {
            level: fields.get("level")?.ok_or_else(no_level)?,
            users: fields.list("users")?,
            user_groups: fields.list("userGroups")?,
            verbs: fields.list("verbs")?,
            resources: fields.objects("resources", GroupResources::parse)?,
            namespaces: fields.list("namespaces")?,
            non_resource_urls: fields.list("nonResourceURLs")?,
            omit_stages: fields.list("omitStages")?,
            omit_managed_fields: fields.get("omitManagedFields")?,
        };
        for url in rule.non_resource_urls.iter().filter(|url| *url != "*") {
            let why = if !url.starts_with('/') {
                "non-resource URL rules must begin with a '/' character"
            } else if url.strip_suffix('*').unwrap_or(url).contains('*') {
                "non-resource URL wildcards '*' must be the final character of the rule"
            } else {
                continue;
            };
            return Err(fields.error("nonResourceURLs", format!("{url:?}: {why}")));
        }
        if !rule.non_resource_urls.is_empty() && rule.selects_resources() {
            return Err(
                fields.error("nonResourceURLs", "rules cannot apply to both regular resources and non-resource URLs")
            );
        }
        Ok(rule)
    }

    fn selects_resources(&self) -> bool {
        !self.resources.is_empty() || !self.namespaces.is_empty()
    }

    fn matches(&self, request: &RequestInfo<'_>) -> bool {
        let matches_target = match &request.object {
            Some(object) => {
                self.non_resource_urls.is_empty()
                    && empty_or_any(&self.namespaces, |namespace| namespace == object.namespace)
                    && empty_or_any(&self.resources, |resources| resources.matches(object))
            }
            None => {
                let matches_path = |url: &String| match url.strip_suffix('*') {
                    Some(prefix) => request.path.starts_with(prefix),
                    None => url == request.path,
                };
                !self.selects_resources() && empty_or_any(&self.non_resource_urls, matches_path)
            }
        };
        matches_target
            && empty_or_any(&self.verbs, |verb| verb == request.verb)
            && empty_or_any(&self.users, |name| request.user.is_some_and(|user| user.name == *name))
            && empty_or_any(&self.user_groups, |group| request.user.is_some_and(|user| user.is_in(group)))
    }
}

impl GroupResources {
    fn parse(value: &Value, path: String) -> Result<Self, AuditPolicyError> {
        let fields = Fields::new(value, path, &["group", "resources", "resourceNames"])?;
        let group: String = fields.get("group")?.unwrap_or_default();
        if let Some(why) = label::subdomain_problems(&group).first().filter(|_| !["", "*"].contains(&group.as_str())) {
            return Err(fields.error("group", format!("{group:?}: {why}")));
        }
        let (resources, resource_names) = (fields.list("resources")?, fields.list("resourceNames")?);
        if resources.is_empty() && !resource_names.is_empty() {
            return Err(fields.error("resourceNames", "using resourceNames requires at least one resource"));
        }
        Ok(Self { group, resources, resource_names })
    }

    fn matches(&self, object: &ObjectRef<'_>) -> bool {
        let matches_resource = |pattern: &String| match pattern.split_once('/') {
            None => pattern == "*" || (pattern == object.resource && object.subresource.is_empty()),
            Some((resource, "*")) => resource == object.resource,
            Some((resource, subresource)) => {
                (resource == "*" || resource == object.resource)
                    && subresource == object.subresource
                    && !subresource.is_empty()
            }
        };
        (self.group == object.group || self.group == "*")
            && empty_or_any(&self.resource_names, |name| name == object.name)
            && empty_or_any(&self.resources, matches_resource)
    }
}

/// An empty list of a rule matches everything.
fn empty_or_any<T>(list: &[T], matches: impl Fn(&T) -> bool) -> bool {
    list.is_empty() || list.iter().any(matches)
}

/// Reads the fields of an object, with their paths in errors.
struct Fields<'a> {
    value: &'a Value,
    /// Empty, or ends with a dot.
    path: String,
}

impl<'a> Fields<'a> {
    fn new(value: &'a Value, path: String, known: &[&str]) -> Result<Self, AuditPolicyError> {
        let Some(map) = value.as_object() else {
            let name = path.strip_suffix('.').unwrap_or("the policy");
            return Err(AuditPolicyError(format!("{name} must be a mapping with the fields {}", known.join(", "))));
        };
        let fields = Self { value, path };
        match map.keys().find(|name| !known.contains(&name.as_str())) {
            Some(name) => Err(fields.error(name, format!("unknown field; the fields are {}", known.join(", ")))),
            None => Ok(fields),
        }
    }

    fn error(&self, name: &str, why: impl std::fmt::Display) -> AuditPolicyError {
        AuditPolicyError(format!("{}{name}: {why}", self.path))
    }

    fn get<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, AuditPolicyError> {
        Option::deserialize(&self.value[name]).map_err(|error| self.error(name, error))
    }

    fn list<T: DeserializeOwned>(&self, name: &str) -> Result<Vec<T>, AuditPolicyError> {
        Ok(self.get(name)?.unwrap_or_default())
    }

    fn objects<T>(
        &self,
        name: &str,
        parse: fn(&Value, String) -> Result<T, AuditPolicyError>,
    ) -> Result<Vec<T>, AuditPolicyError> {
        let items = self.list::<Value>(name)?;
        items.iter().enumerate().map(|(index, item)| parse(item, format!("{}{name}[{index}].", self.path))).collect()
    }
}
