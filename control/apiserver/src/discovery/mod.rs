//! API discovery: groups, versions and resources, OpenAPI and OpenID documents.

mod groups;
pub(crate) mod openapi;
pub(crate) mod openid;

use std::net::SocketAddr;

use corten_api::names::{Names, Scope};
use corten_api::status::Status;
use corten_kinds::{AnyKind, ProxyTarget, Subresource};
use http::header::{ACCEPT, ETAG, IF_NONE_MATCH, VARY};
use http::{HeaderValue, StatusCode};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::aggregator::ApiService;
use crate::http::negotiate::{self, Representation, ResponseFormat};
use crate::http::request::Request;
use crate::http::response::{self, Response};
use crate::http::route::subresource_name;
use crate::storage::kinds::Kinds;

pub(crate) use groups::version_priority;
use groups::{Group, Version, groups};

/// Discovery priority of each group, as upstream. Higher values are listed first.
const GROUP_PRIORITIES: &[(&str, i32)] = &[
    ("", 18_000),
    ("apiregistration.k8s.io", 17_900),
    ("apps", 17_800),
    ("events.k8s.io", 17_750),
    ("authentication.k8s.io", 17_700),
    ("authorization.k8s.io", 17_600),
    ("autoscaling", 17_500),
    ("batch", 17_400),
    ("certificates.k8s.io", 17_300),
    ("networking.k8s.io", 17_200),
    ("policy", 17_100),
    ("rbac.authorization.k8s.io", 17_000),
    ("storage.k8s.io", 16_800),
    ("admissionregistration.k8s.io", 16_700),
    ("apiextensions.k8s.io", 16_700),
    ("scheduling.k8s.io", 16_600),
    ("coordination.k8s.io", 16_500),
    ("node.k8s.io", 16_300),
    ("discovery.k8s.io", 16_200),
    ("flowcontrol.apiserver.k8s.io", 16_100),
    ("resource.k8s.io", 15_900),
    ("metrics.k8s.io", 100),
];
/// Priority of the groups of custom resources.
const DEFAULT_GROUP_PRIORITY: i32 = 1_000;

/// Returns the discovery priority of a group.
pub(crate) fn group_priority(group: &str) -> i32 {
    GROUP_PRIORITIES.iter().find(|(name, _)| *name == group).map_or(DEFAULT_GROUP_PRIORITY, |(_, priority)| *priority)
}

/// Serves `/api`, `/apis` and their groups and versions. `address` is where clients reach this server.
pub(crate) fn serve(
    kinds: &Kinds,
    services: &[ApiService],
    address: SocketAddr,
    request: &Request,
    parts: &[&str],
) -> Result<Response, Status> {
    let discovery_version = |format: ResponseFormat| match format.representation {
        Representation::Discovery(version) => Some(version),
        _ => None,
    };
    let (core, named): (Vec<_>, Vec<_>) = groups(kinds, services).into_iter().partition(|group| group.name.is_empty());
    match parts {
        ["api"] => document(request, |format| match discovery_version(format) {
            Some(version) => (aggregated(kinds, version, &core), true),
            None => (legacy_versions(&core, address), false),
        }),
        ["apis"] => document(request, |format| match discovery_version(format) {
            Some(version) => (aggregated(kinds, version, &named), true),
            None => {
                let groups: Vec<Value> = named.iter().map(group).collect();
                (json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups}), false)
            }
        }),
        ["apis", name] => {
            let mut group =
                named.iter().find(|group| group.name == *name).map(group).ok_or_else(Status::no_such_path)?;
            group["kind"] = "APIGroup".into();
            group["apiVersion"] = "v1".into();
            document(request, |_| (group, false))
        }
        ["api", version] if served_kinds(kinds, "", version).next().is_some() => {
            document(request, |_| (resources(kinds, "", version), false))
        }
        ["apis", group, version] if served_kinds(kinds, group, version).next().is_some() => {
            document(request, |_| (resources(kinds, group, version), false))
        }
        _ => Err(Status::no_such_path()),
    }
}

/// Responds with a document and its ETag. `make` also returns whether the document is aggregated discovery.
fn document(request: &Request, make: impl FnOnce(ResponseFormat) -> (Value, bool)) -> Result<Response, Status> {
    let format = negotiate::accept(request.header(ACCEPT))?;
    let (value, is_aggregated) = make(format);
    let text = value.to_string();
    let etag = format!("\"{}\"", hex::encode_upper(Sha256::digest(text.as_bytes())));
    if request.header(IF_NONE_MATCH) == Some(&etag) {
        return Ok(response::not_modified(&etag));
    }
    let mut response = match format.representation {
        Representation::Discovery(version) if is_aggregated => {
            let kind = format!("application/json;g=apidiscovery.k8s.io;v={version};as=APIGroupDiscoveryList");
            let kind = HeaderValue::from_str(&kind).map_err(Status::internal)?;
            response::new(StatusCode::OK, kind, response::full(text))
        }
        _ => response::value(StatusCode::OK, &value),
    };
    if let Ok(etag) = HeaderValue::from_str(&etag) {
        response.headers_mut().insert(ETAG, etag);
    }
    response.headers_mut().insert(VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}

/// Returns the group versions by group priority, and within a group from the preferred version.
fn group_versions<'a>(kinds: &'a Kinds, services: &'a [ApiService]) -> Vec<(&'a str, &'a str)> {
    let pairs = |Group { name, versions }: Group<'a>| versions.into_iter().map(move |version| (name, version.name));
    groups(kinds, services).into_iter().flat_map(pairs).collect()
}

/// Returns the kinds of a group version, sorted by resource name.
fn served_kinds<'a>(kinds: &'a Kinds, group: &str, version: &str) -> impl Iterator<Item = &'a dyn AnyKind> + use<'a> {
    let in_group_version = |kind: &&dyn AnyKind| kind.names().group == group && kind.names().version == version;
    let mut kinds: Vec<&dyn AnyKind> = kinds.all().map(|kind| &**kind).filter(in_group_version).collect();
    kinds.sort_by_key(|kind| kind.names().plural);
    kinds.into_iter()
}

/// Returns the subresources of a kind, in upstream's order.
fn subresources(kind: &dyn AnyKind) -> Vec<Subresource> {
    let mut all = kind.subresources().to_vec();
    if kind.custom().is_none() {
        all.sort_by_key(|subresource| subresource_name(*subresource));
    }
    all
}

fn group(Group { name, versions }: &Group<'_>) -> Value {
    let entry =
        |version: &Version<'_>| json!({"groupVersion": format!("{name}/{}", version.name), "version": version.name});
    let versions: Vec<Value> = versions.iter().map(entry).collect();
    json!({"name": name, "versions": versions, "preferredVersion": versions.first()})
}

fn legacy_versions(core: &[Group<'_>], address: SocketAddr) -> Value {
    let versions: Vec<&str> = core.iter().flat_map(|group| &group.versions).map(|version| version.name).collect();
    let address = address.to_string();
    json!({
        "kind": "APIVersions",
        "versions": versions,
        "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": address}],
    })
}

/// Returns the group, version and kind of a subresource, and its verbs.
pub(crate) fn subresource_gvk_and_verbs(
    kind: &dyn AnyKind,
    subresource: Subresource,
) -> ((&str, &str, &str), &'static [&'static str]) {
    let names = kind.names();
    let parent = (names.group, names.version, names.kind);
    match subresource {
        Subresource::Finalize => (parent, &["update"]),
        Subresource::Scale => (("autoscaling", "v1", "Scale"), &["get", "patch", "update"]),
        Subresource::Binding => (("", "v1", "Binding"), &["create"]),
        Subresource::Eviction => (("policy", "v1", "Eviction"), &["create"]),
        Subresource::Token => (("authentication.k8s.io", "v1", "TokenRequest"), &["create"]),
        Subresource::Log => (parent, &["get"]),
        Subresource::Exec => (("", "v1", "PodExecOptions"), &["create", "get"]),
        Subresource::Attach => (("", "v1", "PodAttachOptions"), &["create", "get"]),
        Subresource::PortForward => (("", "v1", "PodPortForwardOptions"), &["create", "get"]),
        Subresource::Status | Subresource::EphemeralContainers | Subresource::Resize | Subresource::Approval => {
            (parent, &["get", "patch", "update"])
        }
        Subresource::Proxy => {
            let options = match kind.proxy_target() {
                Some(ProxyTarget::Service) => "ServiceProxyOptions",
                Some(ProxyTarget::Node) => "NodeProxyOptions",
                Some(ProxyTarget::Pod) | None => "PodProxyOptions",
            };
            (("", "v1", options), &["create", "delete", "get", "patch", "update"])
        }
    }
}

fn resources(kinds: &Kinds, group: &str, version: &str) -> Value {
    let mut list = Vec::new();
    for kind in served_kinds(kinds, group, version) {
        let names = kind.names();
        let namespaced = kind.scope() == Scope::Namespaced;
        let mut resource = json!({
            "name": names.plural, "singularName": names.singular, "namespaced": namespaced, "kind": names.kind,
            "verbs": kind.verbs(),
        });
        if !kind.is_virtual() {
            resource["storageVersionHash"] = storage_version_hash(kind).into();
        }
        add_aliases(&mut resource, names);
        list.push(resource);
        for subresource in subresources(kind) {
            let ((sub_group, sub_version, sub_kind), verbs) = subresource_gvk_and_verbs(kind, subresource);
            let mut resource = json!({
                "name": format!("{}/{}", names.plural, subresource_name(subresource)), "singularName": "",
                "namespaced": namespaced, "kind": sub_kind, "verbs": verbs,
            });
            if sub_group != group {
                resource["group"] = sub_group.into();
                resource["version"] = sub_version.into();
            }
            list.push(resource);
        }
    }
    let group_version = if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };
    let mut document = json!({"kind": "APIResourceList", "groupVersion": group_version, "resources": list});
    // As upstream, the core group's list has no `apiVersion`.
    if !group.is_empty() {
        document["apiVersion"] = "v1".into();
    }
    document
}

/// Returns the hash by which clients detect resources that share storage, and changes of the storage version.
fn storage_version_hash(kind: &dyn AnyKind) -> String {
    use base64::Engine;
    let stored = kind.stored();
    let version = kind.custom().map_or(stored.version, |kind| kind.storage_version());
    let text = format!("{}/{version}/{}", stored.group, stored.kind);
    base64::engine::general_purpose::STANDARD.encode(&Sha256::digest(text)[..8])
}

/// Returns the aggregated discovery document of `/api` or `/apis`.
fn aggregated(kinds: &Kinds, version: &str, groups: &[Group<'_>]) -> Value {
    let item = |Group { name, versions }: &Group<'_>| {
        let versions: Vec<Value> = versions.iter().map(|version| aggregated_version(kinds, name, version)).collect();
        let metadata = if name.is_empty() { json!({}) } else { json!({"name": name}) };
        json!({"metadata": metadata, "versions": versions})
    };
    let items: Vec<Value> = groups.iter().map(item).collect();
    let version = format!("apidiscovery.k8s.io/{version}");
    json!({"kind": "APIGroupDiscoveryList", "apiVersion": version, "metadata": {}, "items": items})
}

fn aggregated_version(kinds: &Kinds, group: &str, version: &Version<'_>) -> Value {
    let (resources, is_current): (Vec<Value>, bool) = match version.remote.map(|remote| remote.observed()) {
        Some(observed) => (observed.resources.to_vec(), observed.is_current),
        None => (served_kinds(kinds, group, version.name).map(aggregated_resource).collect(), true),
    };
    let mut entry = json!({"version": version.name});
    if !resources.is_empty() {
        entry["resources"] = resources.into();
    }
    entry["freshness"] = if is_current { "Current" } else { "Stale" }.into();
    entry
}

fn aggregated_resource(kind: &dyn AnyKind) -> Value {
    let names = kind.names();
    let subresources: Vec<Value> = subresources(kind)
        .into_iter()
        .map(|subresource| {
            let ((group, version, response_kind), verbs) = subresource_gvk_and_verbs(kind, subresource);
            json!({
                "subresource": subresource_name(subresource), "verbs": verbs,
                "responseKind": {"group": group, "version": version, "kind": response_kind},
            })
        })
        .collect();
    let mut resource = json!({
        "resource": names.plural,
        "responseKind": {"group": names.group, "version": names.version, "kind": names.kind},
        "scope": match kind.scope() { Scope::Cluster => "Cluster", Scope::Namespaced => "Namespaced" },
        "singularResource": names.singular,
        "verbs": kind.verbs(),
    });
    add_aliases(&mut resource, names);
    if !subresources.is_empty() {
        resource["subresources"] = subresources.into();
    }
    resource
}

/// Serves `/`: every non-resource path, with `other_paths` that are served elsewhere.
pub(crate) fn paths(kinds: &Kinds, services: &[ApiService], other_paths: Vec<String>) -> Response {
    let mut paths: Vec<String> = [
        "/.well-known/openid-configuration",
        "/api",
        "/apis",
        "/metrics",
        "/metrics/slis",
        "/openapi/v2",
        "/openapi/v3",
        "/openid/v1/jwks",
        "/version",
    ]
    .map(str::to_owned)
    .into();
    paths.extend(other_paths);
    let named = groups(kinds, services).into_iter().filter(|group| !group.name.is_empty());
    paths.extend(named.map(|group| format!("/apis/{}", group.name)));
    for (group, version) in group_versions(kinds, services) {
        let path = if group.is_empty() { format!("api/{version}") } else { format!("apis/{group}/{version}") };
        paths.push(format!("/openapi/v3/{path}"));
        paths.push(format!("/{path}"));
    }
    paths.sort_unstable();
    response::plain(&json!({"paths": paths}))
}

/// Adds the short names and the categories of a resource, if it has any.
fn add_aliases(resource: &mut Value, names: &Names) {
    for (field, values) in [("shortNames", names.short), ("categories", names.categories)] {
        if !values.is_empty() {
            resource[field] = values.into();
        }
    }
}
