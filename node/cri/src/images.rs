//! The agent's image port, backed by the CRI image service.

use async_trait::async_trait;
use corten_agent::ports::{self, Image, PULL_DENIED, PortError};
use corten_grpc::cri::{
    AuthConfig, Container, Image as CriImage, ImageSpec, ImageStatusRequest, ListContainersRequest, ListImagesRequest,
    PullImageRequest, RemoveImageRequest,
};
use corten_grpc::tonic::{Code, Status};

use crate::client::{Client, call_optional, call_required, to_port_error};
use crate::info::{ImageConfig, image_config};
use crate::labels::{OWNER, text};

/// Image port backed by a CRI runtime.
pub(crate) struct Images {
    pub(crate) client: Client,
    /// Owner label value of this node's containers.
    pub(crate) owner: String,
    /// The sandbox (pause) image, which every pod needs but no container references.
    pub(crate) sandbox_image: Option<String>,
}

fn spec(image: &str) -> Option<ImageSpec> {
    Some(ImageSpec { image: image.to_owned(), ..ImageSpec::default() })
}

fn image(cri_image: CriImage, config: ImageConfig) -> Image {
    let CriImage { id, repo_tags, repo_digests, size, .. } = cri_image;
    let ImageConfig { user, env, entrypoint, cmd, working_dir, stop_signal } = config;
    let (tags, digests, pinned) = (repo_tags, repo_digests, false);
    Image { id, tags, digests, size, entrypoint, cmd, env, working_dir, user, stop_signal, volumes: Vec::new(), pinned }
}

#[async_trait]
impl ports::Images for Images {
    async fn find(&self, reference: &str) -> Result<Option<Image>, PortError> {
        let request = ImageStatusRequest { image: spec(reference), verbose: true };
        let Some(response) = call_optional("ImageInspectError", self.client.images().image_status(request)).await?
        else {
            return Ok(None);
        };
        let Some(cri_image) = response.image else { return Ok(None) };
        // The image config is needed to determine the container's command.
        let config = image_config(&response.info).ok_or_else(|| {
            let message = format!("the container runtime did not return the config of image {reference:?}");
            PortError { reason: "ImageInspectError", message }
        })?;
        Ok(Some(image(cri_image, config)))
    }

    async fn pull(&self, reference: &str, credential: Option<&(String, String)>) -> Result<Image, PortError> {
        let request = PullImageRequest { image: spec(reference), auth: credential.map(auth), sandbox_config: None };
        // Pulls have no timeout.
        let pulled = self.client.images().pull_image(request).await;
        let pulled = pulled.map_err(|status| to_port_error(pull_reason(&status), &status))?;
        let id = pulled.into_inner().image_ref;
        let gone = || PortError { reason: "ErrImagePull", message: format!("image {id} vanished") };
        self.find(&id).await?.ok_or_else(gone)
    }

    /// Omits images that must not be garbage-collected.
    async fn list(&self) -> Result<Vec<Image>, PortError> {
        let all =
            call_required("ImageInspectError", self.client.images().list_images(ListImagesRequest::default())).await?;
        let request = ListContainersRequest::default();
        let containers =
            call_required("ImageInspectError", self.client.runtime().list_containers(request)).await?.containers;
        let ours = all
            .images
            .into_iter()
            .filter(|cri_image| is_managed(cri_image, &containers, &self.owner, self.sandbox_image.as_deref()));
        Ok(ours.map(|cri_image| image(cri_image, ImageConfig::default())).collect())
    }

    async fn remove(&self, id: &str) -> Result<(), PortError> {
        let request = RemoveImageRequest { image: spec(id) };
        call_optional("ImageInspectError", self.client.images().remove_image(request)).await.map(drop)
    }
}

/// Returns whether this node manages an image's garbage collection. Images used by this node's containers are always
/// included, because the garbage collector must know them.
fn is_managed(image: &CriImage, containers: &[Container], owner: &str, sandbox_image: Option<&str>) -> bool {
    let is = |name: &str| {
        image.repo_tags.iter().chain(&image.repo_digests).chain([&image.id]).any(|reference| reference == name)
    };
    let runs_it = |container: &&Container| {
        is(&container.image_ref)
            || is(&container.image_id)
            || container.image.as_ref().is_some_and(|image| is(&image.image))
    };
    let (ours, others): (Vec<_>, Vec<_>) =
        containers.iter().filter(runs_it).partition(|container| text(&container.labels, OWNER) == owner);
    !ours.is_empty() || (others.is_empty() && !image.pinned && !sandbox_image.is_some_and(is))
}

fn auth((username, password): &(String, String)) -> AuthConfig {
    AuthConfig { username: username.clone(), password: password.clone(), ..AuthConfig::default() }
}

/// The CRI has no code for a registry's denial, so that is recognized by the HTTP status in the runtime's message.
fn pull_reason(status: &Status) -> &'static str {
    let message = status.message().to_ascii_lowercase();
    match status.code() {
        Code::InvalidArgument => "InvalidImageName",
        _ if message.contains("401 unauthorized") || message.contains("403 forbidden") => PULL_DENIED,
        _ => "ErrImagePull",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::labels::labels;

    #[test]
    fn a_denial_is_told_from_other_failed_pulls() {
        let reason = |message: &str| pull_reason(&Status::unknown(message));
        assert_eq!(reason("failed to fetch oauth token: unexpected status: 403 Forbidden"), PULL_DENIED);
        assert_eq!(reason("failed to resolve reference \"r/web:1\": r/web:1: not found"), "ErrImagePull");
    }

    #[test]
    fn images_used_by_other_owners_are_not_managed() {
        let image = |id: &str, pinned| CriImage { id: id.to_owned(), pinned, ..CriImage::default() };
        let container = |image: &str, owner: &str| Container {
            image_ref: image.to_owned(),
            labels: labels([(OWNER, owner)]),
            ..Container::default()
        };
        let containers = [
            container("mine", "me"),
            container("shared", "me"),
            container("shared", "you"),
            container("yours", "you"),
            Container { image_ref: "unowned".to_owned(), ..Container::default() },
        ];
        let ours = |id: &str, pinned| is_managed(&image(id, pinned), &containers, "me", Some("pause"));
        assert!(ours("mine", false) && ours("mine", true) && ours("shared", false) && ours("unused", false));
        assert!(!ours("yours", false) && !ours("unowned", false) && !ours("pause", false) && !ours("unused", true));
    }
}
