//! The metadata of a compose project's pods that nodes read, to show them as Docker containers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Label with the name of a service's workload.
pub const SERVICE_LABEL: &str = "compose.corten.dev/service";
/// Label of the objects of `run`, in place of [`SERVICE_LABEL`].
pub const ONE_OFF_LABEL: &str = "compose.corten.dev/one-off";
/// Label of the records of an application, which lack the project's label so that no release of `up` prunes them.
pub const APPLICATION_LABEL: &str = "compose.corten.dev/application";
/// Pod annotation with the service's name, if it differs from the workload's.
pub const SERVICE_NAME_ANNOTATION: &str = "compose.corten.dev/service-name";
/// Pod annotation with the image's name, if the pod refers to it by digest.
pub const IMAGE_ANNOTATION: &str = "compose.corten.dev/image";
/// Pod annotation with a [`Description`] as JSON.
pub const DESCRIPTION_ANNOTATION: &str = "compose.corten.dev/container";
/// The paths at which Docker's clients look for the daemon. The first is the usual spelling.
pub const DOCKER_SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];

/// The settings of a container that its pod does not have in their original form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Description {
    /// `container_name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The labels of the image and the service.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The ports that the image or the service exposes, such as `80/tcp` and `7000-7010/udp`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub ports: BTreeSet<String>,
    /// The [names](port_name) of the ports that are published at one address only.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<IpAddr, BTreeSet<String>>,
    /// The names that Docker Compose gives to the named volumes, by mount path.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, String>,
}

/// Returns the run time after which a container that is not ready has used up the retries of its health check.
#[must_use]
pub fn unhealthy_after(period_seconds: u32, failure_threshold: u32) -> Duration {
    Duration::from_secs(period_seconds.into()) * failure_threshold
}

/// Returns the name of a container port that is published at `published`, or else at any free port.
#[must_use]
pub fn port_name(protocol: &str, published: Option<u16>, target: u16) -> String {
    published.map_or_else(|| format!("{protocol}-to-{target}"), |port| format!("{protocol}-{port}"))
}

/// Returns the published number in a [`port_name`].
#[must_use]
pub fn published_port(name: &str) -> Option<u16> {
    name.split_once('-')?.1.parse().ok()
}
