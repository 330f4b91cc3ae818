//! API objects that a pod references.

use std::borrow::Cow;
use std::collections::BTreeSet;

use corten_api::pod_options::{self, PodOptions};
use serde_json::Value;

/// The annotation that marks a mirror pod. A mirror pod grants its node no access.
pub(crate) const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";

/// Names of the objects that a pod references.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct References<'a> {
    /// The service account that it runs as.
    pub(crate) account: Option<&'a str>,
    pub(crate) secrets: BTreeSet<&'a str>,
    pub(crate) config_maps: BTreeSet<&'a str>,
    /// PersistentVolumeClaims.
    pub(crate) claims: BTreeSet<Cow<'a, str>>,
    /// ResourceClaims.
    pub(crate) devices: BTreeSet<&'a str>,
    /// Whether the pod projects a ClusterTrustBundle.
    pub(crate) bundles: bool,
    /// Whether its Docker socket shows other pods.
    pub(crate) docker_view: bool,
}

/// Fields through which volume sources, including inline CSI volumes, reference a Secret.
const SECRET_REFS: [&str; 2] = ["secretRef", "nodePublishSecretRef"];
/// Secret references of a CSI volume that the node may read; the others are for the controller plugin.
const CSI_SECRET_REFS: [&str; 3] = ["nodePublishSecretRef", "nodeStageSecretRef", "nodeExpandSecretRef"];

fn items<'a>(value: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> {
    value[field].as_array().into_iter().flatten()
}

fn text(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.is_empty())
}

impl<'a> References<'a> {
    /// Returns the references that grant the pod's node access: none for a mirror pod.
    pub(crate) fn authorized_by(pod: &'a Value) -> Self {
        if pod["metadata"]["annotations"].get(MIRROR_ANNOTATION).is_some() {
            Self::default()
        } else {
            Self::named_by(pod)
        }
    }

    /// Returns all references in a pod, including a mirror pod.
    pub(crate) fn named_by(pod: &'a Value) -> Self {
        let spec = &pod["spec"];
        let mut references = Self { account: text(&spec["serviceAccountName"]), ..Self::default() };
        references.secrets.extend(items(spec, "imagePullSecrets").filter_map(|secret| text(&secret["name"])));
        for list in ["initContainers", "containers", "ephemeralContainers"] {
            items(spec, list).for_each(|container| references.add_env(container));
        }
        let name = pod["metadata"]["name"].as_str().unwrap_or_default();
        items(spec, "volumes").for_each(|volume| references.add_volume(name, volume));
        let direct = items(spec, "resourceClaims").filter_map(|claim| text(&claim["resourceClaimName"]));
        let generated =
            items(&pod["status"], "resourceClaimStatuses").filter_map(|claim| text(&claim["resourceClaimName"]));
        references.devices.extend(direct.chain(generated));
        let options = text(&pod["metadata"]["annotations"][pod_options::ANNOTATION]).map(PodOptions::parse);
        references.docker_view = options.is_some_and(|parsed| parsed.is_ok_and(|it| it.docker_view == Some(true)));
        references
    }

    /// Returns the first kind of API object that a pod references, in upstream's wording.
    pub(crate) fn kind_named_by(pod: &Value) -> Option<&'static str> {
        let used = References::named_by(pod);
        let kinds = [
            (used.account.is_some(), "a service account"),
            (!used.secrets.is_empty(), "secrets"),
            (!used.config_maps.is_empty(), "configmaps"),
            (used.bundles, "clustertrustbundles"),
            (!used.claims.is_empty(), "persistentvolumeclaims"),
            (!used.devices.is_empty() || items(&pod["spec"], "resourceClaims").next().is_some(), "resourceclaims"),
        ];
        kinds.into_iter().find(|(uses, _)| *uses).map(|(_, kind)| kind)
    }

    fn add_env(&mut self, container: &'a Value) {
        for set in items(container, "envFrom") {
            self.config_maps.extend(text(&set["configMapRef"]["name"]));
            self.secrets.extend(text(&set["secretRef"]["name"]));
        }
        for variable in items(container, "env") {
            self.config_maps.extend(text(&variable["valueFrom"]["configMapKeyRef"]["name"]));
            self.secrets.extend(text(&variable["valueFrom"]["secretKeyRef"]["name"]));
        }
    }

    fn add_volume(&mut self, pod: &str, volume: &'a Value) {
        self.secrets.extend(text(&volume["secret"]["secretName"]));
        self.secrets.extend(text(&volume["azureFile"]["secretName"]));
        let sources = volume.as_object().into_iter().flat_map(|volume| volume.values());
        for source in sources {
            self.secrets.extend(SECRET_REFS.iter().filter_map(|field| text(&source[*field]["name"])));
        }
        self.config_maps.extend(text(&volume["configMap"]["name"]));
        self.claims.extend(text(&volume["persistentVolumeClaim"]["claimName"]).map(Cow::Borrowed));
        if volume["ephemeral"].is_object() {
            let volume_name = volume["name"].as_str().unwrap_or_default();
            self.claims.insert(format!("{pod}-{volume_name}").into());
        }
        for projection in items(&volume["projected"], "sources") {
            self.secrets.extend(text(&projection["secret"]["name"]));
            self.config_maps.extend(text(&projection["configMap"]["name"]));
            self.bundles |= projection["clusterTrustBundle"].is_object();
        }
    }
}

/// Returns whether a PersistentVolume references this Secret for use by the node that mounts it.
pub(super) fn volume_uses_secret(volume: &Value, namespace: &str, name: &str) -> bool {
    let spec = &volume["spec"];
    // The namespace defaults to that of the claim.
    let claim_namespace = spec["claimRef"]["namespace"].as_str().unwrap_or_default();
    let is_named = |ref_name: &Value, ref_namespace: &Value| {
        text(ref_name) == Some(name) && text(ref_namespace).unwrap_or(claim_namespace) == namespace
    };
    let azure = &spec["azureFile"];
    let csi = CSI_SECRET_REFS.iter().map(|field| &spec["csi"][*field]);
    let sources = spec.as_object().into_iter().flat_map(|spec| spec.values());
    let mut references = csi.chain(sources.map(|source| &source["secretRef"]));
    is_named(&azure["secretName"], &azure["secretNamespace"])
        || references.any(|reference| is_named(&reference["name"], &reference["namespace"]))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn all_pod_references_are_collected() {
        let mut pod = json!({
            "metadata": {"name": "p"},
            "spec": {
                "serviceAccountName": "robot",
                "imagePullSecrets": [{"name": "pull"}],
                "initContainers": [{"envFrom": [{"configMapRef": {"name": "from"}}, {"secretRef": {"name": "env-from"}}]}],
                "containers": [{"env": [
                    {"name": "A", "valueFrom": {"secretKeyRef": {"name": "env", "key": "a"}}},
                    {"name": "B", "valueFrom": {"configMapKeyRef": {"name": "key", "key": "a"}}},
                    {"name": "C", "value": "plain"},
                ]}],
                "ephemeralContainers": [{"envFrom": [{"secretRef": {"name": "debug"}}]}],
                "volumes": [
                    {"name": "a", "secret": {"secretName": "file"}},
                    {"name": "b", "configMap": {"name": "files"}},
                    {"name": "c", "projected": {"sources": [
                        {"secret": {"name": "part"}}, {"configMap": {"name": "parts"}}, {"clusterTrustBundle": {"name": "x"}},
                    ]}},
                    {"name": "d", "persistentVolumeClaim": {"claimName": "claim"}},
                    {"name": "e", "ephemeral": {"volumeClaimTemplate": {}}},
                    {"name": "f", "csi": {"driver": "x", "nodePublishSecretRef": {"name": "inline"}}},
                    {"name": "g", "cephfs": {"secretRef": {"name": "ceph"}}},
                    {"name": "h", "azureFile": {"secretName": "azure"}},
                    {"name": "i", "emptyDir": {}},
                ],
                "resourceClaims": [{"name": "x", "resourceClaimName": "gpu"}, {"name": "y", "resourceClaimTemplateName": "t"}],
            },
            "status": {"resourceClaimStatuses": [{"name": "y", "resourceClaimName": "p-y-7"}]},
        });
        let all = References {
            account: Some("robot"),
            secrets: ["azure", "ceph", "debug", "env", "env-from", "file", "inline", "part", "pull"].into(),
            config_maps: ["files", "from", "key", "parts"].into(),
            claims: ["claim", "p-e"].map(Cow::Borrowed).into(),
            devices: ["gpu", "p-y-7"].into(),
            bundles: true,
            docker_view: false,
        };
        assert_eq!(References::authorized_by(&pod), all);
        pod["metadata"]["annotations"][MIRROR_ANNOTATION] = "x".into();
        assert_eq!(References::authorized_by(&pod), References::default());
    }

    #[test]
    fn volume_secret_namespace_defaults_to_the_claims() {
        let volume = json!({"spec": {"claimRef": {"namespace": "a", "name": "c"}, "csi": {
            "nodeStageSecretRef": {"name": "stage", "namespace": "b"},
            "controllerPublishSecretRef": {"name": "driver", "namespace": "b"},
        }, "azureFile": {"secretName": "azure"}, "flexVolume": {"secretRef": {"name": "flex"}}}});
        for (namespace, name, used) in [
            ("b", "stage", true),
            ("a", "stage", false),
            ("b", "driver", false),
            ("a", "azure", true),
            ("a", "flex", true),
            ("b", "flex", false),
            ("a", "", false),
        ] {
            assert_eq!(volume_uses_secret(&volume, namespace, name), used, "{namespace}/{name}");
        }
    }
}
