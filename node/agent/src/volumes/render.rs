//! Maps the volumes of a pod spec to setup plans and file contents.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_api::Typed;
use corten_api::api::core::v1::{Pod, ProjectedVolumeSource, Volume};
use corten_api::quantity::Quantity;
use corten_base::Timestamp;
use kube::Client;

use super::csi::CsiVolume;
use super::error::VolumeError;
use super::payload::{self, DEFAULT_MODE, Owner, Payload, Selection};
use super::{nfs, tokens::Tokens};
use crate::api_pod::regular_containers;
use crate::node_info::NodeInfo;
use crate::resources::{self, HUGE_PAGES};
use crate::sources::Objects;

/// Options of a memory-backed emptyDir.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MemoryMedium {
    /// Size limit in bytes.
    pub(super) size: Option<i64>,
    /// Huge page size, such as `2Mi`.
    pub(super) page_size: Option<String>,
}

/// How a volume is set up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum VolumePlan {
    /// An emptyDir volume.
    EmptyDir {
        /// Volume directory.
        dir: PathBuf,
        /// Set if the volume is memory-backed.
        memory: Option<MemoryMedium>,
    },
    /// A hostPath volume.
    HostPath {
        /// Path on the host.
        path: PathBuf,
        /// hostPath type.
        kind: String,
        /// Read-only for all containers.
        read_only: bool,
    },
    /// A local PersistentVolume in Filesystem mode.
    Local {
        /// Name of the PersistentVolume.
        name: String,
        /// Path on the host.
        path: PathBuf,
        /// Whether it is one of the built-in provisioner's directories, which share a disk.
        is_provisioned: bool,
        /// Read-only for all containers.
        read_only: bool,
    },
    /// A local PersistentVolume in Block mode.
    Block {
        /// Device node.
        path: PathBuf,
        /// Read-only for all containers.
        read_only: bool,
    },
    /// A CSI volume, in Filesystem or Block mode.
    Csi {
        /// Parameters for the driver.
        spec: Arc<CsiVolume>,
        /// Target path at which the driver publishes the volume.
        path: PathBuf,
    },
    /// An NFS volume.
    Nfs {
        /// Export to mount.
        source: nfs::Source,
        /// Mount point.
        dir: PathBuf,
        /// Read-only for all containers.
        read_only: bool,
    },
    /// An image volume. Each container that mounts it pulls it along with its own image.
    Image,
    /// A ConfigMap, Secret, downward API or projected volume, whose files the agent writes and updates.
    Projected {
        /// Volume directory.
        dir: PathBuf,
        /// Whether it may hold Secrets or tokens, which are kept off the disk.
        in_memory: bool,
    },
}

impl VolumePlan {
    /// Plans a volume from its source in the pod spec.
    pub(super) fn new(volume: &Volume, pod: &Pod, pod_dir: &Path) -> Result<Self, VolumeError> {
        let volume_dir =
            |plugin: &str| pod_dir.join("volumes").join(format!("kubernetes.io~{plugin}")).join(&volume.name);
        let unsupported = |kind: &str| VolumeError::Unsupported { volume: volume.name.clone(), kind: kind.to_owned() };
        if let Some(source) = &volume.empty_dir {
            let limit =
                source.size_limit.as_ref().and_then(|limit| Quantity::from_api(limit).ok()).map(Quantity::units);
            let limit = limit.filter(|bytes| *bytes > 0);
            let memory = match source.medium.as_deref().unwrap_or_default() {
                "" => None,
                "Memory" => {
                    // Cap at the pod's memory limit: using more would get the pod OOM-killed.
                    let pod_limit = resources::pod(pod).memory_limit;
                    Some(MemoryMedium { size: limit.into_iter().chain(pod_limit).min(), page_size: None })
                }
                medium if medium.starts_with("HugePages") => {
                    let failed = |message| VolumeError::SetUp { volume: volume.name.clone(), message };
                    Some(MemoryMedium { size: limit, page_size: Some(page_size(medium, pod).map_err(failed)?) })
                }
                medium => return Err(unsupported(&format!("emptyDir (medium {medium})"))),
            };
            return Ok(Self::EmptyDir { dir: volume_dir("empty-dir"), memory });
        }
        if let Some(source) = &volume.host_path {
            let kind = source.type_.clone().unwrap_or_default();
            return Ok(Self::HostPath { path: PathBuf::from(&source.path), kind, read_only: false });
        }
        if volume.image.is_some() {
            return Ok(Self::Image);
        }
        if let Some(source) = &volume.nfs {
            let read_only = source.read_only == Some(true);
            let source = nfs::Source::new(&source.server, &source.path, Vec::new());
            return Ok(Self::Nfs { source, dir: volume_dir("nfs"), read_only });
        }
        let plugin = if volume.config_map.is_some() {
            "configmap"
        } else if volume.secret.is_some() {
            "secret"
        } else if volume.downward_api.is_some() {
            "downward-api"
        } else if volume.projected.is_some() {
            "projected"
        } else {
            return Err(unsupported(&volume_type(volume)));
        };
        Ok(Self::Projected {
            dir: volume_dir(plugin),
            in_memory: volume.secret.is_some() || volume.projected.is_some(),
        })
    }
}

/// Returns the page size for a medium such as `HugePages` or `HugePages-2Mi`. A container of the pod must request that
/// size.
fn page_size(medium: &str, pod: &Pod) -> Result<String, String> {
    let medium_size = medium.strip_prefix("HugePages-");
    let requests = regular_containers(pod).filter_map(|container| container.resources.as_ref()?.requests.as_ref());
    let sizes = requests.flat_map(BTreeMap::keys).filter_map(|name| name.strip_prefix(HUGE_PAGES));
    let sizes: BTreeSet<&str> =
        sizes.filter(|size| medium_size.is_none_or(|medium_size| medium_size == *size)).collect();
    let mut sizes = sizes.into_iter();
    match (sizes.next(), sizes.next()) {
        (Some(size), None) => Ok(size.to_owned()),
        (Some(_), _) => Err(format!("medium {medium} specifies no size, but the pod requests several huge page sizes")),
        (None, _) => Err(format!("medium {medium}: no container of the pod requests matching huge pages")),
    }
}

/// Returns the volume type: the name of the field that is set besides `name`.
fn volume_type(volume: &Volume) -> String {
    let value = volume.to_value().unwrap_or_default();
    let mut fields = value.as_object().into_iter().flatten().map(|(name, _)| name.as_str());
    fields.find(|name| *name != "name").unwrap_or("unknown").to_owned()
}

/// Inputs for rendering volume files.
pub(super) struct RenderContext<'a> {
    pub(super) client: &'a Client,
    pub(super) pod: &'a Pod,
    pub(super) node: &'a NodeInfo,
    pub(super) objects: &'a Objects,
    pub(super) now: Timestamp,
}

/// Renders the files of a volume.
pub(super) async fn files(
    volume: &Volume,
    context: &RenderContext<'_>,
    tokens: &mut Tokens,
) -> Result<Payload, VolumeError> {
    let rendered = if let Some(source) = &volume.config_map {
        let selection = Selection {
            name: &source.name,
            items: source.items.as_deref(),
            mode: source.default_mode.unwrap_or(DEFAULT_MODE),
            optional: source.optional == Some(true),
        };
        payload::config_map(selection, context.objects)
    } else if let Some(source) = &volume.secret {
        let selection = Selection {
            name: source.secret_name.as_deref().unwrap_or_default(),
            items: source.items.as_deref(),
            mode: source.default_mode.unwrap_or(DEFAULT_MODE),
            optional: source.optional == Some(true),
        };
        payload::secret(selection, context.objects)
    } else if let Some(source) = &volume.downward_api {
        let mode = source.default_mode.unwrap_or(DEFAULT_MODE);
        payload::downward(source.items.as_deref().unwrap_or_default(), mode, context.pod, &context.node.allocatable)
    } else if let Some(source) = &volume.projected {
        projected(&volume.name, source, context, tokens).await
    } else {
        Ok(Payload::new())
    };
    rendered.map_err(|message| VolumeError::SetUp { volume: volume.name.clone(), message })
}

async fn projected(
    volume: &str,
    source: &ProjectedVolumeSource,
    context: &RenderContext<'_>,
    tokens: &mut Tokens,
) -> Result<Payload, String> {
    let mode = source.default_mode.unwrap_or(DEFAULT_MODE);
    let mut all = Payload::new();
    for (index, projection) in source.sources.iter().flatten().enumerate() {
        let files = if let Some(projection) = &projection.config_map {
            let optional = projection.optional == Some(true);
            let selection = Selection { name: &projection.name, items: projection.items.as_deref(), mode, optional };
            payload::config_map(selection, context.objects)?
        } else if let Some(projection) = &projection.secret {
            let optional = projection.optional == Some(true);
            let selection = Selection { name: &projection.name, items: projection.items.as_deref(), mode, optional };
            payload::secret(selection, context.objects)?
        } else if let Some(projection) = &projection.downward_api {
            let items = projection.items.as_deref().unwrap_or_default();
            payload::downward(items, mode, context.pod, &context.node.allocatable)?
        } else if let Some(projection) = &projection.service_account_token {
            let key = (volume.to_owned(), index);
            let token = tokens.refresh(context.client, context.pod, key, projection, context.now).await?;
            payload::token(&projection.path, &token.text, mode, Owner::from_pod(context.pod))?
        } else if projection.cluster_trust_bundle.is_some() {
            return Err("clusterTrustBundle sources are not supported yet".to_owned());
        } else if projection.pod_certificate.is_some() {
            return Err("podCertificate sources are not supported yet".to_owned());
        } else {
            continue;
        };
        all.extend(files);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn huge_page_volume_uses_the_size_requested_by_the_pod() {
        let pages = |medium: &str, requests: &str| {
            let requests: BTreeMap<&str, &str> = requests.split(' ').map(|name| (name, "4Mi")).collect();
            let containers = json!([{"name": "a"}, {"name": "b", "resources": {"requests": requests}}]);
            let volumes = json!([{"name": "v", "emptyDir": {"medium": medium, "sizeLimit": "2Mi"}}]);
            let pod = crate::testing::pod(json!({"spec": {"containers": containers, "volumes": volumes}}));
            let volume = &pod.spec.as_ref().and_then(|spec| spec.volumes.as_ref()).expect("volumes")[0];
            match VolumePlan::new(volume, &pod, Path::new("/pod")) {
                Ok(VolumePlan::EmptyDir {
                    memory: Some(MemoryMedium { size: Some(2_097_152), page_size: pages }),
                    ..
                }) => pages,
                Ok(other) => panic!("{other:?}"),
                Err(_) => None,
            }
        };
        for (medium, requests, expected) in [
            ("HugePages", "cpu hugepages-2Mi", Some("2Mi")),
            ("HugePages", "cpu", None),
            ("HugePages", "hugepages-1Gi hugepages-2Mi", None),
            ("HugePages-1Gi", "hugepages-1Gi hugepages-2Mi", Some("1Gi")),
            ("HugePages-1Gi", "hugepages-2Mi", None),
        ] {
            assert_eq!(pages(medium, requests).as_deref(), expected, "{medium}: {requests}");
        }
    }
}
