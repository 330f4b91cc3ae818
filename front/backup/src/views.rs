//! Typed views of JSON documents.
//!
//! A backup must carry every field of an object, also one that this release does not know, so objects stay in their JSON
//! form. A view reads a field in place, and its setter changes only that field. A custom resource may use the same
//! names for other shapes, so a field that is absent or of another type is empty, and does not affect the others.

use serde_json::Value;

/// The type of a field.
pub(crate) trait Field<'a> {
    fn read(value: &'a Value) -> Self;
}

macro_rules! fields {
    ($($type:ty: $read:expr,)*) => {$(
        impl<'a> Field<'a> for $type {
            fn read(value: &'a Value) -> Self {
                $read(value)
            }
        }
    )*};
}

fields! {
    &'a str: corten_api::json::text,
    Option<&'a str>: Value::as_str,
    Option<u64>: Value::as_u64,
    bool: |value: &Value| *value == true,
    Option<&'a Map>: Value::as_object,
}

type Map = serde_json::Map<String, Value>;

impl<'a, T: Field<'a>> Field<'a> for Vec<T> {
    fn read(value: &'a Value) -> Self {
        corten_api::json::items(value).iter().map(T::read).collect()
    }
}

/// Declares views. Each field has a getter, an optional setter, a type and a path.
macro_rules! views {
    ($($(#[$doc:meta])* $view:ident { $($get:ident $(/ $set:ident)?: $type:ty = $path:tt,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy)]
        pub(crate) struct $view<'a>(pub(crate) &'a Value);

        impl<'a> Field<'a> for $view<'a> {
            fn read(value: &'a Value) -> Self {
                Self(value)
            }
        }

        impl<'a> Field<'a> for Option<$view<'a>> {
            fn read(value: &'a Value) -> Self {
                value.is_object().then_some($view(value))
            }
        }

        impl<'a> $view<'a> {$(
            pub(crate) fn $get(self) -> $type {
                Field::read($path.iter().fold(self.0, |value, key| &value[key]))
            }

            $(pub(crate) fn $set(document: &mut Value, value: $type) {
                *$path.iter().fold(document, |value, key| &mut value[key]) = value.into();
            })?
        )*}
    )*};
}

views! {
    /// An object of any kind.
    Object {
        api_version / set_api_version: &'a str = ["apiVersion"],
        kind / set_kind: &'a str = ["kind"],
        uid / set_uid: &'a str = ["metadata", "uid"],
        created / set_created: &'a str = ["metadata", "creationTimestamp"],
        annotations: Option<&'a Map> = ["metadata", "annotations"],
        owners: Vec<Reference<'a>> = ["metadata", "ownerReferences"],
        phase: &'a str = ["status", "phase"],
    }
    /// A reference to an owner, a claim or a subject.
    Reference {
        kind: &'a str = ["kind"],
        namespace / set_namespace: &'a str = ["namespace"],
        name: &'a str = ["name"],
        uid / set_uid: &'a str = ["uid"],
        is_controller: bool = ["controller"],
    }
    /// A PersistentVolume.
    Volume {
        claim: Option<Reference<'a>> = ["spec", "claimRef"],
        class: Option<&'a str> = ["spec", "storageClassName"],
        capacity / set_capacity: Option<&'a str> = ["spec", "capacity", "storage"],
        reclaim_policy / set_reclaim_policy: &'a str = ["spec", "persistentVolumeReclaimPolicy"],
        csi: Option<Csi<'a>> = ["spec", "csi"],
        source: Source<'a> = ["spec"],
    }
    Csi {
        driver: &'a str = ["driver"],
        reserve: Option<&'a str> = ["volumeAttributes", corten_api::local_volume::RESERVE_PARAMETER],
        replicas: Option<&'a str> = ["volumeAttributes", corten_api::replication::REPLICAS_PARAMETER],
    }
    /// A PersistentVolumeClaim.
    Claim {
        volume_name / set_volume_name: Option<&'a str> = ["spec", "volumeName"],
        class / set_class: Option<&'a str> = ["spec", "storageClassName"],
        access_modes: Vec<&'a str> = ["spec", "accessModes"],
        mode: &'a str = ["spec", "volumeMode"],
        request: &'a str = ["spec", "resources", "requests", "storage"],
    }
    StorageClass {
        provisioner: &'a str = ["provisioner"],
        reclaim_policy: &'a str = ["reclaimPolicy"],
        parameters: Option<&'a Map> = ["parameters"],
    }
    /// A pod or a pod template.
    Pod {
        node: Option<&'a str> = ["spec", "nodeName"],
        pinned_hostname: &'a str = ["spec", "nodeSelector", corten_api::well_known::HOSTNAME_LABEL],
        uses_host_network: bool = ["spec", "hostNetwork"],
        grace_seconds: Option<u64> = ["spec", "terminationGracePeriodSeconds"],
        containers: Vec<Container<'a>> = ["spec", "containers"],
        init_containers: Vec<Container<'a>> = ["spec", "initContainers"],
        volumes: Vec<Source<'a>> = ["spec", "volumes"],
        anti_affinity: Vec<Object<'a>> =
            ["spec", "affinity", "podAntiAffinity", "requiredDuringSchedulingIgnoredDuringExecution"],
        qos_class: Option<&'a str> = ["status", "qosClass"],
    }
    Container {
        name: &'a str = ["name"],
        mounts: Vec<Mount<'a>> = ["volumeMounts"],
    }
    Mount {
        name: &'a str = ["name"],
        path: Option<&'a str> = ["mountPath"],
        is_read_only: bool = ["readOnly"],
    }
    /// A volume of a pod, or the spec of a PersistentVolume.
    Source {
        name: &'a str = ["name"],
        host_path: Option<&'a str> = ["hostPath", "path"],
        claim_name: Option<&'a str> = ["persistentVolumeClaim", "claimName"],
    }
    /// An object that may have a pod template.
    Workload {
        replicas / set_replicas: Option<u64> = ["spec", "replicas"],
        template: Pod<'a> = ["spec", "template"],
        job_template: Pod<'a> = ["spec", "jobTemplate", "spec", "template"],
    }
    Job {
        completions: Option<u64> = ["spec", "completions"],
        ttl_seconds / set_ttl_seconds: Option<u64> = ["spec", "ttlSecondsAfterFinished"],
    }
    Service {
        type_ / set_type: &'a str = ["spec", "type"],
    }
    Secret {
        type_: &'a str = ["type"],
    }
    ConfigMap {
        data: Option<&'a Map> = ["data"],
    }
    Lease {
        renewed: &'a str = ["spec", "renewTime"],
    }
    /// The entry of a compose service in the record of bind mounts.
    BindLocation {
        node / set_node: &'a str = ["node"],
        sources: Option<&'a Map> = ["sources"],
    }
    /// A record of the registry in the store.
    ImageRecord {
        digest: Option<&'a str> = ["digest"],
        namespace_uid: Option<&'a str> = ["namespaceUid"],
    }
    /// An OCI manifest or index.
    ImageManifest {
        manifests: Vec<Descriptor<'a>> = ["manifests"],
        layers: Vec<Descriptor<'a>> = ["layers"],
        config: Descriptor<'a> = ["config"],
    }
    Descriptor {
        digest: &'a str = ["digest"],
        media_type: &'a str = ["mediaType"],
        urls: Vec<&'a str> = ["urls"],
    }
    /// A list of objects.
    List {
        items: Vec<Object<'a>> = ["items"],
    }
    /// An error of the API server or of the registry.
    Failure {
        message: Option<&'a str> = ["message"],
        errors: Vec<Failure<'a>> = ["errors"],
    }
    /// The status of the registry.
    Registry {
        hosts: Vec<&'a str> = ["names"],
    }
    /// A page of a repository's tags.
    Tags {
        tags: Vec<&'a str> = ["tags"],
    }
}

impl<'a> Workload<'a> {
    /// Returns the pod template, which a CronJob has in that of its Jobs.
    pub(crate) fn pod(self) -> Pod<'a> {
        if self.job_template().0.is_null() { self.template() } else { self.job_template() }
    }
}

impl Source<'_> {
    /// Whether it is of this type, such as `nfs`.
    pub(crate) fn is(self, type_: &str) -> bool {
        self.0[type_].is_object()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_field_of_another_shape_hides_no_other_and_an_edit_keeps_them_all() {
        let mut custom = json!({"z": 1.5, "spec": {"replicas": 2, "containers": 7, "volumes": ["a", {"nfs": {}}]}});
        assert!(Pod(&custom).containers().is_empty() && Pod(&custom).volumes()[1].is("nfs"));
        Workload::set_replicas(&mut custom, Some(0));
        assert_eq!(custom.to_string(), r#"{"z":1.5,"spec":{"replicas":0,"containers":7,"volumes":["a",{"nfs":{}}]}}"#);
    }
}
