//! Driver policy from the CSIDriver object, with defaults if there is none. Performs no I/O.

use corten_api::api::core::v1::Pod;
use corten_api::api::storage::v1::{CSIDriverSpec, TokenRequest};
use kube::ResourceExt;

use super::record::Record;
use super::request::CsiVolume;

/// CSIDriver settings of one driver.
#[derive(Debug)]
pub(super) struct DriverPolicy {
    driver: String,
    spec: Option<CSIDriverSpec>,
}

impl DriverPolicy {
    pub(super) fn new(driver: &str, spec: Option<CSIDriverSpec>) -> Self {
        Self { driver: driver.to_owned(), spec }
    }

    fn flag(&self, field: fn(&CSIDriverSpec) -> Option<bool>) -> Option<bool> {
        self.spec.as_ref().and_then(field)
    }

    /// Returns whether volumes must be attached to a node before they are mounted.
    pub(super) fn requires_attach(&self) -> bool {
        self.flag(|spec| spec.attach_required) != Some(false)
    }

    /// Returns whether published volumes must be republished periodically.
    pub(super) fn requires_republish(&self) -> bool {
        self.flag(|spec| spec.requires_republish) == Some(true)
    }

    /// Returns the service account tokens that the driver requests.
    pub(super) fn tokens(&self) -> &[TokenRequest] {
        self.spec.as_ref().and_then(|spec| spec.token_requests.as_deref()).unwrap_or_default()
    }

    /// Returns whether tokens are passed in `secrets` instead of `volume_context`.
    pub(super) fn tokens_in_secrets(&self) -> bool {
        self.flag(|spec| spec.service_account_token_in_secrets) == Some(true)
    }

    /// Checks that the driver supports the volume's lifecycle mode.
    pub(super) fn check_lifecycle_mode(&self, volume: &Record) -> Result<(), String> {
        let mode = if volume.ephemeral { "Ephemeral" } else { "Persistent" };
        let modes = self.spec.as_ref().and_then(|spec| spec.volume_lifecycle_modes.clone());
        let modes = modes.filter(|modes| !modes.is_empty()).unwrap_or_else(|| vec!["Persistent".to_owned()]);
        if modes.iter().any(|supported| supported == mode) {
            return Ok(());
        }
        let why = match &self.spec {
            Some(_) => format!("only supports {modes:?}"),
            None => "no CSIDriver object".to_owned(),
        };
        Err(format!("volume mode {mode:?} not supported by driver {} ({why})", self.driver))
    }

    /// Returns the pod info for `volume_context`, if `podInfoOnMount` is set.
    pub(super) fn pod_info(&self, pod: &Pod, ephemeral: bool) -> Vec<(String, String)> {
        if self.flag(|spec| spec.pod_info_on_mount) != Some(true) {
            return Vec::new();
        }
        let account = pod.spec.as_ref().and_then(|spec| spec.service_account_name.clone());
        let fields = [
            ("pod.name", pod.name_any()),
            ("pod.namespace", pod.namespace().unwrap_or_default()),
            ("pod.uid", pod.uid().unwrap_or_default()),
            ("serviceAccount.name", account.unwrap_or_default()),
            ("ephemeral", ephemeral.to_string()),
        ];
        fields.map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value)).into()
    }

    /// Returns the `fsGroup` that the agent must apply to the volume, according to `fsGroupPolicy`.
    pub(super) fn fs_group_to_apply(&self, volume: &CsiVolume, group: Option<u32>) -> Option<u32> {
        let group = group.filter(|_| !volume.read_only && !volume.record.block)?;
        let applies = match self.spec.as_ref().and_then(|spec| spec.fs_group_policy.as_deref()) {
            Some("None") => false,
            Some("File") => true,
            // Default policy: only volumes with a file system type that are not shared between nodes.
            _ => !volume.fs_type.is_empty() && (volume.record.ephemeral || volume.is_single_node()),
        };
        applies.then_some(group)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn policy(spec: Value) -> DriverPolicy {
        let spec = if spec.is_null() { None } else { Some(serde_json::from_value(spec).expect("a spec")) };
        DriverPolicy::new("x.example", spec)
    }

    #[test]
    fn default_policy_requires_attach_and_persistent_volumes() {
        let (none, inline) = (policy(Value::Null), Record { ephemeral: true, ..Record::named("v") });
        assert!(
            none.requires_attach()
                && !none.requires_republish()
                && none.check_lifecycle_mode(&Record::named("v")).is_ok()
        );
        let why = none.check_lifecycle_mode(&inline).expect_err("refused");
        assert_eq!(why, "volume mode \"Ephemeral\" not supported by driver x.example (no CSIDriver object)");
        let both = policy(json!({"volumeLifecycleModes": ["Persistent", "Ephemeral"], "attachRequired": false}));
        assert!(!both.requires_attach() && both.check_lifecycle_mode(&inline).is_ok());
        let persistent = policy(json!({"volumeLifecycleModes": ["Persistent"]}));
        assert!(
            persistent
                .check_lifecycle_mode(&inline)
                .expect_err("refused")
                .ends_with("(only supports [\"Persistent\"])")
        );
    }

    #[test]
    fn fs_group_follows_the_driver_policy() {
        let volume = |fs_type: &str, mode: &str, read_only: bool| CsiVolume {
            fs_type: fs_type.to_owned(),
            access_modes: vec![mode.to_owned()],
            read_only,
            ..CsiVolume::default()
        };
        for (spec, wanted, applies) in [
            (Value::Null, volume("ext4", "ReadWriteOnce", false), true),
            (Value::Null, volume("ext4", "ReadWriteOncePod", false), true),
            (Value::Null, volume("", "ReadWriteOnce", false), false),
            (Value::Null, volume("ext4", "ReadWriteMany", false), false),
            (Value::Null, volume("ext4", "ReadWriteOnce", true), false),
            (json!({"fsGroupPolicy": "File"}), volume("", "ReadWriteMany", false), true),
            (json!({"fsGroupPolicy": "None"}), volume("ext4", "ReadWriteOnce", false), false),
        ] {
            assert_eq!(
                policy(spec.clone()).fs_group_to_apply(&wanted, Some(7)),
                applies.then_some(7),
                "{spec} {wanted:?}"
            );
            assert_eq!(policy(spec).fs_group_to_apply(&wanted, None), None);
        }
    }

    #[test]
    fn pod_info_is_passed_only_if_requested() {
        let pod = crate::testing::pod(json!({"metadata": {"name": "p", "namespace": "demo", "uid": "u"},
            "spec": {"containers": [], "serviceAccountName": "robot"}}));
        assert!(policy(json!({})).pod_info(&pod, true).is_empty());
        let info = policy(json!({"podInfoOnMount": true})).pod_info(&pod, true);
        let info: Vec<String> = info.iter().map(|(key, value)| format!("{key}={value}")).collect();
        expect_test::expect![[r"
            csi.storage.k8s.io/pod.name=p
            csi.storage.k8s.io/pod.namespace=demo
            csi.storage.k8s.io/pod.uid=u
            csi.storage.k8s.io/serviceAccount.name=robot
            csi.storage.k8s.io/ephemeral=true"]]
        .assert_eq(&info.join("\n"));
    }
}
