//! CSI volume parameters and construction of Node service requests. Performs no I/O.

use std::collections::{BTreeMap, HashMap};

use corten_api::api::core::v1::{CSIPersistentVolumeSource, CSIVolumeSource, PersistentVolume, Pod, SecretReference};
use corten_grpc::csi::volume_capability::access_mode::Mode;
use corten_grpc::csi::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};
use corten_grpc::csi::{
    CapacityRange, NodeExpandVolumeRequest, NodePublishVolumeRequest, NodeStageVolumeRequest, VolumeCapability,
};
use kube::ResourceExt;

use super::driver::Capabilities;
use super::paths::digest;
use super::record::Record;

/// Namespace and name of a Secret.
pub(super) type SecretName = (String, String);

/// Parameters of a pod's CSI volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::volumes) struct CsiVolume {
    pub(in crate::volumes) record: Record,
    pub(super) fs_type: String,
    pub(super) mount_options: Vec<String>,
    /// Kubernetes access modes of the volume.
    pub(super) access_modes: Vec<String>,
    pub(in crate::volumes) read_only: bool,
    /// Volume attributes, which the driver returned at provisioning.
    pub(super) attributes: BTreeMap<String, String>,
    pub(super) stage_secret: Option<SecretName>,
    pub(super) publish_secret: Option<SecretName>,
    pub(super) expand_secret: Option<SecretName>,
}

impl CsiVolume {
    /// Creates the parameters of a claim's PersistentVolume.
    pub(in crate::volumes) fn persistent(
        volume: &PersistentVolume,
        source: CSIPersistentVolumeSource,
        read_only: bool,
    ) -> Self {
        let spec = volume.spec.clone().unwrap_or_default();
        let claim_namespace = spec.claim_ref.and_then(|claim| claim.namespace).unwrap_or_default();
        let secret = |reference: Option<SecretReference>| {
            let SecretReference { name, namespace } = reference?;
            Some((
                namespace.filter(|namespace| !namespace.is_empty()).unwrap_or_else(|| claim_namespace.clone()),
                name?,
            ))
        };
        Self {
            record: Record {
                name: volume.name_any(),
                driver: source.driver,
                handle: source.volume_handle,
                block: spec.volume_mode.as_deref() == Some("Block"),
                ..Record::default()
            },
            fs_type: source.fs_type.unwrap_or_default(),
            mount_options: spec.mount_options.unwrap_or_default(),
            access_modes: spec.access_modes.unwrap_or_default(),
            read_only,
            attributes: source.volume_attributes.unwrap_or_default(),
            stage_secret: secret(source.node_stage_secret_ref),
            publish_secret: secret(source.node_publish_secret_ref),
            expand_secret: secret(source.node_expand_secret_ref),
        }
    }

    /// Creates the parameters of an inline ephemeral volume.
    pub(in crate::volumes) fn inline(name: &str, source: CSIVolumeSource, pod: &Pod) -> Self {
        let namespace = pod.namespace().unwrap_or_default();
        let handle = format!("csi-{}", digest(&format!("{}{name}", pod.uid().unwrap_or_default())));
        Self {
            record: Record {
                name: name.to_owned(),
                driver: source.driver,
                handle,
                ephemeral: true,
                ..Record::default()
            },
            fs_type: source.fs_type.unwrap_or_default(),
            read_only: source.read_only == Some(true),
            attributes: source.volume_attributes.unwrap_or_default(),
            publish_secret: source.node_publish_secret_ref.map(|secret| (namespace, secret.name)),
            ..Self::default()
        }
    }

    /// Returns whether the volume has a single-node access mode.
    pub(super) fn is_single_node(&self) -> bool {
        self.access_modes.iter().any(|mode| ["ReadWriteOnce", "ReadWriteOncePod"].contains(&&**mode))
    }

    /// Maps the first access mode to CSI. Only drivers with `SINGLE_NODE_MULTI_WRITER` distinguish one pod from
    /// several.
    fn access_mode(&self, capabilities: Capabilities) -> Mode {
        match (self.access_modes.first().map(String::as_str), capabilities.single_node_multi_writer) {
            (Some("ReadOnlyMany"), _) => Mode::MultiNodeReaderOnly,
            (Some("ReadWriteMany"), _) => Mode::MultiNodeMultiWriter,
            (Some("ReadWriteOncePod"), true) => Mode::SingleNodeSingleWriter,
            (_, true) => Mode::SingleNodeMultiWriter,
            (_, false) => Mode::SingleNodeWriter,
        }
    }
}

/// Builds the Node service requests for a volume.
pub(super) struct RequestBuilder<'a> {
    pub(super) volume: &'a CsiVolume,
    pub(super) capabilities: Capabilities,
    /// The pod's `fsGroup`.
    pub(super) group: Option<u32>,
    /// Attachment metadata from the VolumeAttachment.
    pub(super) publish_context: BTreeMap<String, String>,
    /// Paths as the driver sees them.
    pub(super) target: String,
    pub(super) staging: String,
}

type Fields = HashMap<String, String>;

impl RequestBuilder<'_> {
    fn is_staged(&self) -> bool {
        self.capabilities.stage && !self.volume.record.ephemeral
    }

    fn capability(&self) -> VolumeCapability {
        let volume = self.volume;
        let access_type = if volume.record.block {
            AccessType::Block(BlockVolume {})
        } else {
            let group = self.group.filter(|_| self.capabilities.volume_mount_group);
            AccessType::Mount(MountVolume {
                fs_type: volume.fs_type.clone(),
                mount_flags: volume.mount_options.clone(),
                volume_mount_group: group.map(|group| group.to_string()).unwrap_or_default(),
            })
        };
        let mode = volume.access_mode(self.capabilities).into();
        VolumeCapability { access_mode: Some(AccessMode { mode }), access_type: Some(access_type) }
    }

    pub(super) fn stage(&self, secrets: Fields) -> NodeStageVolumeRequest {
        NodeStageVolumeRequest {
            volume_id: self.volume.record.handle.clone(),
            publish_context: self.publish_context.clone().into_iter().collect(),
            staging_target_path: self.staging.clone(),
            volume_capability: Some(self.capability()),
            secrets,
            volume_context: self.volume.attributes.clone().into_iter().collect(),
        }
    }

    /// Builds a publish request. `extra_context` is added to the volume attributes.
    pub(super) fn publish(&self, extra_context: Vec<(String, String)>, secrets: Fields) -> NodePublishVolumeRequest {
        NodePublishVolumeRequest {
            volume_id: self.volume.record.handle.clone(),
            publish_context: self.publish_context.clone().into_iter().collect(),
            staging_target_path: if self.is_staged() { self.staging.clone() } else { String::new() },
            target_path: self.target.clone(),
            volume_capability: Some(self.capability()),
            readonly: self.volume.read_only,
            secrets,
            volume_context: self.volume.attributes.clone().into_iter().chain(extra_context).collect(),
        }
    }

    /// Builds a request to expand the volume to `size` bytes.
    pub(super) fn expand(&self, size: i64, secrets: Fields) -> NodeExpandVolumeRequest {
        NodeExpandVolumeRequest {
            volume_id: self.volume.record.handle.clone(),
            volume_path: self.target.clone(),
            capacity_range: Some(CapacityRange { required_bytes: size, limit_bytes: 0 }),
            staging_target_path: if self.is_staged() { self.staging.clone() } else { String::new() },
            volume_capability: Some(self.capability()),
            secrets,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn builder(volume: &CsiVolume, capabilities: Capabilities) -> RequestBuilder<'_> {
        let publish_context = BTreeMap::from([("device".to_owned(), "sda".to_owned())]);
        let (target, staging) = ("/target".to_owned(), "/staging".to_owned());
        RequestBuilder { volume, capabilities, group: Some(7), publish_context, target, staging }
    }

    #[test]
    fn publish_request_includes_all_persistent_volume_fields() {
        let volume: PersistentVolume = serde_json::from_value(json!({"metadata": {"name": "pv"}, "spec": {
            "accessModes": ["ReadWriteOnce"], "mountOptions": ["noatime"], "claimRef": {"namespace": "demo"},
            "csi": {"driver": "x.example", "volumeHandle": "h", "fsType": "xfs", "volumeAttributes": {"size": "big"},
                "nodeStageSecretRef": {"name": "stage", "namespace": "kube-system"},
                "nodePublishSecretRef": {"name": "publish"}},
        }}))
        .expect("a volume");
        let source = volume.spec.as_ref().and_then(|spec| spec.csi.clone()).expect("a source");
        let csi_volume = CsiVolume::persistent(&volume, source, true);
        assert_eq!(csi_volume.stage_secret, Some(("kube-system".to_owned(), "stage".to_owned())));
        assert_eq!(csi_volume.publish_secret, Some(("demo".to_owned(), "publish".to_owned())));
        let capabilities = Capabilities { stage: true, volume_mount_group: true, ..Capabilities::default() };
        let request =
            builder(&csi_volume, capabilities).publish(vec![("pod".to_owned(), "p".to_owned())], HashMap::new());
        let capability = request.volume_capability.clone().expect("a capability");
        assert_eq!(capability.access_mode.expect("a mode").mode(), Mode::SingleNodeWriter);
        let mount = MountVolume {
            fs_type: "xfs".to_owned(),
            mount_flags: vec!["noatime".to_owned()],
            volume_mount_group: "7".to_owned(),
        };
        assert_eq!(capability.access_type, Some(AccessType::Mount(mount)));
        assert_eq!((request.staging_target_path.as_str(), request.readonly), ("/staging", true));
        let context: BTreeMap<_, _> = request.volume_context.into_iter().collect();
        assert_eq!(format!("{context:?}"), r#"{"pod": "p", "size": "big"}"#);
        assert_eq!(request.publish_context["device"], "sda");
        // The staging path and mount group are sent only to drivers with those capabilities.
        let request = builder(&csi_volume, Capabilities::default()).publish(Vec::new(), HashMap::new());
        assert_eq!(request.staging_target_path, "");
        assert!(format!("{:?}", request.volume_capability).contains("volume_mount_group: \"\""));
    }

    #[test]
    fn access_mode_mapping_depends_on_driver_capabilities() {
        let fine = Capabilities { single_node_multi_writer: true, ..Capabilities::default() };
        for (access_mode, plain, exact) in [
            (Some("ReadWriteOnce"), Mode::SingleNodeWriter, Mode::SingleNodeMultiWriter),
            (Some("ReadWriteOncePod"), Mode::SingleNodeWriter, Mode::SingleNodeSingleWriter),
            (Some("ReadOnlyMany"), Mode::MultiNodeReaderOnly, Mode::MultiNodeReaderOnly),
            (Some("ReadWriteMany"), Mode::MultiNodeMultiWriter, Mode::MultiNodeMultiWriter),
            (None, Mode::SingleNodeWriter, Mode::SingleNodeMultiWriter),
        ] {
            let volume = CsiVolume {
                access_modes: access_mode.map(str::to_owned).into_iter().collect(),
                ..CsiVolume::default()
            };
            assert_eq!(
                (volume.access_mode(Capabilities::default()), volume.access_mode(fine)),
                (plain, exact),
                "{access_mode:?}"
            );
        }
    }

    #[test]
    fn inline_volume_has_a_per_pod_handle_and_is_not_staged() {
        let pod = crate::testing::pod(json!({"metadata": {"name": "p", "namespace": "demo", "uid": "u"}}));
        let source = json!({"driver": "x.example", "nodePublishSecretRef": {"name": "key"}, "readOnly": true});
        let volume = CsiVolume::inline("v", serde_json::from_value(source).expect("a source"), &pod);
        assert_eq!(volume.record.handle, format!("csi-{}", digest("uv")));
        assert!(volume.record.ephemeral && volume.read_only);
        assert_eq!(volume.publish_secret, Some(("demo".to_owned(), "key".to_owned())));
        let capabilities = Capabilities { stage: true, ..Capabilities::default() };
        assert_eq!(builder(&volume, capabilities).publish(Vec::new(), HashMap::new()).staging_target_path, "");
    }
}
