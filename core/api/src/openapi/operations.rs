//! OpenAPI operations: one method on one path.

use serde_json::{Map, Value, json};

use super::definitions::SpecVersion;
use super::parameters::{self, Parameter};

/// Media types of requests and responses.
const ANY_MEDIA_TYPE: &[&str] = &["*/*"];
const OBJECTS: &[&str] = &["application/json", "application/yaml", "application/vnd.kubernetes.protobuf"];
const LISTS: &[&str] = &[
    "application/json",
    "application/yaml",
    "application/vnd.kubernetes.protobuf",
    "application/json;stream=watch",
    "application/vnd.kubernetes.protobuf;stream=watch",
];
const PATCHES: &[&str] = &[
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    "application/apply-patch+yaml",
];
const TEXT: &[&str] = &["text/plain", "application/json", "application/yaml", "application/vnd.kubernetes.protobuf"];
const JSON: &[&str] = &["application/json"];
const KEY_SET: &[&str] = &["application/jwk-set+json"];

pub(super) const STATUS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Status";
pub(super) const VERSION: &str = "io.k8s.apimachinery.pkg.version.Info";
pub(super) const WATCH_EVENT: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.WatchEvent";
pub(super) const DELETE_OPTIONS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions";
pub(super) const PATCH: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Patch";

/// Tag of the service account signing keys endpoint.
pub(super) const KEYS: &str = "openid";

/// Group, version, kind.
pub(super) type Gvk<'a> = (&'a str, &'a str, &'a str);

/// The response body of an operation.
#[derive(Clone, Debug)]
pub(super) enum Response {
    /// An object of this definition.
    Object(String),
    /// Text or a stream.
    Text,
}

/// One method on one path.
#[derive(Clone, Debug)]
pub(super) struct Operation<'a> {
    pub(super) method: &'static str,
    /// `x-kubernetes-action`; empty for non-resource paths.
    pub(super) action: &'static str,
    pub(super) id: String,
    pub(super) tag: String,
    pub(super) description: String,
    pub(super) parameters: Vec<Parameter>,
    /// Definition of the request body, and whether it is required.
    pub(super) body: Option<(String, bool)>,
    pub(super) response: Response,
    pub(super) codes: &'static [(&'static str, &'static str)],
    pub(super) gvk: Option<Gvk<'a>>,
}

pub(super) const OK: &[(&str, &str)] = &[("200", "OK")];
pub(super) const CREATED: &[(&str, &str)] = &[("200", "OK"), ("201", "Created"), ("202", "Accepted")];
pub(super) const REPLACED: &[(&str, &str)] = &[("200", "OK"), ("201", "Created")];
pub(super) const DELETED: &[(&str, &str)] = &[("200", "OK"), ("202", "Accepted")];

impl Operation<'_> {
    fn consumes(&self) -> &'static [&'static str] {
        match self.action {
            "patch" => PATCHES,
            "" => self.non_resource_media_types(),
            _ => ANY_MEDIA_TYPE,
        }
    }

    fn produces(&self) -> &'static [&'static str] {
        match (self.action, &self.response) {
            ("", Response::Text) if self.tag == KEYS => KEY_SET,
            ("", Response::Text) => JSON,
            ("", Response::Object(_)) => self.non_resource_media_types(),
            ("connect", _) => ANY_MEDIA_TYPE,
            (_, Response::Text) => TEXT,
            ("list" | "watch" | "watchlist", _) => LISTS,
            _ => OBJECTS,
        }
    }

    /// Media types of non-resource paths: all object types for discovery, JSON for the version, none for text.
    fn non_resource_media_types(&self) -> &'static [&'static str] {
        match &self.response {
            Response::Text => &[],
            Response::Object(definition) if definition == VERSION => JSON,
            Response::Object(_) => OBJECTS,
        }
    }

    fn schema(&self, form: SpecVersion) -> Value {
        match &self.response {
            Response::Object(definition) => form.reference(definition),
            Response::Text => json!({"type": "string"}),
        }
    }

    /// Describes the operation, omitting the parameters declared on its path.
    fn describe(&self, common: &[Parameter], form: SpecVersion) -> Value {
        let specific: Vec<Parameter> =
            self.parameters.iter().filter(|parameter| !common.contains(parameter)).copied().collect();
        let mut parameters = parameters::list(&specific, form);
        let mut operation = Map::new();
        operation.insert("description".to_owned(), self.description.as_str().into());
        operation.insert("operationId".to_owned(), self.id.as_str().into());
        operation.insert("tags".to_owned(), json!([self.tag]));
        let mut responses = Map::new();
        for (code, meaning) in self.codes {
            let response = match form {
                SpecVersion::V2 => json!({"description": meaning, "schema": self.schema(form)}),
                SpecVersion::V3 => {
                    json!({"description": meaning, "content": content(self.produces(), &self.schema(form))})
                }
            };
            responses.insert((*code).to_owned(), response);
        }
        responses.insert("401".to_owned(), json!({"description": "Unauthorized"}));
        match form {
            SpecVersion::V2 => {
                if let Some((definition, required)) = &self.body {
                    let mut body = json!({"name": "body", "in": "body", "schema": form.reference(definition)});
                    if *required {
                        body["required"] = true.into();
                    }
                    parameters.insert(0, body);
                }
                if !self.consumes().is_empty() {
                    operation.insert("consumes".to_owned(), self.consumes().into());
                }
                operation.insert("produces".to_owned(), self.produces().into());
                operation.insert("schemes".to_owned(), json!(["https"]));
            }
            SpecVersion::V3 => {
                if let Some((definition, required)) = &self.body {
                    let mut body = json!({"content": content(self.consumes(), &form.reference(definition))});
                    if *required {
                        body["required"] = true.into();
                    }
                    operation.insert("requestBody".to_owned(), body);
                }
            }
        }
        if !parameters.is_empty() {
            operation.insert("parameters".to_owned(), parameters.into());
        }
        operation.insert("responses".to_owned(), responses.into());
        if !self.action.is_empty() {
            operation.insert("x-kubernetes-action".to_owned(), self.action.into());
        }
        if let Some((group, version, kind)) = self.gvk {
            let gvk = json!({"group": group, "kind": kind, "version": version});
            operation.insert("x-kubernetes-group-version-kind".to_owned(), gvk);
        }
        operation.into()
    }
}

fn content(kinds: &[&str], schema: &Value) -> Value {
    kinds.iter().map(|kind| ((*kind).to_owned(), json!({"schema": schema}))).collect::<Map<_, _>>().into()
}

/// Builds a path item. Parameters common to all operations are declared on the path.
pub(super) fn item(operations: &[Operation], form: SpecVersion) -> Value {
    let Some((first, rest)) = operations.split_first() else { return json!({}) };
    let is_common = |parameter: &&Parameter| rest.iter().all(|operation| operation.parameters.contains(parameter));
    let common: Vec<Parameter> = first.parameters.iter().filter(is_common).copied().collect();
    let mut item: Map<String, Value> =
        operations.iter().map(|operation| (operation.method.to_owned(), operation.describe(&common, form))).collect();
    if !common.is_empty() {
        item.insert("parameters".to_owned(), parameters::list(&common, form).into());
    }
    item.into()
}
