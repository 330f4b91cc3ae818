//! CRI image service, backed by the agent's image store.

use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corten_agent::ports::Image;
use corten_grpc::cri::image_service_server::ImageService;
use corten_grpc::cri::{
    AuthConfig, FilesystemIdentifier, FilesystemUsage, Image as CriImage, ImageFsInfoRequest, ImageFsInfoResponse,
    ImageSpec, ImageStatusRequest, ImageStatusResponse, Int64Value, ListImagesRequest, ListImagesResponse,
    PullImageRequest, PullImageResponse, RemoveImageRequest, RemoveImageResponse, UInt64Value,
};
use corten_grpc::tonic::{Request, Response, Status, async_trait};
use serde_json::json;

use super::view::{by_prefix, nanoseconds};
use super::{Pod, Server, status};

fn to_cri(image: &Image) -> CriImage {
    // The user is either a UID or a name.
    let user = image.user.split(':').next().unwrap_or_default();
    let uid = user.parse().ok().map(|value| Int64Value { value });
    CriImage {
        id: image.id.clone(),
        repo_tags: image.tags.clone(),
        repo_digests: image.digests.clone(),
        size: image.size.max(1),
        username: if uid.is_none() { user.to_owned() } else { String::new() },
        uid,
        spec: None,
        pinned: false,
    }
}

pub(super) fn name(spec: Option<ImageSpec>) -> Result<String, Status> {
    let name = spec.map(|spec| spec.image).filter(|name| !name.is_empty());
    name.ok_or_else(|| Status::invalid_argument("the request names no image"))
}

/// Returns the user name and password of a request, if it has any.
fn credential(config: AuthConfig) -> Result<Option<(String, String)>, Status> {
    let AuthConfig { username, password, auth, identity_token, registry_token, .. } = config;
    if !username.is_empty() {
        return Ok(Some((username, password)));
    }
    if !auth.is_empty() {
        let both = STANDARD.decode(auth).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        let pair = both.as_deref().and_then(|both| both.split_once(':'));
        let pair = pair.ok_or_else(|| Status::invalid_argument("auth is not USER:PASSWORD in base64"))?;
        return Ok(Some((pair.0.to_owned(), pair.1.to_owned())));
    }
    if !identity_token.is_empty() || !registry_token.is_empty() {
        return Err(Status::unimplemented("images are pulled with a user name and a password, not with tokens"));
    }
    Ok(None)
}

impl Server {
    /// Finds an image by name, ID or ID prefix.
    pub(super) async fn image(&self, name: &str) -> Result<Option<Image>, Status> {
        // Try the name first: it may look like an ID.
        let named = self.images.find(name).await;
        let short = name.strip_prefix("sha256:").unwrap_or(name);
        if matches!(named, Ok(Some(_))) || !short.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return named.map_err(status);
        }
        let all = self.images.list().await.map_err(status)?;
        match by_prefix(all, short, |image| image.id.strip_prefix("sha256:").unwrap_or(&image.id)) {
            Some(found) => Ok(Some(found)),
            None => named.map_err(status),
        }
    }
}

/// Returns (container ID, image ID) pairs for all images that containers run or mount as volumes.
fn images_in_use(pods: Vec<Pod>) -> Vec<(String, String)> {
    let mut used = Vec::new();
    for pod in pods {
        for container in &pod.state.containers {
            used.extend(container.images().map(|image| (container.id.clone(), image.to_owned())));
        }
        // Containers that were created but not started appear only in the CRI view.
        for container in pod.view.containers {
            let mounted = container.mounts.into_iter().filter_map(|mount| mount.image).map(|image| image.image);
            used.extend(mounted.filter(|id| !id.is_empty()).map(|image| (container.id.clone(), image)));
            used.push((container.id, container.image_id));
        }
    }
    used
}

/// Returns why an image cannot be removed, given (container ID, image ID) pairs. A container with an unlisted image
/// also blocks removal, because that image may share layers with this one.
#[must_use]
pub fn in_use<'a>(
    id: &str,
    listed: &[Image],
    containers: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Option<String> {
    containers.into_iter().find_map(|(container, image_id)| {
        if image_id == id {
            Some(format!("image {id} is used by container {container}"))
        } else if listed.iter().all(|image| image.id != image_id) {
            Some(format!("container {container} has an image that is not listed, and may share layers with {id}"))
        } else {
            None
        }
    })
}

#[async_trait]
impl ImageService for Server {
    async fn list_images(&self, request: Request<ListImagesRequest>) -> Result<Response<ListImagesResponse>, Status> {
        let requested = request.into_inner().filter.and_then(|filter| filter.image).map(|spec| spec.image);
        let images = match requested.filter(|name| !name.is_empty()) {
            Some(name) => self.image(&name).await?.into_iter().collect(),
            None => self.images.list().await.map_err(status)?,
        };
        Ok(Response::new(ListImagesResponse { images: images.iter().map(to_cri).collect() }))
    }

    async fn image_status(
        &self,
        request: Request<ImageStatusRequest>,
    ) -> Result<Response<ImageStatusResponse>, Status> {
        let ImageStatusRequest { image, verbose } = request.into_inner();
        let found = self.image(&name(image)?).await?;
        // Same format as other runtimes.
        let config = |image: &Image| {
            let Image { entrypoint, cmd, env, working_dir, user, stop_signal, .. } = image;
            let config = json!({"User": user, "Env": env, "Entrypoint": entrypoint, "Cmd": cmd,
                "WorkingDir": working_dir, "StopSignal": stop_signal});
            HashMap::from([("info".to_owned(), json!({"imageSpec": {"config": config}}).to_string())])
        };
        let info = found.as_ref().filter(|_| verbose).map(config).unwrap_or_default();
        Ok(Response::new(ImageStatusResponse { image: found.as_ref().map(to_cri), info }))
    }

    async fn pull_image(&self, request: Request<PullImageRequest>) -> Result<Response<PullImageResponse>, Status> {
        let PullImageRequest { image, auth, .. } = request.into_inner();
        let credential = credential(auth.unwrap_or_default())?;
        let pulled = self.images.pull(&name(image)?, credential.as_ref()).await.map_err(status)?;
        Ok(Response::new(PullImageResponse { image_ref: pulled.id }))
    }

    async fn remove_image(
        &self,
        request: Request<RemoveImageRequest>,
    ) -> Result<Response<RemoveImageResponse>, Status> {
        if let Some(image) = self.image(&name(request.into_inner().image)?).await? {
            let used = images_in_use(self.pods().await?);
            let used = used.iter().map(|(container, image)| (container.as_str(), image.as_str()));
            if let Some(why) = in_use(&image.id, &self.images.list().await.map_err(status)?, used) {
                return Err(Status::failed_precondition(why));
            }
            // `crictl rmi --prune` sends this request for every image without a container.
            if let Some((id, why)) =
                self.images.still_needed(std::slice::from_ref(&image.id)).await.map_err(status)?.pop()
            {
                return Err(Status::failed_precondition(format!("image {id} is needed: {why}")));
            }
            self.images.remove(&image.id).await.map_err(status)?;
        }
        Ok(Response::new(RemoveImageResponse {}))
    }

    async fn image_fs_info(&self, _: Request<ImageFsInfoRequest>) -> Result<Response<ImageFsInfoResponse>, Status> {
        let used = self.images.list().await.map_err(status)?.iter().map(|image| image.size).sum();
        let usage = FilesystemUsage {
            timestamp: nanoseconds(self.clock.now()),
            fs_id: Some(FilesystemIdentifier { mountpoint: self.image_dir.to_string_lossy().into_owned() }),
            used_bytes: Some(UInt64Value { value: used }),
            inodes_used: None,
        };
        let image_filesystems = vec![usage.clone()];
        Ok(Response::new(ImageFsInfoResponse { image_filesystems, container_filesystems: vec![usage] }))
    }
}

#[cfg(test)]
mod tests {
    use corten_agent::ports::{ContainerState, PodState};
    use corten_base::Timestamp;
    use corten_grpc::cri::{ContainerStatus, Mount};
    use corten_grpc::tonic::Code;

    use super::*;
    use crate::server::view::CriPodView;

    #[test]
    fn images_in_use_cannot_be_removed() {
        let listed = ["a", "b"].map(|id| Image { id: id.to_owned(), ..Image::default() });
        let used =
            |id: &str, containers: &[(&'static str, &'static str)]| in_use(id, &listed, containers.iter().copied());
        assert_eq!(used("a", &[("1", "b")]), None);
        assert!(used("a", &[("1", "b"), ("2", "a")]).is_some_and(|why| why.contains("container 2")));
        assert!(used("a", &[("3", "damaged")]).is_some_and(|why| why.contains("container 3")));
    }

    #[test]
    fn credentials_are_used_or_refused() {
        let parse = |change: fn(&mut AuthConfig)| {
            let mut config = AuthConfig::default();
            change(&mut config);
            credential(config).map_err(|status| status.code())
        };
        let pair = |user: &str, password: &str| Ok(Some((user.to_owned(), password.to_owned())));
        assert_eq!(parse(|_| {}), Ok(None));
        assert_eq!(parse(|config| config.username = "me".to_owned()), pair("me", ""));
        assert_eq!(parse(|config| config.auth = STANDARD.encode("me:a:b")), pair("me", "a:b"));
        assert_eq!(parse(|config| config.auth = "me:a".to_owned()), Err(Code::InvalidArgument));
        assert_eq!(parse(|config| config.identity_token = "t".to_owned()), Err(Code::Unimplemented));
        assert_eq!(parse(|config| config.registry_token = "t".to_owned()), Err(Code::Unimplemented));
    }

    #[test]
    fn a_container_uses_the_images_that_it_mounts() {
        let text = str::to_owned;
        let runs = ContainerState {
            id: text("1"),
            name: text("web"),
            attempt: 0,
            image: text("a"),
            mounted: vec![text("b")],
            pid: None,
            user: None,
            started_at: Timestamp::UNIX_EPOCH,
            exit: None,
        };
        let (uid, namespace, name) = (text("u"), text("demo"), text("web"));
        let state = PodState { uid, namespace, name, netns: None, containers: vec![runs], broken: false };
        let spec = |image: &str| Some(ImageSpec { image: text(image), ..ImageSpec::default() });
        let mounts = ["c", ""].map(|image| Mount { image: spec(image), ..Mount::default() });
        let mounts = mounts.into_iter().chain([Mount::default()]).collect();
        let created = ContainerStatus { id: text("2"), image_id: text("a"), mounts, ..ContainerStatus::default() };
        let view = CriPodView { containers: vec![created], ..CriPodView::default() };
        let used = images_in_use(vec![Pod { view, state, is_cri_sandbox: true }]);
        let used: Vec<_> = used.iter().map(|(container, image)| (container.as_str(), image.as_str())).collect();
        assert_eq!(used, [("1", "b"), ("1", "a"), ("2", "c"), ("2", "a")]);
    }
}
