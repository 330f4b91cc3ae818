//! Translates a project into Kubernetes objects. Pure, except that it reads user names from local images.

pub(crate) mod availability;
mod constraints;
mod container;
mod docker_socket;
pub(crate) mod files;
mod health;
mod image_config;
mod image_volumes;
pub(crate) mod ingress;
mod mounts;
mod network;
mod options;
mod placement;
mod ports;
mod resolver;
pub(crate) mod routes;
mod scope;
#[cfg(test)]
pub(crate) mod tests;
mod variables;
mod workload;

use std::collections::BTreeMap;

use corten_api::pod_options;
use corten_api::well_known::HOSTNAME_LABEL;
use serde_json::{Value, json};

use crate::images::LocalImage;
use crate::json::clean;
use crate::load::{Node, Project};
use crate::names;
use crate::object::{Kind, Object};
pub(crate) use docker_socket::DockerSocket;
use image_config::ImageConfig;
pub(crate) use mounts::{STORAGE_KEY, claim_name, claim_spec};
pub(crate) use placement::{Placement, VolumeGroup, required_architecture};
pub(crate) use resolver::Network;
pub(crate) use scope::Scope;
pub(crate) use workload::{Condition, Dependency, Workload};

type Labels = BTreeMap<String, String>;

/// The inputs of a translation that do not come from the files.
#[derive(Default)]
pub(crate) struct Target {
    /// The namespace, in place of the one named after the project.
    pub(crate) namespace: Option<String>,
    /// The contents of the mounts of the type [`files::TYPE`], by service and mount path.
    pub(crate) files: files::Contents,
    /// The node that is this machine.
    pub(crate) node: Option<String>,
    /// That node's address.
    pub(crate) address: Option<String>,
    /// The cluster has several nodes.
    pub(crate) has_other_nodes: bool,
    /// The labels of each node; none if they are unknown.
    pub(crate) nodes: Vec<Labels>,
    /// The `VOLUME`s that the live workloads keep, by workload.
    pub(crate) image_volumes: BTreeMap<String, Vec<String>>,
    /// The cluster is Corten, so the manifests may depend on its extensions.
    pub(crate) has_extensions: bool,
    pub(crate) docker_socket: DockerSocket,
    /// Local images, by service.
    pub(crate) images: BTreeMap<String, LocalImage>,
    /// The container defaults of the images that are not local, by service.
    pub(crate) image_configs: BTreeMap<String, Value>,
    /// The names by digest that the images have in their registries, by service.
    pub(crate) digests: BTreeMap<String, String>,
    /// The images are still to be built or pulled, so values that depend on them are not checked.
    pub(crate) images_pending: bool,
    /// Replica counts from the command line.
    pub(crate) scale: BTreeMap<String, u64>,
    /// The Secrets with the certificates that the project uses now, by host name.
    pub(crate) certificates: BTreeMap<String, String>,
    /// The random text of an application, whose variables are in Secrets. It keeps their names from revealing them.
    pub(crate) salt: Option<String>,
}

impl Target {
    /// Records the cluster's nodes and the project's live workloads and Ingresses.
    pub(crate) fn observe(&mut self, nodes: &[Object], workloads: &[Object], ingresses: &[Object]) {
        for ingress in ingresses {
            let certificate = |(host, _): (&str, &str)| Some((host.to_owned(), ingress.tls_secret(host)?.to_owned()));
            self.certificates.extend(ingress.ingress_paths().filter_map(certificate));
        }
        self.nodes = nodes.iter().map(|node| node.metadata().labels.clone().unwrap_or_default()).collect();
        let paths = |workload: &Object| serde_json::from_str(workload.pod_annotation(names::IMAGE_VOLUMES));
        self.image_volumes = workloads.iter().filter_map(|it| Some((it.name().to_owned(), paths(it).ok()?))).collect();
    }

    /// Returns the container defaults of a service's image, if they are known.
    fn image_config(&self, service: &str) -> Option<&Value> {
        self.images.get(service).map(|image| &image.config).or(self.image_configs.get(service))
    }

    /// Whether every node is known to implement pod options.
    pub(crate) fn has_pod_options(&self) -> bool {
        !self.nodes.is_empty() && self.nodes.iter().all(has_pod_options)
    }
}

fn has_pod_options(node: &Labels) -> bool {
    node.get(pod_options::NODE_LABEL).is_some_and(|value| value == "true")
}

fn host_name(node: &Labels) -> Option<&str> {
    node.get(HOSTNAME_LABEL).map(String::as_str)
}

#[derive(Clone)]
pub(crate) struct Manifests {
    pub(crate) namespace: Object,
    /// Claims, Secrets, ConfigMaps and the policies of networks.
    pub(crate) shared: Vec<Object>,
    /// One for each service, after those of its dependencies.
    pub(crate) workloads: Vec<Workload>,
    pub(crate) external: Vec<External>,
    pub(crate) networks: Vec<Network>,
    /// The routes of all translated services.
    pub(crate) routes: Vec<routes::Route>,
    pub(crate) warnings: Vec<String>,
}

/// An object that the project uses but does not create.
#[derive(Clone)]
pub(crate) struct External {
    pub(crate) kind: Kind,
    pub(crate) name: String,
    pub(crate) definition: Node,
}

impl Manifests {
    /// Returns all objects, in an order in which they can be applied.
    pub(crate) fn objects(&self) -> impl Iterator<Item = &Object> {
        let workloads = self.workloads.iter().flat_map(|workload| workload.network.iter().chain([&workload.object]));
        [&self.namespace].into_iter().chain(&self.shared).chain(workloads)
    }
}

pub(crate) fn translate(project: &Project, target: &Target) -> anyhow::Result<Manifests> {
    let scope = Scope::new(&project.name, target.namespace.as_deref());
    let manifests = Manifests {
        namespace: scope.namespace_object()?,
        shared: Vec::new(),
        workloads: Vec::new(),
        external: Vec::new(),
        networks: Vec::new(),
        routes: routes::all(project, &scope, &target.certificates)?,
        warnings: project.warnings.clone(),
    };
    let mut translator =
        Translator { project, target, scope, manifests, owners: BTreeMap::new(), options: options::Options::default() };
    for (name, node) in project.services() {
        translator.reserve(format!("Service {}", translator.scope.name(name)), &format!("service {name}"), node)?;
    }
    translator.network_policies()?;
    for (name, node) in project.services() {
        let workload = translator.workload(&Service { name, id: translator.scope.name(name), node })?;
        let routes = translator.manifests.routes.iter_mut().filter(|route| route.service == name);
        routes.for_each(|route| route.is_served = workload.replicas > 0);
        translator.manifests.workloads.push(workload);
    }
    let lacking = target.nodes.iter().filter(|labels| !has_pod_options(labels));
    let lacking: Vec<&str> = lacking.filter_map(host_name).collect();
    if !lacking.is_empty() {
        translator.manifests.warnings.push(format!(
            "containers on {} lack settings such as ulimits and tmpfs options: upgrade Corten there, and use its own runtime",
            lacking.join(", ")
        ));
    }
    Ok(translator.manifests)
}

struct Translator<'a> {
    project: &'a Project,
    target: &'a Target,
    scope: Scope,
    manifests: Manifests,
    /// The owners of object names and of published ports.
    owners: BTreeMap<String, String>,
    options: options::Options,
}

/// A service of the Compose file.
struct Service<'a> {
    name: &'a str,
    /// The name of its Kubernetes objects.
    id: String,
    node: &'a Node,
}

impl Service<'_> {
    /// Returns an error at the location of `key`.
    fn error(&self, key: &str, message: &str) -> anyhow::Error {
        self.node.get(key).unwrap_or(self.node).error(format!("services.{}.{key}: {message}", self.name))
    }

    fn selector(&self) -> Value {
        json!({names::SERVICE: self.id})
    }
}

impl Translator<'_> {
    /// Returns the container defaults of a service's image; none if they are unknown.
    fn image_config(&self, service: &Service<'_>) -> ImageConfig {
        self.target.image_config(service.name).map(ImageConfig::of).unwrap_or_default()
    }

    fn warn(&mut self, service: &Service<'_>, key: &str, message: &str) {
        let location = &service.node.get(key).unwrap_or(service.node).location;
        self.manifests.warnings.push(location.describe(format!("services.{}.{key}: {message}", service.name)));
    }

    /// Records the owner of a name or port, and returns whether it was free. Another owner is an error.
    fn reserve(&mut self, resource: String, owner: &str, node: &Node) -> anyhow::Result<bool> {
        match self.owners.get(&resource) {
            None => Ok(self.owners.insert(resource, owner.to_owned()).is_none()),
            Some(first) if first == owner => Ok(false),
            Some(first) => Err(node.error(format!("{first} and {owner} both need {resource}"))),
        }
    }

    /// Returns an object with the fields of `body`.
    fn object(
        &self,
        kind: Kind,
        name: &str,
        service: Option<&Service<'_>>,
        labels: BTreeMap<String, String>,
        body: Value,
    ) -> Value {
        let mut metadata = json!({"name": name, "namespace": self.scope.namespace});
        self.add_labels(&mut metadata, service, labels);
        let mut object = json!({"apiVersion": kind.api_version(), "kind": kind.name(), "metadata": metadata});
        if let (Some(object), Value::Object(body)) = (object.as_object_mut(), body) {
            object.extend(body);
        }
        clean(object)
    }

    /// Adds the project's labels and the user's. Those that are not valid in Kubernetes become annotations.
    fn add_labels(&self, metadata: &mut Value, service: Option<&Service<'_>>, labels: BTreeMap<String, String>) {
        for (key, value) in labels {
            let is_label = corten_api::label::key_problems(&key).is_empty()
                && corten_api::label::value_problems(&value).is_empty();
            let (field, key) = if is_label { ("labels", key) } else { ("annotations", names::annotation_key(&key)) };
            metadata[field][key] = json!(value);
        }
        metadata["labels"][names::MANAGED_BY] = json!(names::MANAGER);
        metadata["labels"][names::PROJECT] = json!(names::label_value(&self.project.name));
        if let Some(service) = service {
            metadata["labels"][names::SERVICE] = json!(service.id);
        }
    }
}
