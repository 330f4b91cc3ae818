//! API discovery, one group at a time, so that an unavailable aggregated API affects only its own group.

use std::time::Duration;

use corten_api::meta::{APIGroup, APIGroupList, APIResource, APIResourceList};
use corten_client::Client;
use futures::future::join_all;
use kube::core::ApiResource;
use serde::de::DeserializeOwned;

use crate::context::{Error, ignore_not_found};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// An API group. The core group has an empty name.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) name: String,
    /// Served versions, the preferred one first.
    versions: Vec<String>,
}

/// A resource in the most preferred version that serves it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Resource {
    pub(crate) names: ApiResource,
    pub(crate) namespaced: bool,
    /// All versions that serve it.
    pub(crate) versions: Vec<String>,
    /// Equal for resources that are views of the same objects.
    pub(crate) storage_hash: Option<String>,
    verbs: Vec<String>,
}

impl Resource {
    pub(crate) fn supports(&self, verb: &str) -> bool {
        self.verbs.iter().any(|supported| supported == verb)
    }

    /// Whether it is one of the two built-in Event resources.
    pub(crate) fn is_event(&self) -> bool {
        self.names.plural == "events" && matches!(self.names.group.as_str(), "" | "events.k8s.io")
    }
}

/// The resources of a group, without subresources.
#[derive(Debug, Default)]
pub(crate) struct Discovered {
    pub(crate) resources: Vec<Resource>,
    /// One message for each version whose resources are unknown: `example.com/v1: service unavailable`.
    pub(crate) failures: Vec<String>,
}

/// Returns all groups.
pub(crate) async fn groups(client: &Client) -> Result<Vec<Group>, Error> {
    let list: APIGroupList = get(client, "/apis").await?.ok_or_else(|| "/apis is not served".to_owned())?;
    Ok([Group::core()].into_iter().chain(list.groups.into_iter().map(Group::from)).collect())
}

/// Returns one group. It has no versions if it is not served.
pub(crate) async fn group(client: &Client, name: &str) -> Result<Group, Error> {
    if name.is_empty() {
        return Ok(Group::core());
    }
    let group: Option<APIGroup> = get(client, &format!("/apis/{name}")).await?;
    Ok(group.map_or_else(|| Group { name: name.to_owned(), versions: Vec::new() }, Group::from))
}

/// Returns the URL path of an API version such as `apps/v1`.
pub(crate) fn root_path(api_version: &str) -> String {
    format!("/{}/{api_version}", if api_version.contains('/') { "apis" } else { "api" })
}

impl From<APIGroup> for Group {
    fn from(group: APIGroup) -> Self {
        let preferred = group.preferred_version.map(|preferred| preferred.version);
        let mut versions: Vec<String> = group.versions.into_iter().map(|version| version.version).collect();
        versions.sort_by_key(|version| Some(version) != preferred.as_ref());
        Self { name: group.name, versions }
    }
}

impl Group {
    fn core() -> Self {
        Self { name: String::new(), versions: vec!["v1".to_owned()] }
    }

    fn api_version(&self, version: &str) -> String {
        if self.name.is_empty() { version.to_owned() } else { format!("{}/{version}", self.name) }
    }

    /// Fetches the resources of all versions.
    pub(crate) async fn resources(&self, client: &Client) -> Discovered {
        let paths: Vec<String> = self.versions.iter().map(|version| root_path(&self.api_version(version))).collect();
        let lists = join_all(paths.iter().map(|path| get::<APIResourceList>(client, path))).await;
        let mut discovered = Discovered::default();
        for (version, list) in self.versions.iter().zip(lists) {
            match list {
                Ok(list) => {
                    let entries = list.into_iter().flat_map(|list| list.resources);
                    for entry in entries.filter(|entry| !entry.name.contains('/')) {
                        self.add(&mut discovered.resources, version, entry);
                    }
                }
                Err(error) => discovered.failures.push(format!("{}: {error}", self.api_version(version))),
            }
        }
        discovered
    }

    fn add(&self, resources: &mut Vec<Resource>, version: &str, entry: APIResource) {
        if let Some(known) = resources.iter_mut().find(|known| known.names.plural == entry.name) {
            return known.versions.push(version.to_owned());
        }
        resources.push(Resource {
            names: ApiResource {
                group: self.name.clone(),
                version: version.to_owned(),
                api_version: self.api_version(version),
                kind: entry.kind,
                plural: entry.name,
            },
            namespaced: entry.namespaced,
            versions: vec![version.to_owned()],
            storage_hash: entry.storage_version_hash.filter(|hash| !hash.is_empty()),
            verbs: entry.verbs,
        });
    }
}

/// Fetches a discovery document; `None` if it does not exist.
async fn get<T: DeserializeOwned>(client: &Client, path: &str) -> Result<Option<T>, Error> {
    let request = http::Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError)?;
    let response = tokio::time::timeout(REQUEST_TIMEOUT, client.request(request)).await;
    let response = response.map_err(|_| format!("no response within {}s", REQUEST_TIMEOUT.as_secs()))?;
    Ok(ignore_not_found(response)?)
}
