//! Bootstrap objects, created in every cluster at startup.

pub(crate) mod aggregation;
pub(crate) mod endpoints;
mod rbac;
pub(crate) mod system_objects;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use corten_api::json::{name, text};
use corten_api::status::Status;
use corten_api::well_known::{self, INGRESS_CLASS, INGRESS_CONTROLLER};
use corten_api::{local_volume, replication};
use corten_kinds::{KINDS, SYSTEM_CLASSES};
use corten_store::Txn;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::http::route::Target;
use crate::identity::Identity;
use crate::storage::{self, Storage};
use crate::write::managed_fields::{FieldManager, Tracking};
use crate::write::{Pipeline, Write};

const LOCAL_PATH: &str = "local-path";
const NAMESPACES: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];

/// Upstream's post-start hook names, as reported by health checks.
const NAMESPACES_HOOK: &str = "start-system-namespaces-controller";
const RBAC_HOOK: &str = "rbac/bootstrap-roles";
const SERVICE_HOOK: &str = "bootstrap-controller";

/// The addresses that the bootstrap objects publish.
#[derive(Clone, Copy)]
pub(crate) struct Addresses {
    /// Where clients reach this server.
    pub(crate) server: SocketAddr,
    pub(crate) service_range: (Ipv4Addr, u8),
    pub(crate) second_service_range: Option<(Ipv6Addr, u8)>,
    /// Cluster IP of the `kube-dns` Service.
    pub(crate) dns: Option<Ipv4Addr>,
}

/// The post-start hooks that have finished.
#[derive(Default)]
pub(crate) struct PostStartHooks(Mutex<BTreeSet<&'static str>>);

impl PostStartHooks {
    fn mark_done(&self, step: &'static str) {
        self.0.lock().insert(step);
    }

    /// Returns an error if the hook has not finished.
    pub(crate) fn check(&self, step: &str) -> Result<(), String> {
        let done = self.0.lock().contains(step);
        if done { Ok(()) } else { Err("not finished".to_owned()) }
    }
}

/// Creates missing bootstrap objects and reconciles the addresses of the `kubernetes` Service.
pub(crate) async fn run(pipeline: &Pipeline, addresses: &Addresses, started: &PostStartHooks) -> Result<(), Status> {
    let storage = pipeline.storage();
    storage.store().read_barrier().await.map_err(storage::unavailable)?;
    for name in NAMESPACES {
        let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        ensure(pipeline, object, false).await?;
    }
    started.mark_done(NAMESPACES_HOOK);
    for (name, value, description) in SYSTEM_CLASSES {
        let class = json!({
            "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass",
            "metadata": {"name": name}, "value": value, "description": description,
        });
        ensure(pipeline, class, false).await?;
    }
    ensure(pipeline, local_path(), false).await?;
    ensure(pipeline, storage_class(local_volume::CLASS, local_volume::DRIVER), false).await?;
    let mut replicated = storage_class(replication::CLASS, local_volume::DRIVER);
    replicated["parameters"] = json!({replication::REPLICAS_PARAMETER: "2"});
    ensure(pipeline, replicated, false).await?;
    let class = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
        "metadata": {"name": INGRESS_CLASS}, "spec": {"controller": INGRESS_CONTROLLER},
    });
    ensure(pipeline, class, false).await?;
    rbac::reconcile(storage).await?;
    started.mark_done(RBAC_HOOK);
    system_objects::ensure(storage, addresses).await?;
    if addresses.second_service_range.is_some() {
        // The cluster may have been created without the second range.
        ensure(pipeline, system_objects::service_range(addresses), true).await?;
    }
    let address = first_address(addresses.service_range).to_string();
    let service = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": endpoints::metadata(json!({"component": "apiserver", "provider": "kubernetes"})),
        "spec": {
            "type": "ClusterIP", "clusterIP": address, "clusterIPs": [address],
            "ports": [{"name": "https", "port": 443, "protocol": "TCP", "targetPort": addresses.server.port()}],
        },
    });
    ensure(pipeline, service, true).await?;
    if !storage.store().is_shared() {
        endpoints::publish(pipeline, &[addresses.server.ip()], addresses.server.port()).await?;
    }
    started.mark_done(SERVICE_HOOK);
    let Some(address) = addresses.dns else { return Ok(()) };
    ensure(pipeline, dns_service(address), false).await
}

/// The default StorageClass, whose volumes are directories.
fn local_path() -> Value {
    let mut class = storage_class(LOCAL_PATH, well_known::LOCAL_PATH);
    class["metadata"]["annotations"] = json!({"storageclass.kubernetes.io/is-default-class": "true"});
    class
}

/// The StorageClass of a built-in provisioner, which uses the node of a claim's first consumer.
fn storage_class(name: &str, provisioner: &str) -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": name},
        "provisioner": provisioner, "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": true,
    })
}

/// The Service by which clients find the cluster DNS. It has no endpoints: each node serves the address locally.
fn dns_service(address: Ipv4Addr) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {
            "name": "kube-dns", "namespace": "kube-system",
            "labels": {"k8s-app": "kube-dns", "kubernetes.io/cluster-service": "true", "kubernetes.io/name": "CoreDNS"},
        },
        "spec": {
            "type": "ClusterIP", "clusterIP": address, "clusterIPs": [address],
            "ports": [
                {"name": "dns", "port": 53, "protocol": "UDP", "targetPort": 53},
                {"name": "dns-tcp", "port": 53, "protocol": "TCP", "targetPort": 53},
            ],
        },
    })
}

async fn ensure(pipeline: &Pipeline, object: Value, overwrite: bool) -> Result<(), Status> {
    let target = target(text(&object["kind"]), object["metadata"]["namespace"].as_str(), name(&object))?;
    let writer = FieldManager::server();
    let admin = Identity::admin();
    let write = Write::new(&admin, &target, Tracking::Update(&writer));
    if overwrite {
        let change = |old: &Value| {
            let mut new = old.clone();
            for (field, value) in object.as_object().into_iter().flatten().filter(|(field, _)| *field != "metadata") {
                match value {
                    Value::Object(parts) if new[field].is_object() => {
                        parts.iter().for_each(|(part, value)| new[field][part] = value.clone());
                    }
                    _ => new[field] = value.clone(),
                }
            }
            Ok((new, Vec::new()))
        };
        match pipeline.update(&write, &change).await {
            Err(status) if status.code == 404 => {}
            result => return result.map(|_| ()),
        }
    }
    // Skip existing objects, which may no longer pass validation: their service range may be terminating, for example.
    if pipeline.storage().get_bytes(&target).is_ok() {
        return Ok(());
    }
    match pipeline.create(&write, object).await {
        Err(status) if status.code == 409 => Ok(()),
        result => result.map(|_| ()),
    }
}

async fn delete(pipeline: &Pipeline, kind: &str, namespace: Option<&str>, name: &str) -> Result<(), Status> {
    let target = target(kind, namespace, name)?;
    let writer = FieldManager::server();
    let admin = Identity::admin();
    match pipeline.delete_internal(&Write::new(&admin, &target, Tracking::Update(&writer))).await {
        Err(status) if status.code == 404 => Ok(()),
        result => result.map(|_| ()),
    }
}

fn target(kind: &str, namespace: Option<&str>, name: &str) -> Result<Target, Status> {
    let found = KINDS.iter().find(|candidate| candidate.names().kind == kind);
    Ok(Target::object(found.ok_or_else(|| Status::internal(format!("{kind} is not served")))?, namespace, name))
}

/// The first address of the service range: that of the `kubernetes` service.
fn first_address((network, _): (Ipv4Addr, u8)) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(network) + 1)
}

/// Commits the writes that `plan` returns, and plans again after a conflict. `action` names the work in the error.
async fn commit_plan(
    storage: &Storage,
    action: &str,
    plan: &(dyn Fn() -> Result<Txn, Status> + Sync),
) -> Result<(), Status> {
    const ATTEMPTS: u32 = 8;
    for _ in 0..ATTEMPTS {
        if storage.transact_independent(plan()?).await? {
            return Ok(());
        }
    }
    Err(Status::internal(format!("cannot {action}: too many write conflicts")))
}
