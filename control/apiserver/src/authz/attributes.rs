//! Authorization attributes, parsed from the request path regardless of whether it is served.
//!
//! Behaviour: k8s.io/apiserver/pkg/endpoints/request/requestinfo.go.

use std::borrow::Cow;

use corten_api::selector::{Fields, Labels};
use corten_api::well_known;
use http::Method;

use crate::http::negotiate::is_network_view;
use crate::http::request::Query;

/// The verb and target of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attributes<'a> {
    /// The API verb, such as `list`; for a non-resource URL, the lowercase HTTP method.
    pub(crate) verb: Cow<'a, str>,
    pub(crate) target: AuthzTarget<'a>,
}

/// The target of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AuthzTarget<'a> {
    /// An API resource.
    Resource(Resource<'a>),
    /// A non-resource URL.
    Path(&'a str),
}

/// Attributes of a resource request. An empty field is unspecified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Resource<'a> {
    pub(crate) group: &'a str,
    pub(crate) resource: &'a str,
    pub(crate) subresource: &'a str,
    pub(crate) namespace: &'a str,
    pub(crate) name: Cow<'a, str>,
    /// The node to which a collection request is restricted by its field selector or, for PersistentVolumes, its label
    /// selector.
    pub(crate) node: Option<Cow<'a, str>>,
}

/// PersistentVolume label that names the node hosting the volume's data.
pub(crate) const VOLUME_NODE_LABEL: &str = well_known::VOLUME_NODE_LABEL;

/// Returns the node to whose volumes, or copies of volumes, a selector is restricted.
pub(crate) fn volume_node(selector: &Labels) -> Option<&str> {
    let with_copy = || selector.required().find_map(|(key, _)| key.strip_prefix(corten_api::replication::LABEL_PREFIX));
    selector.exact(VOLUME_NODE_LABEL).or_else(with_copy)
}
/// The field by which objects of one node are selected.
pub(crate) const NODE_FIELD: &str = "spec.nodeName";

/// Subresources of a Namespace, as opposed to resources within it.
const NAMESPACE_SUBRESOURCES: [&str; 2] = ["status", "finalize"];

impl<'a> Resource<'a> {
    /// An object or, with an empty name, a collection. The namespace is empty at the cluster scope.
    pub(crate) fn new(group: &'a str, resource: &'a str, namespace: &'a str, name: &'a str) -> Self {
        Self { group, resource, namespace, name: name.into(), ..Self::default() }
    }
}

impl<'a> Attributes<'a> {
    /// Parses the attributes of a request.
    pub(crate) fn from_request(method: &Method, path: &'a str, query: &Query) -> Self {
        let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
        let (group, rest) = match parts.as_slice() {
            ["api", _version, rest @ ..] if !rest.is_empty() => ("", rest),
            ["apis", group, _version, rest @ ..] if !rest.is_empty() => (*group, rest),
            _ => return Self { verb: method.as_str().to_lowercase().into(), target: AuthzTarget::Path(path) },
        };
        let (watched, rest) = match rest {
            ["watch", rest @ ..] if !rest.is_empty() => (true, rest),
            rest => (query.flag("watch"), rest),
        };
        let (namespace, rest) = match rest {
            ["namespaces", namespace, resource, ..] if !NAMESPACE_SUBRESOURCES.contains(resource) => {
                (*namespace, &rest[2..])
            }
            // A Namespace's namespace attribute is its own name.
            ["namespaces", namespace, ..] => (*namespace, rest),
            rest => ("", rest),
        };
        let segment = |at: usize| rest.get(at).copied().unwrap_or_default();
        let mut resource = Resource {
            group,
            resource: segment(0),
            subresource: segment(2),
            namespace,
            name: segment(1).into(),
            node: None,
        };
        let has_name = !resource.name.is_empty();
        let verb = match *method {
            Method::GET | Method::HEAD if watched && resource.subresource.is_empty() => "watch",
            Method::GET | Method::HEAD if has_name => "get",
            Method::GET | Method::HEAD => "list",
            Method::POST => "create",
            Method::PUT => "update",
            Method::PATCH => "patch",
            Method::DELETE if has_name => "delete",
            Method::DELETE => "deletecollection",
            _ => "",
        };
        if !has_name && ["list", "watch", "deletecollection"].contains(&verb) {
            let selected = query.get("fieldSelector").and_then(|text| Fields::parse(text).ok()).unwrap_or_default();
            // A list or watch that selects a single name is authorized for that name.
            let name = selected.exact("metadata.name").filter(|name| verb != "deletecollection" && is_segment(name));
            if let Some(name) = name {
                resource.name = name.to_owned().into();
            }
            resource.node = if (group, resource.resource) == ("", "persistentvolumes") {
                let labels = query.get("labelSelector").and_then(|text| Labels::parse(text).ok());
                labels.and_then(|labels| volume_node(&labels).map(|node| node.to_owned().into()))
            } else {
                selected.exact(NODE_FIELD).map(|node| node.to_owned().into())
            };
        }
        if ["list", "watch"].contains(&verb)
            && resource.subresource.is_empty()
            && is_network_view(group, resource.resource, query)
        {
            resource.subresource = "network";
        }
        Self { verb: verb.into(), target: AuthzTarget::Resource(resource) }
    }

    /// Creates attributes for a verb on a resource.
    pub(crate) fn for_resource(verb: &'a str, resource: Resource<'a>) -> Self {
        Self { verb: verb.into(), target: AuthzTarget::Resource(resource) }
    }
}

/// Returns whether a name is a valid path segment.
fn is_segment(name: &str) -> bool {
    !name.is_empty() && name != "." && name != ".." && !name.contains(['/', '%'])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn show(method: &Method, url: &str) -> String {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let attributes = Attributes::from_request(method, path, &Query::parse(Some(query)));
        match attributes.target {
            AuthzTarget::Path(path) => format!("{} {path}", attributes.verb),
            AuthzTarget::Resource(resource) => format!(
                "{} {}.{}/{} in {:?} name {:?}",
                attributes.verb,
                resource.resource,
                resource.group,
                resource.subresource,
                resource.namespace,
                resource.name
            ),
        }
    }

    #[test]
    fn attributes_are_parsed_from_request_paths() {
        let (get, post, delete) = (Method::GET, Method::POST, Method::DELETE);
        let cases = [
            (&get, "/api/v1/pods"),
            (&get, "/api/v1/pods?watch=true"),
            (&get, "/api/v1/watch/namespaces/a/pods"),
            (&get, "/api/v1/namespaces/a/pods?fieldSelector=metadata.name%3Db"),
            (&get, "/api/v1/namespaces/a/pods/b/log?watch=1"),
            (&post, "/api/v1/namespaces/a/pods/b/exec"),
            (&get, "/api/v1/namespaces/a"),
            (&Method::PUT, "/api/v1/namespaces/a/finalize"),
            (&get, "/api/v1/namespaces"),
            (&delete, "/apis/apps/v1/namespaces/a/deployments"),
            (&delete, "/apis/apps/v1/namespaces/a/deployments/b"),
            (&Method::HEAD, "/apis/apps/v1/deployments/"),
            (&Method::PATCH, "/apis/any.example/v9/things/x/status"),
            (&get, "/apis/apps/v1"),
            (&get, "/api/v1/"),
            (&Method::POST, "/healthz/x"),
            (&get, "/api/v1/watch"),
        ];
        let lines: Vec<String> = cases.iter().map(|(method, url)| show(method, url)).collect();
        expect_test::expect![[r#"
            list pods./ in "" name ""
            watch pods./ in "" name ""
            watch pods./ in "a" name ""
            list pods./ in "a" name "b"
            get pods./log in "a" name "b"
            create pods./exec in "a" name "b"
            get namespaces./ in "a" name "a"
            update namespaces./finalize in "a" name "a"
            list namespaces./ in "" name ""
            deletecollection deployments.apps/ in "a" name ""
            delete deployments.apps/ in "a" name "b"
            list deployments.apps/ in "" name ""
            patch things.any.example/status in "" name "x"
            get /apis/apps/v1
            get /api/v1/
            post /healthz/x
            list watch./ in "" name """#]]
        .assert_eq(&lines.join("\n"));
    }
}
