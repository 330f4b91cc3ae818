//! The namespace of a project, and the names of its objects there.

use serde_json::json;

use crate::names;
use crate::object::Object;

/// A project in a namespace. Unless that is named after it, its objects have its name as a prefix.
#[derive(Clone)]
pub(crate) struct Scope {
    pub(crate) namespace: String,
    /// Value of the project label.
    pub(crate) project: String,
    prefix: Option<String>,
}

impl Scope {
    pub(crate) fn new(project: &str, namespace: Option<&str>) -> Self {
        let own = names::dns_label(project);
        let namespace = namespace.unwrap_or(&own).to_owned();
        Self { prefix: (namespace != own).then_some(own), namespace, project: names::label_value(project) }
    }

    /// Whether the namespace is not the project's own.
    pub(crate) fn is_shared(&self) -> bool {
        self.prefix.is_some()
    }

    /// Returns the DNS label for a service, volume or other name of the Compose file.
    pub(crate) fn name(&self, name: &str) -> String {
        let label = names::dns_label(name);
        if self.prefix.as_ref() == Some(&label) { label } else { names::dns_label(&self.record(&label)) }
    }

    /// Returns the name of an object with the commands' own state. It is never shortened.
    pub(crate) fn record(&self, name: &str) -> String {
        self.prefix.as_ref().map_or_else(|| name.to_owned(), |prefix| format!("{prefix}-{name}"))
    }

    /// Returns the Namespace. A shared one has no labels, so `down` keeps it.
    pub(crate) fn namespace_object(&self) -> anyhow::Result<Object> {
        let mut object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.namespace}});
        if !self.is_shared() {
            object["metadata"]["labels"] = json!({names::MANAGED_BY: names::MANAGER, names::PROJECT: self.project});
        }
        Object::new(object)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::load::Options;
    use crate::load::tests::project;
    use crate::translate::{Target, translate};

    #[test]
    fn projects_in_one_namespace_share_no_name_and_no_selector() {
        let file =
            "services: {web: {image: i, container_name: w, ports: ['81:81'], volumes: ['data:/a', /b], configs: [c],
            x-corten-ingress: a.test}}\nvolumes: {data: {name: named}}\nconfigs: {c: {content: x}}";
        let identifiers = |name: &str| {
            let options = Options { project_name: Some(name.to_owned()), ..Options::default() };
            let target = Target { namespace: Some("shop".to_owned()), has_extensions: true, ..Target::default() };
            let manifests = translate(&project(&[("compose.yaml", file)], &options, &[]).unwrap(), &target).unwrap();
            let paths = ["/metadata/name", "/spec/selector", "/spec/podSelector", "/spec/tls/0/secretName"];
            let found = manifests.objects().skip(1).flat_map(|object| paths.map(|path| object.json().pointer(path)));
            found.flatten().map(ToString::to_string).collect::<BTreeSet<_>>()
        };
        let [own, first, second] = ["shop", "a", "b"].map(identifiers);
        assert!(own.contains("\"web\"") && first.contains("\"a-web\""), "{own:?} {first:?}");
        assert!(own.is_disjoint(&first) && first.is_disjoint(&second), "{first:?}");
    }
}
