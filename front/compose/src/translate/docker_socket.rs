//! The Docker socket in a container, and the description of a service that it shows.

use std::collections::BTreeMap;

use corten_api::compose::{DOCKER_SOCKETS, Description};
use serde_json::json;

use super::options::Need;
use super::ports::Ports;
use super::{Service, Translator};
use crate::load::Node;

/// What the socket refuses. As under Docker, `:ro` has no effect on that, so every mount gets this warning.
const LIMITS: &str = "the Docker socket shows the project's containers and volumes, and allows `exec` (without `-e`) and \
                      `kill` for those on its node; it refuses other requests for them, such as `stop`, `restart`, \
                      `stats`, `cp` and `run -v`";

/// The Docker API of the node on which the command runs.
#[derive(Default)]
pub(crate) struct DockerSocket {
    /// Its path, if the node has one.
    pub(crate) path: Option<String>,
    /// The sources of the project's bind mounts that mean it.
    pub(crate) sources: Vec<String>,
}

impl Translator<'_> {
    /// Makes a bind mount of Corten's Docker socket show the project. Returns whether `source` is Docker's default path.
    pub(super) fn add_docker_socket(&mut self, service: &Service<'_>, source: &str) -> anyhow::Result<bool> {
        let socket = &self.target.docker_socket;
        if socket.sources.iter().any(|it| it == source) {
            self.set_option(service, "volumes", Need::Optional, |it| it.docker_view = Some(true))?;
            self.warn(service, "volumes", LIMITS);
        } else if source.ends_with("/docker.sock") && !self.target.has_extensions {
            self.warn(
                service,
                "volumes",
                "not portable: the Docker socket shows the project's containers only with `up`",
            );
        } else if source.ends_with("/docker.sock") {
            let remedy = socket.path.as_ref().map(|path| format!(": mount {path} in its place")).unwrap_or_default();
            let message =
                format!("{source} is not Corten's socket, so it does not show the project's containers{remedy}");
            self.warn(service, "volumes", &message);
        }
        Ok(DOCKER_SOCKETS.contains(&source) && self.target.has_extensions)
    }

    /// Returns the annotation with a service's [`Description`], unless that is empty.
    pub(super) fn description(&self, service: &Service<'_>, ports: &Ports) -> Option<String> {
        let image = self.image_config(service);
        let labels = image.labels.into_iter().map(|(key, value)| (key, value.unwrap_or_default()));
        let runs = ports.declared.chunk_by(|a, b| a.0.checked_add(1) == Some(b.0) && a.1 == b.1);
        let declared = runs.map(|run| {
            let ((first, protocol), (last, _)) = (&run[0], &run[run.len() - 1]);
            let end = if first == last { String::new() } else { format!("-{last}") };
            format!("{first}{end}/{}", protocol.to_ascii_lowercase())
        });
        let description = Description {
            name: service.node.text("container_name").filter(|name| !name.is_empty()).map(str::to_owned),
            labels: labels.chain(service.node.pairs("labels")).collect(),
            ports: image.exposed_ports.into_keys().chain(declared).collect(),
            addresses: ports.addresses.clone(),
            volumes: self.volume_names(service),
        };
        (self.target.has_extensions && description != Description::default()).then(|| json!(description).to_string())
    }

    /// Returns the Docker names of a service's named volumes. A project without the socket gets none, because a change of
    /// the description replaces the pods.
    fn volume_names(&self, service: &Service<'_>) -> BTreeMap<String, String> {
        if self.target.docker_socket.sources.is_empty() {
            return BTreeMap::new();
        }
        let name = |mount: &Node| {
            let key = mount.text("source").filter(|_| mount.text("type") == Some("volume"))?;
            let definition = self.project.resource("volumes", key)?;
            let name = match definition.text("name") {
                Some(name) => name.to_owned(),
                None if definition.flag("external") => key.to_owned(),
                None => format!("{}_{key}", self.project.name),
            };
            Some((mount.text("target")?.to_owned(), name))
        };
        service.node.items("volumes").iter().filter_map(name).collect()
    }
}

#[cfg(test)]
mod tests {
    use corten_api::compose::DESCRIPTION_ANNOTATION;

    use super::*;
    use crate::load::Options;
    use crate::load::tests::project;
    use crate::translate::{Target, translate};

    #[test]
    fn a_read_only_socket_is_reported_and_shows_the_names_of_volumes() {
        let file = "{name: shop, volumes: {db_data: {}, b: {name: master_cfg}, old_data: {external: true}}, services: {a: \
                    {image: i, volumes: ['/run/docker.sock:/s:ro', 'db_data:/a', 'b:/b', 'old_data:/c', /d]}}}";
        let project = project(&[("compose.yaml", file)], &Options::default(), &[]).unwrap();
        let docker_socket = DockerSocket { path: None, sources: vec!["/run/docker.sock".to_owned()] };
        let target =
            Target { node: Some("node-1".to_owned()), has_extensions: true, docker_socket, ..Target::default() };
        let manifests = translate(&project, &target).unwrap();
        assert!(manifests.warnings.iter().any(|warning| warning.contains(LIMITS)), "{:?}", manifests.warnings);
        assert_eq!(
            manifests.workloads[0].object.pod_annotation(DESCRIPTION_ANNOTATION),
            r#"{"volumes":{"/a":"shop_db_data","/b":"master_cfg","/c":"old_data"}}"#
        );
    }
}
