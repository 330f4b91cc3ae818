//! API discovery: the resources that a server offers, and the names by which users refer to them.

use std::fmt::Write;

use kube::Client;
use serde_json::Value;

const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// A resource in one version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resource {
    /// The API group; empty for the core group.
    pub group: String,
    /// The version.
    pub version: String,
    /// The kind, such as `Deployment`.
    pub kind: String,
    /// The name in paths, such as `deployments`.
    pub plural: String,
    /// The singular and the short names.
    pub aliases: Vec<String>,
    /// Whether its objects are in namespaces.
    pub namespaced: bool,
    /// Whether it supports `list`.
    pub listable: bool,
}

impl Resource {
    /// Returns the `apiVersion` of its objects.
    #[must_use]
    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.clone() } else { format!("{}/{}", self.group, self.version) }
    }

    /// Returns the path of the collection. The namespace must be a valid path segment.
    #[must_use]
    pub fn path(&self, namespace: Option<&str>) -> String {
        let mut path = format!("/{}/{}", if self.group.is_empty() { "api" } else { "apis" }, self.api_version());
        if let Some(namespace) = namespace.filter(|_| self.namespaced) {
            let _ = write!(path, "/namespaces/{namespace}");
        }
        path + "/" + &self.plural
    }

    /// Whether `name` is its plural, kind or an alias, optionally followed by `.GROUP` or `.VERSION.GROUP`.
    #[must_use]
    pub fn is_named(&self, name: &str) -> bool {
        let (name, suffix) = name.split_once('.').map_or((name, None), |(name, suffix)| (name, Some(suffix)));
        let is_in_group = suffix
            .is_none_or(|suffix| suffix == self.group || suffix.split_once('.') == Some((&self.version, &self.group)));
        let mut names = [&self.plural, &self.kind].into_iter().chain(&self.aliases);
        is_in_group && names.any(|known| known.eq_ignore_ascii_case(name))
    }
}

/// Lists all resources in the server's order of preference: the core group first, and a group's preferred version
/// before its others. The list is empty if the server does not offer aggregated discovery.
pub async fn discover(client: &Client) -> kube::Result<Vec<Resource>> {
    let mut resources = Vec::new();
    for root in ["/api", "/apis"] {
        let request = http::Request::get(root).header(http::header::ACCEPT, AGGREGATED).body(Vec::new());
        let document: Value = client.request(request.map_err(kube::Error::HttpError)?).await?;
        for group in items(&document["items"]) {
            for version in items(&group["versions"]) {
                let all = items(&version["resources"]).filter(|resource| resource["responseKind"]["kind"].is_string());
                resources.extend(all.map(|resource| Resource {
                    group: text(&group["metadata"]["name"]),
                    version: text(&version["version"]),
                    kind: text(&resource["responseKind"]["kind"]),
                    plural: text(&resource["resource"]),
                    aliases: items(&resource["shortNames"]).chain([&resource["singularResource"]]).map(text).collect(),
                    namespaced: resource["scope"] == "Namespaced",
                    listable: items(&resource["verbs"]).any(|verb| verb == "list"),
                }));
            }
        }
    }
    Ok(resources)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
