//! The built-in controllers, equivalent to kube-controller-manager. All are level-triggered.
//!
//! A controller is a pure `plan` function over its informer caches, plus a thin layer that executes the plan.
//! `CONTROLLERS` lists them all.

mod api_address;
mod apiserver_lease_gc;
mod attach_detach;
mod bootstrap_tokens;
mod certificate_requests;
mod cluster_role_aggregation;
mod config;
mod config_rollout;
mod context;
mod controller_ref;
mod cron_job;
mod daemon_set;
mod deployment;
mod discovery;
mod disruption;
mod endpoint_slice_mirroring;
mod endpoint_slices;
mod endpoints;
mod ephemeral_volumes;
mod event;
mod failed_pod_backoff;
mod finalizers;
mod flow_schemas;
mod garbage_collector;
mod history;
mod horizontal_pod_autoscaler;
mod int_or_percent;
mod ip_address_repair;
mod job;
mod legacy_token_cleaner;
mod load_balancers;
mod managed_slices;
mod namespaces;
mod node_ipam;
mod node_lifecycle;
mod nodes;
mod overwrites;
mod owners;
mod persistent_volumes;
mod pod_control;
mod pod_gc;
mod pods;
mod provisioner;
mod replicas;
mod replicated_volumes;
mod root_ca;
mod service_account_tokens;
mod service_accounts;
mod service_cidr;
mod services;
mod stateful_set;
mod statuses;
mod storage_protection;
mod taint_eviction;
mod terminated_pod_gc;
mod ttl_after_finished;
mod volume_expansion;
mod volume_generations;
mod volume_snapshots;

use corten_base::Tasks;
use corten_client::{Client, Informers};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

pub use config::{CertificateOrder, ClusterCidr, Config, Signer, SilentNodes};
use context::Context;

/// Validates a controller name.
///
/// # Errors
///
/// If there is no such controller; the message lists the valid names.
pub fn parse_controller_name(name: &str) -> Result<String, String> {
    let names: Vec<&str> = CONTROLLERS.iter().map(|(name, _)| *name).collect();
    if names.contains(&name) { Ok(name.to_owned()) } else { Err(format!("valid controllers are {}", names.join(", "))) }
}

/// A controller's entry point. Runs until the context is cancelled.
type Controller = fn(Context) -> BoxFuture<'static, ()>;

const CONTROLLERS: &[(&str, Controller)] = &[
    ("deployment", |cx| deployment::run(cx).boxed()),
    ("replicaset", |cx| replicas::run_replica_sets(cx).boxed()),
    ("replication", |cx| replicas::run_replication_controllers(cx).boxed()),
    ("statefulset", |cx| stateful_set::run(cx).boxed()),
    ("daemonset", |cx| daemon_set::run(cx).boxed()),
    ("config-rollout", |cx| config_rollout::run(cx).boxed()),
    ("job", |cx| job::run(cx).boxed()),
    ("cronjob", |cx| cron_job::run(cx).boxed()),
    ("ttl-after-finished", |cx| ttl_after_finished::run(cx).boxed()),
    ("disruption", |cx| disruption::run(cx).boxed()),
    ("endpointslice", |cx| endpoint_slices::run(cx).boxed()),
    ("endpointslicemirroring", |cx| endpoint_slice_mirroring::run(cx).boxed()),
    ("endpoints", |cx| endpoints::run(cx).boxed()),
    ("service", |cx| load_balancers::run(cx).boxed()),
    ("api-address", |cx| api_address::run(cx).boxed()),
    ("service-cidr", |cx| service_cidr::run(cx).boxed()),
    ("ipallocator-repair", |cx| ip_address_repair::run(cx).boxed()),
    ("flow-schema", |cx| flow_schemas::run(cx).boxed()),
    ("namespace", |cx| namespaces::run(cx).boxed()),
    ("serviceaccount", |cx| service_accounts::run(cx).boxed()),
    ("serviceaccount-token", |cx| service_account_tokens::run(cx).boxed()),
    ("legacy-serviceaccount-token-cleaner", |cx| legacy_token_cleaner::run(cx).boxed()),
    ("apiserver-lease-gc", |cx| apiserver_lease_gc::run(cx).boxed()),
    ("root-ca-certificate-publisher", |cx| root_ca::run(cx).boxed()),
    ("clusterrole-aggregation", |cx| cluster_role_aggregation::run(cx).boxed()),
    ("garbage-collector", |cx| garbage_collector::run(cx).boxed()),
    ("pod-garbage-collector", |cx| pod_gc::run(cx).boxed()),
    ("ended-pods", |cx| terminated_pod_gc::run(cx).boxed()),
    ("node-lifecycle", |cx| node_lifecycle::run(cx).boxed()),
    ("taint-eviction", |cx| taint_eviction::run(cx).boxed()),
    ("persistentvolumeclaim-protection", |cx| storage_protection::run_pvc_protection(cx).boxed()),
    ("persistentvolume-protection", |cx| storage_protection::run_pv_protection(cx).boxed()),
    ("volumeattributesclass-protection", |cx| storage_protection::run_vac_protection(cx).boxed()),
    ("persistentvolume", |cx| persistent_volumes::run(cx).boxed()),
    ("local-path", |cx| provisioner::run(cx).boxed()),
    ("ephemeral-volume", |cx| ephemeral_volumes::run(cx).boxed()),
    ("attachdetach", |cx| attach_detach::run(cx).boxed()),
    ("volume-expand", |cx| volume_expansion::run(cx).boxed()),
    ("volume-generation", |cx| volume_generations::run(cx).boxed()),
    ("replicated-volume", |cx| replicated_volumes::run(cx).boxed()),
    ("volume-snapshot", |cx| volume_snapshots::run(cx).boxed()),
    ("bootstrap-token-cleaner", |cx| bootstrap_tokens::run(cx).boxed()),
    ("horizontal-pod-autoscaler", |cx| horizontal_pod_autoscaler::run(cx).boxed()),
    ("certificatesigningrequest", |cx| certificate_requests::run(cx).boxed()),
    ("node-ipam", |cx| node_ipam::run(cx).boxed()),
];

/// The task that replaces a disabled controller, so that its finalizers do not block deletions. A controller whose
/// finalizers protect something in use runs itself, and does only that part of its work ([`Context::is_disabled`]).
const CLEANUPS: &[(&str, Controller)] = &[
    ("service", |cx| load_balancers::run_disabled(cx).boxed()),
    ("job", |cx| job::run_disabled(cx).boxed()),
    ("service-cidr", |cx| service_cidr::run(cx).boxed()),
    ("persistentvolumeclaim-protection", |cx| storage_protection::run_pvc_protection(cx).boxed()),
    ("persistentvolume-protection", |cx| storage_protection::run_pv_protection(cx).boxed()),
    ("volumeattributesclass-protection", |cx| storage_protection::run_vac_protection(cx).boxed()),
    ("local-path", |cx| provisioner::run(cx).boxed()),
    ("volume-snapshot", |cx| volume_snapshots::run(cx).boxed()),
];

/// Runs all enabled controllers until `cancel` fires. They read from `informers`, which must outlive them, and write
/// through `client`.
pub fn run(client: Client, informers: Informers, config: Config, cancel: CancellationToken) -> BoxFuture<'static, ()> {
    async move {
        let tasks = Tasks::new();
        // Use the task set's token, so that it does not report an exit after shutdown as unexpected.
        let stop = tasks.cancelled();
        let informers = informers.until(stop.clone());
        let pods = informers.get();
        pods.add_index(&corten_client::PODS_BY_NODE);
        pods.add_index(&pods::PODS_BY_CLAIM);
        let is_disabled = |name: &str| config.disabled.iter().any(|disabled| disabled == name);
        let cleanups = CLEANUPS.iter().filter(|(name, _)| is_disabled(name));
        for (controller, _) in cleanups.clone() {
            tracing::info!(controller, "the controller is disabled, but still releases its finalizers");
        }
        for (name, controller) in CONTROLLERS.iter().filter(|(name, _)| !is_disabled(name)).chain(cleanups) {
            let context = Context::new(client.clone(), informers.clone(), config.clone(), stop.clone(), name);
            tasks.spawn(name, controller(context));
        }
        tokio::select! {
            () = cancel.cancelled() => {}
            // A controller exited and stopped the others; return so that the caller notices.
            () = stop.cancelled() => {}
        }
        tasks.stop(std::time::Duration::from_secs(1)).await;
    }
    .boxed()
}
