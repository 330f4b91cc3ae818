//! Ensures that a container's image and image volumes are present, according to their pull policies.
//!
//! Behaviour and messages: pkg/kubelet/images/image_manager.go of Kubernetes v1.36; image volumes: KEP-4639.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_api::api::core::v1::{Container, Pod};

use crate::container::ContainerImages;
use crate::pods::credentials::{Credential, PullSecrets, pull_secrets};
use crate::pods::events::Events;
use crate::pods::puller::{ImagePuller, Pulled};
use crate::ports::{Image, PortError};
use crate::sources::Sources;

/// Initial and maximum backoff after a failed pull.
const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
const MAX_BACKOFF: Duration = Duration::from_secs(300);

/// Returns the next pull backoff.
pub(crate) fn next_delay(before: Option<Duration>) -> Duration {
    before.map_or(INITIAL_BACKOFF, |delay| (delay * 2).min(MAX_BACKOFF))
}

/// Why an image is unavailable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ImageFailure {
    /// Image reference.
    pub(crate) reference: String,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

/// An image reference and its pull policy.
struct ImageRequest<'a> {
    reference: &'a str,
    policy: &'a str,
    /// The container that events refer to; `None` for an image volume, whose events refer to the pod.
    container: Option<&'a str>,
}

impl<'a> ImageRequest<'a> {
    fn for_container(container: &'a Container) -> Self {
        Self {
            reference: container.image.as_deref().unwrap_or_default(),
            policy: container.image_pull_policy.as_deref().unwrap_or("IfNotPresent"),
            container: Some(&container.name),
        }
    }

    /// Returns the image volumes that a container mounts, with their volume names.
    fn mounted(pod: &'a Pod, container: &'a Container) -> impl Iterator<Item = (&'a str, Self)> {
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let is_mounted = |name: &str| container.volume_mounts.iter().flatten().any(|mount| mount.name == name);
        volumes.filter(move |volume| is_mounted(&volume.name)).filter_map(|volume| {
            let source = volume.image.as_ref()?;
            let reference = source.reference.as_deref().unwrap_or_default();
            let policy = source.pull_policy.as_deref().unwrap_or("IfNotPresent");
            Some((volume.name.as_str(), Self { reference, policy, container: None }))
        })
    }
}

/// Finds or pulls a container's images and records events.
pub(crate) async fn fetch(
    puller: &ImagePuller,
    sources: &Sources,
    pod: &Pod,
    container: &Container,
    events: &Events,
) -> Result<ContainerImages, ImageFailure> {
    let mut volumes = BTreeMap::new();
    for (name, request) in ImageRequest::mounted(pod, container) {
        volumes.insert(name.to_owned(), fetch_one(puller, sources, pod, &request, events).await?.id);
    }
    let image = fetch_one(puller, sources, pod, &ImageRequest::for_container(container), events).await?;
    Ok(ContainerImages { image, volumes })
}

/// Finds or pulls a base image of the pod's build, and returns its ID.
pub(crate) async fn fetch_base(
    puller: &ImagePuller,
    sources: &Sources,
    pod: &Pod,
    base: corten_build_api::BaseImage,
    login: Option<(String, String)>,
    events: &Events,
) -> Result<String, String> {
    let policy = if base.pull { "Always" } else { "IfNotPresent" };
    let request = ImageRequest { reference: &base.name, policy, container: None };
    let image = match login {
        Some(login) => {
            // No Secret has an empty name.
            let secret = format!("{}//", pod.metadata.namespace.as_deref().unwrap_or_default());
            let secrets = PullSecrets { credentials: vec![Credential { login, secret }], ..PullSecrets::default() };
            pull(puller, pod, &request, &secrets, events).await.map_err(|error| error.message)
        }
        None => fetch_one(puller, sources, pod, &request, events).await.map_err(|failure| failure.message),
    };
    Ok(image?.id)
}

async fn fetch_one(
    puller: &ImagePuller,
    sources: &Sources,
    pod: &Pod,
    request: &ImageRequest<'_>,
    events: &Events,
) -> Result<Image, ImageFailure> {
    let ImageRequest { reference, policy, container } = *request;
    let missing = |PortError { reason, message }| ImageFailure { reference: reference.to_owned(), reason, message };
    let found = puller.images.find(reference).await.map_err(|error| {
        let message = format!("Failed to apply default image tag \"{reference}\": {}", error.message);
        events.warning(container, "InspectFailed", message);
        missing(error)
    })?;
    let must_pull = policy == "Always" || (policy != "Never" && puller.images.is_superseded(reference).await);
    let may_use = |credentials: &[Credential]| {
        let image = found.as_ref().filter(|_| !must_pull);
        image.is_some_and(|image| puller.records.allows(reference, &image.id, credentials))
    };
    let (mut secrets, mut is_usable) = (PullSecrets::default(), may_use(&[]));
    if !is_usable {
        secrets = pull_secrets(sources, pod, reference).await;
        is_usable = may_use(&secrets.credentials);
    }
    match found {
        Some(image) if is_usable => {
            events.normal(container, "Pulled", already_present_message(reference));
            Ok(image)
        }
        _ if policy == "Never" => {
            let message = format!("Container image \"{reference}\" is not present with pull policy of Never");
            events.warning(container, "ErrImageNeverPull", message.clone());
            events.warning(container, "Failed", "Error: ErrImageNeverPull");
            Err(missing(PortError { reason: "ErrImageNeverPull", message }))
        }
        _ => pull(puller, pod, request, &secrets, events).await.map_err(missing),
    }
}

fn already_present_message(reference: &str) -> String {
    format!("Container image \"{reference}\" already present on machine and can be accessed by the pod")
}

/// Returns a container's images if all are present and their policies allow it, and records an event. Images that need
/// credentials are left to the next pull, because this is called often and blocks the pod worker.
pub(crate) async fn find_present(
    puller: &ImagePuller,
    pod: &Pod,
    container: &Container,
    events: &Events,
) -> Option<ContainerImages> {
    let mut volumes = BTreeMap::new();
    for (name, request) in ImageRequest::mounted(pod, container) {
        volumes.insert(name.to_owned(), find_one(puller, &request).await?.id);
    }
    let request = ImageRequest::for_container(container);
    let image = find_one(puller, &request).await?;
    events.normal(request.container, "Pulled", already_present_message(request.reference));
    Some(ContainerImages { image, volumes })
}

async fn find_one(puller: &ImagePuller, request: &ImageRequest<'_>) -> Option<Image> {
    if request.policy == "Always"
        || (request.policy != "Never" && puller.images.may_be_superseded(request.reference).await)
    {
        return None;
    }
    let image = puller.images.find(request.reference).await.ok().flatten()?;
    puller.records.allows(request.reference, &image.id, &[]).then_some(image)
}

async fn pull(
    puller: &ImagePuller,
    pod: &Pod,
    request: &ImageRequest<'_>,
    secrets: &PullSecrets,
    events: &Events,
) -> Result<Image, PortError> {
    let ImageRequest { reference, container, .. } = *request;
    if !secrets.missing.is_empty() {
        let message = format!(
            "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
            secrets.missing.join(", ")
        );
        events.warning(None, "FailedToRetrieveImagePullSecret", message);
    }
    events.normal(container, "Pulling", format!("Pulling image \"{reference}\""));
    let start = tokio::time::Instant::now();
    match puller.pull(pod.metadata.namespace.as_deref().unwrap_or_default(), reference, &secrets.credentials).await {
        Ok(Pulled { image, node }) => {
            let took = start.elapsed();
            let mut message =
                format!("Successfully pulled image \"{reference}\" in {took:.3?}. Image size: {} bytes.", image.size);
            message.extend(node.map(|node| format!(" Source: imported image on node {node}.")));
            events.normal(container, "Pulled", message);
            Ok(image)
        }
        Err(mut error) => {
            error.message.extend(secrets.problems.iter().map(|problem| format!("; {problem}")));
            let message = format!("Failed to pull image \"{reference}\": {}", error.message);
            events.warning(container, "Failed", message);
            events.warning(container, "Failed", format!("Error: {}", error.reason));
            Err(error)
        }
    }
}
