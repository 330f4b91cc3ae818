//! OpenAPI documents, generated from k8s-openapi's schemas, the marker table and the list of served resources.
//!
//! `kubectl` reads v3 (explain, validation by the server) and, up to 1.26, v2 in gnostic's protobuf form.
//! Specs: OpenAPI 2.0 and 3.0; extensions as k8s.io/kube-openapi writes them.

mod custom;
mod definitions;
mod gnostic;
mod non_resource;
mod operations;
mod parameters;
mod paths;

use serde_json::{Map, Value, json};

use crate::names::{Names, Scope};
use definitions::{Definitions, SpecVersion, references};
use operations::{DELETE_OPTIONS, Gvk, PATCH, STATUS, WATCH_EVENT};

/// A served resource.
#[derive(Clone, Debug)]
pub struct ServedResource<'a> {
    /// Its names.
    pub names: &'a Names<'a>,
    /// Kind of its lists.
    pub list_kind: &'a str,
    /// Its scope.
    pub scope: Scope,
    /// Its verbs.
    pub verbs: &'static [&'static str],
    /// Whether a delete responds with the deleted object.
    pub returns_deleted_object: bool,
    /// Its subresources.
    pub subresources: Vec<ServedSubresource<'a>>,
    /// The schema of a custom resource.
    pub custom: Option<CustomResource<'a>>,
}

/// The published schema of one version of a custom resource.
#[derive(Clone, Debug)]
pub struct CustomResource<'a> {
    /// Its `openAPIV3Schema`.
    pub schema: Value,
    /// The fields that selectors support.
    pub selectable_fields: &'a [&'a str],
}

/// A served subresource.
#[derive(Clone, Copy, Debug)]
pub struct ServedSubresource<'a> {
    /// Its name in paths.
    pub name: &'static str,
    /// The group, version and kind of its requests and responses.
    pub gvk: (&'a str, &'a str, &'a str),
    /// Its verbs.
    pub verbs: &'static [&'static str],
}

/// OpenAPI document generator. Holds megabytes, so drop it after use.
pub struct Documents<'a> {
    served: &'a [ServedResource<'a>],
    group_versions: &'a [(&'a str, &'a str)],
    library: Definitions,
    version: &'a str,
}

impl<'a> Documents<'a> {
    /// Reads all definitions. `version` is the server's, such as `v1.36.0`.
    #[must_use]
    pub fn new(served: &'a [ServedResource<'a>], group_versions: &'a [(&'a str, &'a str)], version: &'a str) -> Self {
        Self { served, group_versions, library: Definitions::read(group_versions), version }
    }

    /// Returns the names of the v3 documents: the path prefixes that they describe, such as `apis/apps/v1`.
    #[must_use]
    pub fn v3_names(&self) -> Vec<String> {
        non_resource::all(self.group_versions, SpecVersion::V3).into_keys().collect()
    }

    /// One v3 document.
    #[must_use]
    pub fn v3(&self, name: &str) -> Value {
        let (mut paths, mut roots) = (Map::new(), Vec::new());
        if let Some((path, item)) = non_resource::all(self.group_versions, SpecVersion::V3).remove(name) {
            references(&item, &mut roots);
            paths.insert(path, item);
        }
        let in_document = |kind: &&ServedResource| match kind.names.group {
            "" => name == format!("api/{}", kind.names.version),
            group => name == format!("apis/{group}/{}", kind.names.version),
        };
        let mut schemas = Map::new();
        for kind in self.served.iter().filter(in_document) {
            schemas.extend(custom::definitions(kind, SpecVersion::V3, &self.library));
            paths::add(&mut paths, kind, SpecVersion::V3, &|gvk| self.find(kind, gvk));
            roots.extend(self.roots(kind));
        }
        paths.sort_keys();
        schemas.extend(self.library.closure(roots, SpecVersion::V3));
        schemas.sort_keys();
        json!({
            "openapi": "3.0.0",
            "info": {"title": "Kubernetes", "version": self.version},
            "paths": paths,
            "components": {
                "schemas": schemas,
                "securitySchemes": {"BearerToken": {
                    "type": "apiKey", "description": "A bearer token.", "name": "authorization", "in": "header",
                }},
            },
            "security": [{"BearerToken": []}],
        })
    }

    /// Returns the v2 document for all groups.
    #[must_use]
    pub fn v2(&self) -> Value {
        let (mut paths, mut roots) = (Map::new(), Vec::new());
        paths.extend(non_resource::all(self.group_versions, SpecVersion::V2).into_values());
        roots.extend(non_resource::DEFINITIONS.map(non_resource::definition));
        let mut schemas = Map::new();
        for kind in self.served {
            schemas.extend(custom::definitions(kind, SpecVersion::V2, &self.library));
            paths::add(&mut paths, kind, SpecVersion::V2, &|gvk| self.find(kind, gvk));
            roots.extend(self.roots(kind));
        }
        paths.sort_keys();
        schemas.extend(self.library.closure(roots, SpecVersion::V2));
        schemas.sort_keys();
        json!({
            "swagger": "2.0",
            "info": {"title": "Kubernetes", "version": self.version},
            "paths": paths,
            "definitions": schemas,
            "parameters": parameters::shared(),
            "security": [{"BearerToken": []}],
            "securityDefinitions": {"BearerToken": {
                "type": "apiKey", "description": "A bearer token.", "name": "authorization", "in": "header",
            }},
        })
    }

    /// Returns the definition name of a type in the operations of `kind`.
    fn find(&self, kind: &ServedResource, gvk: Gvk) -> String {
        let is_custom = kind.custom.is_some() && gvk.0 == kind.names.group;
        if is_custom { custom::name(gvk) } else { self.library.find(gvk) }
    }

    /// Returns the definitions that a kind's operations refer to.
    fn roots(&self, kind: &ServedResource) -> Vec<String> {
        let names = kind.names;
        let kinds = [names.kind, kind.list_kind].map(|kind| (names.group, names.version, kind));
        let subresources = kind.subresources.iter().map(|subresource| subresource.gvk);
        let gvks: Vec<Gvk> = kinds.into_iter().chain(subresources).collect();
        let common = [DELETE_OPTIONS, PATCH, STATUS, WATCH_EVENT].map(str::to_owned);
        gvks.into_iter().map(|gvk| self.library.find(gvk)).chain(common).chain(custom::references(kind)).collect()
    }
}

/// A v2 document in gnostic's protobuf form.
#[must_use]
pub fn protobuf(v2: &Value) -> Vec<u8> {
    gnostic::document(v2)
}

#[cfg(test)]
mod tests {
    use super::*;

    static DEPLOYMENTS: Names = Names {
        group: "apps",
        version: "v1",
        kind: "Deployment",
        plural: "deployments",
        singular: "deployment",
        short: &[],
        categories: &[],
    };

    static SERVED: std::sync::LazyLock<[ServedResource; 1]> = std::sync::LazyLock::new(|| {
        [ServedResource {
            names: &DEPLOYMENTS,
            list_kind: "DeploymentList",
            scope: Scope::Namespaced,
            verbs: &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"],
            returns_deleted_object: false,
            custom: None,
            subresources: vec![
                ServedSubresource {
                    name: "status",
                    gvk: ("apps", "v1", "Deployment"),
                    verbs: &["get", "patch", "update"],
                },
                ServedSubresource {
                    name: "scale",
                    gvk: ("autoscaling", "v1", "Scale"),
                    verbs: &["get", "patch", "update"],
                },
            ],
        }]
    });
    const GROUPS: &[(&str, &str)] = &[("apps", "v1")];

    #[test]
    fn v3_describes_paths_and_everything_they_refer_to() {
        let documents = Documents::new(&*SERVED, GROUPS, "v1.36.0");
        assert!(documents.v3_names().contains(&"apis/apps/v1".to_owned()), "{:?}", documents.v3_names());
        let document = documents.v3("apis/apps/v1");
        let patch = &document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"]["patch"];
        assert_eq!(patch["x-kubernetes-group-version-kind"]["kind"], "Deployment");
        assert_eq!(patch["operationId"], "patchAppsV1NamespacedDeployment");
        let names: Vec<&str> =
            patch["parameters"].as_array().expect("a list").iter().filter_map(|p| p["name"].as_str()).collect();
        assert!(names.contains(&"fieldValidation"), "{names:?}");
        let schemas = document["components"]["schemas"].as_object().expect("schemas");
        let containers = &schemas["io.k8s.api.core.v1.PodSpec"]["properties"]["containers"];
        assert_eq!(containers["x-kubernetes-patch-merge-key"], "name");
        assert_eq!(schemas["io.k8s.api.apps.v1.Deployment"]["x-kubernetes-group-version-kind"][0]["group"], "apps");
        assert!(schemas.contains_key("io.k8s.api.autoscaling.v1.Scale"));
        assert!(!schemas.contains_key("io.k8s.api.core.v1.Node"), "only what is referred to");
        let text = document.to_string();
        assert!(!text.contains("$defs"), "all references are resolved");
        assert!(!text.contains("#/parameters/"), "v3 inlines parameters");
    }

    #[test]
    fn v3_discovery_document_includes_response_schemas() {
        let document = Documents::new(&*SERVED, GROUPS, "v1.36.0").v3("apis/apps");
        assert!(document["components"]["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.APIGroup"].is_object());
        assert!(document["paths"]["/apis/apps/"]["get"].is_object());
    }

    #[test]
    fn v2_has_a_protobuf_form() {
        let document = Documents::new(&*SERVED, GROUPS, "v1.36.0").v2();
        assert!(document["definitions"]["io.k8s.api.apps.v1.Deployment"].is_object());
        let bytes = protobuf(&document);
        assert!(bytes.len() > 10_000 && bytes.starts_with(b"\x0a\x032.0"));
    }
}
