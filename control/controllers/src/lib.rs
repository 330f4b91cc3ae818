//! The built-in controllers, equivalent to kube-controller-manager. All are level-triggered.
//!
//! A controller is a pure `plan` function over its informer caches, plus a thin layer that executes the plan.
//! `CONTROLLERS` lists them all.

mod account_secrets;
mod amounts;
mod attachments;
mod bootstrap_tokens;
mod certificate_requests;
mod claims;
mod cluster_addresses;
mod cluster_roles;
mod context;
mod cron_job;
mod daemon_set;
mod deployment;
mod disruption;
mod ended_pods;
mod endpoint_mirrors;
mod endpoint_slices;
mod endpoints;
mod ephemeral_volumes;
mod finished_jobs;
mod flow_schemas;
mod garbage;
mod history;
mod horizontal_pod_autoscaler;
mod job;
mod load_balancers;
mod local_path;
mod lost_pods;
mod namespaces;
mod node_lifecycle;
mod node_ranges;
mod nodes;
mod own_pods;
mod own_slices;
mod owners;
mod persistent_volumes;
mod pods;
mod replicas;
mod retries;
mod root_ca;
mod server_leases;
mod service_accounts;
mod service_ranges;
mod services;
mod stateful_set;
mod statuses;
mod storage_protection;
mod taint_eviction;
mod unused_tokens;
mod volume_expansion;

use corten_base::{Clock, Random, Tasks};
use corten_client::{Client, Informers};
use futures::FutureExt;
use futures::future::BoxFuture;
use ipnet::Ipv4Net;
use tokio_util::sync::CancellationToken;

pub use certificate_requests::{CertificateOrder, Signer};
use context::Context;

/// Controller configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// Wall clock.
    pub clock: Clock,
    /// Randomness for generated names.
    pub random: Random,
    /// The cluster CA certificate, published in every namespace.
    pub root_ca_pem: String,
    /// Signs certificates with the cluster CA.
    pub signer: Signer,
    /// Pod CIDR of the cluster.
    pub cluster_cidr: Ipv4Net,
    /// Prefix length of each node's pod CIDR.
    pub node_cidr_mask_size: u8,
    /// Names of disabled controllers, such as `service`, the load balancer controller.
    pub left_out: Vec<String>,
}

/// Validates a controller name.
///
/// # Errors
///
/// If there is no such controller; the message lists the valid names.
pub fn controller(name: &str) -> Result<String, String> {
    let names: Vec<&str> = CONTROLLERS.iter().map(|(name, _)| *name).collect();
    if names.contains(&name) { Ok(name.to_owned()) } else { Err(format!("valid controllers are {}", names.join(", "))) }
}

/// A controller's entry point. Runs until the context is cancelled.
type Controller = fn(Context) -> BoxFuture<'static, ()>;

const CONTROLLERS: &[(&str, Controller)] = &[
    ("deployment", |cx| deployment::run(cx).boxed()),
    ("replicaset", |cx| replicas::sets(cx).boxed()),
    ("replication", |cx| replicas::controllers(cx).boxed()),
    ("statefulset", |cx| stateful_set::run(cx).boxed()),
    ("daemonset", |cx| daemon_set::run(cx).boxed()),
    ("job", |cx| job::run(cx).boxed()),
    ("cronjob", |cx| cron_job::run(cx).boxed()),
    ("ttl-after-finished", |cx| finished_jobs::run(cx).boxed()),
    ("disruption", |cx| disruption::run(cx).boxed()),
    ("endpointslice", |cx| endpoint_slices::run(cx).boxed()),
    ("endpointslicemirroring", |cx| endpoint_mirrors::run(cx).boxed()),
    ("endpoints", |cx| endpoints::run(cx).boxed()),
    ("service", |cx| load_balancers::run(cx).boxed()),
    ("service-cidr", |cx| service_ranges::run(cx).boxed()),
    ("ipallocator-repair", |cx| cluster_addresses::run(cx).boxed()),
    ("flow-schema", |cx| flow_schemas::run(cx).boxed()),
    ("namespace", |cx| namespaces::run(cx).boxed()),
    ("serviceaccount", |cx| service_accounts::run(cx).boxed()),
    ("serviceaccount-token", |cx| account_secrets::run(cx).boxed()),
    ("legacy-serviceaccount-token-cleaner", |cx| unused_tokens::run(cx).boxed()),
    ("apiserver-lease-gc", |cx| server_leases::run(cx).boxed()),
    ("root-ca-certificate-publisher", |cx| root_ca::run(cx).boxed()),
    ("clusterrole-aggregation", |cx| cluster_roles::run(cx).boxed()),
    ("garbage-collector", |cx| garbage::run(cx).boxed()),
    ("pod-garbage-collector", |cx| lost_pods::run(cx).boxed()),
    ("ended-pods", |cx| ended_pods::run(cx).boxed()),
    ("node-lifecycle", |cx| node_lifecycle::run(cx).boxed()),
    ("taint-eviction", |cx| taint_eviction::run(cx).boxed()),
    ("persistentvolumeclaim-protection", |cx| storage_protection::claims(cx).boxed()),
    ("persistentvolume-protection", |cx| storage_protection::volumes(cx).boxed()),
    ("volumeattributesclass-protection", |cx| storage_protection::classes(cx).boxed()),
    ("persistentvolume", |cx| persistent_volumes::run(cx).boxed()),
    ("local-path", |cx| local_path::run(cx).boxed()),
    ("ephemeral-volume", |cx| ephemeral_volumes::run(cx).boxed()),
    ("attachdetach", |cx| attachments::run(cx).boxed()),
    ("volume-expand", |cx| volume_expansion::run(cx).boxed()),
    ("bootstrap-token-cleaner", |cx| bootstrap_tokens::run(cx).boxed()),
    ("horizontal-pod-autoscaler", |cx| horizontal_pod_autoscaler::run(cx).boxed()),
    ("certificatesigningrequest", |cx| certificate_requests::run(cx).boxed()),
    ("node-ipam", |cx| node_ranges::run(cx).boxed()),
];

/// Runs all enabled controllers until `cancel` fires. They read from `informers`, which must outlive them, and write
/// through `client`.
pub fn run(client: Client, informers: Informers, config: Config, cancel: CancellationToken) -> BoxFuture<'static, ()> {
    async move {
        let tasks = Tasks::new();
        // Use the task set's token, so that it does not report an exit after shutdown as unexpected.
        let stop = tasks.cancelled();
        let informers = informers.until(stop.clone());
        for (name, controller) in CONTROLLERS.iter().filter(|(name, _)| !config.left_out.iter().any(|own| own == name))
        {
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
