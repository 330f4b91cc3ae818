//! Labels, annotations and object names.

pub(crate) use corten_api::compose::{
    APPLICATION_LABEL as APPLICATION, IMAGE_ANNOTATION as IMAGE, ONE_OFF_LABEL as ONE_OFF, SERVICE_LABEL as SERVICE,
    SERVICE_NAME_ANNOTATION as SERVICE_NAME,
};
pub(crate) use corten_api::well_known::{
    COMPOSE_MANAGER as MANAGER, COMPOSE_PROJECT_LABEL as PROJECT, MANAGED_BY_LABEL as MANAGED_BY,
};
use sha2::{Digest, Sha256};

/// Label of the pods of a service that must not run beside each other.
pub(crate) const EXCLUSIVE: &str = "compose.corten.dev/exclusive";
/// Prefix of the pod labels for networks.
pub(crate) const NETWORK: &str = "network.compose.corten.dev/";
/// Prefix of the pod labels for additional DNS names.
pub(crate) const ALIAS: &str = "alias.compose.corten.dev/";
/// Pod annotation that changes when a tag moves.
pub(crate) const IMAGE_ID: &str = "compose.corten.dev/image-id";
/// Pod annotation that changes with the dependencies that have `restart: true`.
pub(crate) const DEPENDENCIES: &str = "compose.corten.dev/dependencies";
/// Pod annotation with the image's `VOLUME`s that have a claim, as a JSON list.
pub(crate) const IMAGE_VOLUMES: &str = "compose.corten.dev/image-volumes";
/// Workload annotation with the settings that the cluster has read from its image.
pub(crate) const IMAGE_SETTINGS: &str = "compose.corten.dev/image-settings";
/// Annotation of a Job that is not part of the current release, and stays only for its log.
pub(crate) const ROLLED_BACK: &str = "compose.corten.dev/rolled-back";
/// Annotation of a claim that the project created. It is `true` while the project's files declare the volume `external`.
pub(crate) const EXTERNAL: &str = "compose.corten.dev/external";
/// The volume of a pod that names the Secret with its variables.
pub(crate) const VARIABLES_VOLUME: &str = "corten-variables";
/// Prefix of the variables that hold words of a container's commands.
pub(crate) const HIDDEN_WORD: &str = "CORTEN_WORD_";
/// The directory of a namespace's repositories that has the copies of other registries' images.
pub(crate) const COPIED_IMAGES: &str = "corten-copies";
/// Node label.
pub(crate) const ARCHITECTURE: &str = "kubernetes.io/arch";
/// The directory of a namespace's repositories that has the images of its previews.
pub(crate) const PREVIEW_IMAGES: &str = "corten-previews";
/// Pod annotation with the hash of the translated template. A restart appends `.` and random characters.
pub(crate) const REVISION: &str = "compose.corten.dev/revision";

/// The network of the applications without a Compose file. Each namespace has its own.
pub(crate) const APPS_NETWORK: &str = "corten-apps";

const MAX_LABEL: usize = 63;

/// Converts a name to a DNS label. A long one is cut and gets a hash.
pub(crate) fn dns_label(name: &str) -> String {
    let label = name.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    match label.trim_matches('-') {
        "" => hash(name.as_bytes()),
        label if label.len() > MAX_LABEL => format!("{}-{}", &label[..MAX_LABEL - 11], hash(name.as_bytes())),
        label => label.to_owned(),
    }
}

/// Returns the name of a network's policy.
pub(crate) fn network_policy(network: &str) -> String {
    dns_label(&format!("{network}-network"))
}

/// Returns a name unchanged if it is a valid label value.
pub(crate) fn label_value(name: &str) -> String {
    if corten_api::label::value_problems(name).is_empty() { name.to_owned() } else { dns_label(name) }
}

/// Returns a key unchanged if it is a valid annotation key.
pub(crate) fn annotation_key(key: &str) -> String {
    if corten_api::label::key_problems(key).is_empty() { key.to_owned() } else { dns_label(key) }
}

/// Returns ten hex digits.
pub(crate) fn hash(bytes: &[u8]) -> String {
    hex::encode(&Sha256::digest(bytes)[..5])
}

/// Returns a name by digest without its registry and digest.
pub(crate) fn repository(reference: &str) -> &str {
    let path = reference.split_once('/').map_or(reference, |(_, path)| path);
    path.split('@').next().unwrap_or(path)
}
