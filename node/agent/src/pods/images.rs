//! Ensures that a container's image and image volumes are present, according to their pull policies.
//!
//! Behaviour and messages: pkg/kubelet/images/image_manager.go of Kubernetes v1.36; image volumes: KEP-4639.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_api::api::core::v1::{Container, Pod};

use crate::pods::credentials::{Credential, PullSecrets, pull_secrets};
use crate::pods::events::Events;
use crate::pods::pulls::Pulls;
use crate::ports::{Image, PortError};
use crate::sources::Sources;

/// Initial and maximum backoff after a failed pull.
const FIRST_DELAY: Duration = Duration::from_secs(10);
const MOST_DELAY: Duration = Duration::from_secs(300);

/// Returns the next pull backoff.
pub(crate) fn next_delay(before: Option<Duration>) -> Duration {
    before.map_or(FIRST_DELAY, |delay| (delay * 2).min(MOST_DELAY))
}

/// The images of a container, all present on the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fetched {
    /// The container image.
    pub(crate) image: Image,
    /// Image IDs of its image volumes, by volume name.
    pub(crate) volumes: BTreeMap<String, String>,
}

/// Why an image is unavailable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Missing {
    /// Image reference.
    pub(crate) reference: String,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

/// An image reference and its pull policy.
struct Wanted<'a> {
    reference: &'a str,
    policy: &'a str,
    /// The container that events refer to; `None` for an image volume, whose events refer to the pod.
    container: Option<&'a str>,
}

impl<'a> Wanted<'a> {
    fn own(container: &'a Container) -> Self {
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
    pulls: &Pulls,
    sources: &Sources,
    pod: &Pod,
    container: &Container,
    events: &Events,
) -> Result<Fetched, Missing> {
    let mut volumes = BTreeMap::new();
    for (name, wanted) in Wanted::mounted(pod, container) {
        volumes.insert(name.to_owned(), fetch_one(pulls, sources, pod, &wanted, events).await?.id);
    }
    let image = fetch_one(pulls, sources, pod, &Wanted::own(container), events).await?;
    Ok(Fetched { image, volumes })
}

async fn fetch_one(
    pulls: &Pulls,
    sources: &Sources,
    pod: &Pod,
    wanted: &Wanted<'_>,
    events: &Events,
) -> Result<Image, Missing> {
    let Wanted { reference, policy, container } = *wanted;
    let missing = |PortError { reason, message }| Missing { reference: reference.to_owned(), reason, message };
    let found = pulls.images.find(reference).await.map_err(|error| {
        let message = format!("Failed to apply default image tag \"{reference}\": {}", error.message);
        events.warning(container, "InspectFailed", message);
        missing(error)
    })?;
    let may_use = |passwords: &[Credential]| {
        let image = found.as_ref().filter(|_| policy != "Always");
        image.is_some_and(|image| pulls.permits.allows(reference, &image.id, passwords))
    };
    let (mut secrets, mut is_usable) = (PullSecrets::default(), may_use(&[]));
    if !is_usable {
        secrets = pull_secrets(sources, pod, reference).await;
        is_usable = may_use(&secrets.credentials);
    }
    match found {
        Some(image) if is_usable => {
            events.normal(container, "Pulled", here(reference));
            Ok(image)
        }
        _ if policy == "Never" => {
            let message = format!("Container image \"{reference}\" is not present with pull policy of Never");
            events.warning(container, "ErrImageNeverPull", message.clone());
            events.warning(container, "Failed", "Error: ErrImageNeverPull");
            Err(missing(PortError { reason: "ErrImageNeverPull", message }))
        }
        _ => pull(pulls, wanted, &secrets, events).await.map_err(missing),
    }
}

fn here(reference: &str) -> String {
    format!("Container image \"{reference}\" already present on machine and can be accessed by the pod")
}

/// Returns a container's images if all are present and their policies allow it, and records an event. Images that need
/// credentials are left to the next pull, because this is called often and blocks the pod worker.
pub(crate) async fn look(pulls: &Pulls, pod: &Pod, container: &Container, events: &Events) -> Option<Fetched> {
    let mut volumes = BTreeMap::new();
    for (name, wanted) in Wanted::mounted(pod, container) {
        volumes.insert(name.to_owned(), look_for_one(pulls, &wanted).await?.id);
    }
    let own = Wanted::own(container);
    let image = look_for_one(pulls, &own).await?;
    events.normal(own.container, "Pulled", here(own.reference));
    Some(Fetched { image, volumes })
}

async fn look_for_one(pulls: &Pulls, wanted: &Wanted<'_>) -> Option<Image> {
    if wanted.policy == "Always" {
        return None;
    }
    let image = pulls.images.find(wanted.reference).await.ok().flatten()?;
    pulls.permits.allows(wanted.reference, &image.id, &[]).then_some(image)
}

async fn pull(pulls: &Pulls, wanted: &Wanted<'_>, secrets: &PullSecrets, events: &Events) -> Result<Image, PortError> {
    let Wanted { reference, container, .. } = *wanted;
    if !secrets.missing.is_empty() {
        let message = format!(
            "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
            secrets.missing.join(", ")
        );
        events.warning(None, "FailedToRetrieveImagePullSecret", message);
    }
    events.normal(container, "Pulling", format!("Pulling image \"{reference}\""));
    let start = tokio::time::Instant::now();
    match pulls.pull(reference, &secrets.credentials).await {
        Ok(image) => {
            let took = start.elapsed();
            let message =
                format!("Successfully pulled image \"{reference}\" in {took:.3?}. Image size: {} bytes.", image.size);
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
