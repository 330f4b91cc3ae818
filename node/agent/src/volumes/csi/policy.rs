//! Driver policy from the CSIDriver object, with defaults if there is none. Performs no I/O.

use corten_api::api::core::v1::Pod;
use corten_api::api::storage::v1::{CSIDriverSpec, TokenRequest};
use kube::ResourceExt;

use super::record::Record;
use super::request::Wanted;

/// CSIDriver settings of one driver.
#[derive(Debug)]
pub(super) struct Policy {
    driver: String,
    spec: Option<CSIDriverSpec>,
}

impl Policy {
    pub(super) fn new(driver: &str, spec: Option<CSIDriverSpec>) -> Self {
        Self { driver: driver.to_owned(), spec }
    }

    fn says(&self, field: fn(&CSIDriverSpec) -> Option<bool>) -> Option<bool> {
        self.spec.as_ref().and_then(field)
    }

    /// Returns whether volumes must be attached to a node before they are mounted.
    pub(super) fn attaches(&self) -> bool {
        self.says(|spec| spec.attach_required) != Some(false)
    }

    /// Returns whether published volumes must be republished periodically.
    pub(super) fn wants_republish(&self) -> bool {
        self.says(|spec| spec.requires_republish) == Some(true)
    }

    /// Returns the service account tokens that the driver requests.
    pub(super) fn tokens(&self) -> &[TokenRequest] {
        self.spec.as_ref().and_then(|spec| spec.token_requests.as_deref()).unwrap_or_default()
    }

    /// Returns whether tokens are passed in `secrets` instead of `volume_context`.
    pub(super) fn wants_tokens_secret(&self) -> bool {
        self.says(|spec| spec.service_account_token_in_secrets) == Some(true)
    }

    /// Checks that the driver supports the volume's lifecycle mode.
    pub(super) fn check(&self, volume: &Record) -> Result<(), String> {
        let mode = if volume.ephemeral { "Ephemeral" } else { "Persistent" };
        let modes = self.spec.as_ref().and_then(|spec| spec.volume_lifecycle_modes.clone());
        let modes = modes.filter(|modes| !modes.is_empty()).unwrap_or_else(|| vec!["Persistent".to_owned()]);
        if modes.iter().any(|own| own == mode) {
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
        if self.says(|spec| spec.pod_info_on_mount) != Some(true) {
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
    pub(super) fn group(&self, wanted: &Wanted, group: Option<u32>) -> Option<u32> {
        let group = group.filter(|_| !wanted.read_only && !wanted.record.disk)?;
        let gives = match self.spec.as_ref().and_then(|spec| spec.fs_group_policy.as_deref()) {
            Some("None") => false,
            Some("File") => true,
            // Default policy: only volumes with a file system type that are not shared between nodes.
            _ => !wanted.fs_type.is_empty() && (wanted.record.ephemeral || wanted.has_one_node()),
        };
        gives.then_some(group)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn policy(spec: Value) -> Policy {
        let spec = if spec.is_null() { None } else { Some(serde_json::from_value(spec).expect("a spec")) };
        Policy::new("x.example", spec)
    }

    #[test]
    fn without_an_object_a_driver_attaches_and_has_lasting_volumes() {
        let (none, inline) = (policy(Value::Null), Record { ephemeral: true, ..Record::of("v") });
        assert!(none.attaches() && !none.wants_republish() && none.check(&Record::of("v")).is_ok());
        let why = none.check(&inline).expect_err("refused");
        assert_eq!(why, "volume mode \"Ephemeral\" not supported by driver x.example (no CSIDriver object)");
        let both = policy(json!({"volumeLifecycleModes": ["Persistent", "Ephemeral"], "attachRequired": false}));
        assert!(!both.attaches() && both.check(&inline).is_ok());
        let lasting = policy(json!({"volumeLifecycleModes": ["Persistent"]}));
        assert!(lasting.check(&inline).expect_err("refused").ends_with("(only supports [\"Persistent\"])"));
    }

    #[test]
    fn files_are_given_away_as_the_driver_says() {
        let wanted = |fs_type: &str, mode: &str, read_only: bool| Wanted {
            fs_type: fs_type.to_owned(),
            access_modes: vec![mode.to_owned()],
            read_only,
            ..Wanted::default()
        };
        for (spec, wanted, gives) in [
            (Value::Null, wanted("ext4", "ReadWriteOnce", false), true),
            (Value::Null, wanted("ext4", "ReadWriteOncePod", false), true),
            (Value::Null, wanted("", "ReadWriteOnce", false), false),
            (Value::Null, wanted("ext4", "ReadWriteMany", false), false),
            (Value::Null, wanted("ext4", "ReadWriteOnce", true), false),
            (json!({"fsGroupPolicy": "File"}), wanted("", "ReadWriteMany", false), true),
            (json!({"fsGroupPolicy": "None"}), wanted("ext4", "ReadWriteOnce", false), false),
        ] {
            assert_eq!(policy(spec.clone()).group(&wanted, Some(7)), gives.then_some(7), "{spec} {wanted:?}");
            assert_eq!(policy(spec).group(&wanted, None), None);
        }
    }

    #[test]
    fn the_pod_is_named_to_who_asks() {
        let pod = crate::testing::pod(json!({"metadata": {"name": "p", "namespace": "demo", "uid": "u"},
            "spec": {"containers": [], "serviceAccountName": "robot"}}));
        assert!(policy(json!({})).pod_info(&pod, true).is_empty());
        let said = policy(json!({"podInfoOnMount": true})).pod_info(&pod, true);
        let said: Vec<String> = said.iter().map(|(key, value)| format!("{key}={value}")).collect();
        expect_test::expect![[r"
            csi.storage.k8s.io/pod.name=p
            csi.storage.k8s.io/pod.namespace=demo
            csi.storage.k8s.io/pod.uid=u
            csi.storage.k8s.io/serviceAccount.name=robot
            csi.storage.k8s.io/ephemeral=true"]]
        .assert_eq(&said.join("\n"));
    }
}
