//! Labels and annotations that identify this node's pods and containers in a shared runtime.

use std::collections::HashMap;

/// Standard kubelet labels, which tools rely on.
pub(crate) const POD_NAME: &str = "io.kubernetes.pod.name";
pub(crate) const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
pub(crate) const POD_UID: &str = "io.kubernetes.pod.uid";
pub(crate) const CONTAINER_NAME: &str = "io.kubernetes.container.name";
/// Owner label. Objects with another owner, or none, are never touched.
pub(crate) const OWNER: &str = "dev.corten.owner";
/// Container annotations: the image ID, and whether it has `stdin` and a `tty`.
pub(crate) const IMAGE: &str = "dev.corten.image";
pub(crate) const STREAMS: &str = "dev.corten.streams";

pub(crate) type Labels = HashMap<String, String>;

pub(crate) fn labels<const N: usize>(pairs: [(&str, &str); N]) -> Labels {
    pairs.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

pub(crate) fn text<'a>(labels: &'a Labels, name: &str) -> &'a str {
    labels.get(name).map(String::as_str).unwrap_or_default()
}
