//! The Docker socket in a container, and the description of a service that it shows.

use corten_api::compose::{DOCKER_SOCKETS, Description};
use serde_json::json;

use super::options::Need;
use super::ports::Ports;
use super::{Service, Translator};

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
    pub(super) fn add_docker_socket(
        &mut self,
        service: &Service<'_>,
        source: &str,
        read_only: bool,
    ) -> anyhow::Result<bool> {
        let socket = &self.target.docker_socket;
        if socket.sources.iter().any(|it| it == source) {
            self.set_option(service, "volumes", Need::Optional, |it| it.docker_view = Some(true))?;
            if !read_only {
                let message = "the Docker socket lists, inspects and follows the project's containers, but cannot change \
                               them or run commands in them; with `:ro`, this is not reported";
                self.warn(service, "volumes", message);
            }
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
        };
        (self.target.has_extensions && description != Description::default()).then(|| json!(description).to_string())
    }
}
