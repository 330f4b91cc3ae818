//! A whole cluster in this process.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use corten_apiserver::Identity;
use corten_base::{Clock, Random, Timestamp};
use corten_client::{Client, Informers};
use corten_store::{Txn, cluster_version};
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use kube::{Api, Resource};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::control_plane::ControlPlane;
use crate::hollow::HollowNode;
use crate::link::Link;
use crate::machine::Machine;

/// Timeout of [`Cluster::eventually`], in cluster time.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Start of virtual time.
const EPOCH: &str = "2026-01-01T00:00:00Z";

/// An in-process cluster. Use it under `#[tokio::test(start_paused = true)]`, so that its clock stands still while any
/// task is runnable and jumps to the next timer otherwise.
pub struct Cluster {
    plane: Arc<ControlPlane>,
    cancel: CancellationToken,
    /// Stops the running controllers.
    controllers: CancellationToken,
    nodes: Mutex<BTreeMap<String, CancellationToken>>,
    _stop: DropGuard,
}

impl Cluster {
    /// Starts a cluster with `nodes` Ready hollow nodes, named from `node-1`.
    pub async fn in_process(nodes: u8) -> Result<Self> {
        Self::around(Self::control_plane().await?, nodes).await
    }

    /// Starts a dual-stack cluster without nodes.
    pub async fn dual_stack() -> Result<Self> {
        let mut plane = Self::control_plane().await?;
        plane.add_ipv6().await?;
        Self::around(plane, 0).await
    }

    async fn control_plane() -> Result<ControlPlane> {
        ControlPlane::start(Clock::virtual_from(EPOCH.parse::<Timestamp>()?), Random::seeded(1)).await
    }

    async fn around(plane: ControlPlane, nodes: u8) -> Result<Self> {
        let (plane, cancel) = (Arc::new(plane), CancellationToken::new());
        let cluster = Self {
            plane,
            cancel: cancel.clone(),
            controllers: cancel.child_token(),
            nodes: Mutex::default(),
            _stop: cancel.drop_guard(),
        };
        let (client, informers) = (cluster.client_as(Identity::controller_manager()), cluster.informers());
        cluster.plane.start_controllers(client, informers.clone(), cluster.controllers.clone());
        cluster.start_scheduler(informers);
        for number in 1..=nodes {
            cluster.add_node(number).await?;
        }
        // Virtual time passes only once the controllers are idle, so the default ServiceAccount exists afterwards.
        tokio::time::sleep(Duration::from_millis(1)).await;
        Ok(cluster)
    }

    /// Replaces the controllers, as a restart with this value of `disable-controllers` does.
    pub async fn restart_controllers(&mut self, disabled: &[&str]) {
        std::mem::replace(&mut self.controllers, self.cancel.child_token()).cancel();
        tokio::time::sleep(Duration::from_secs(2)).await;
        let client = self.client_as(Identity::controller_manager());
        self.plane.start_controllers_except(disabled, client, self.informers(), self.controllers.clone());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    /// Tells the controllers which nodes do not respond to probes, from now on.
    pub fn set_silent_nodes(&self, names: &[&str]) {
        self.plane.set_silent_nodes(names);
    }

    /// Returns a new set of shared informers.
    #[must_use]
    pub fn informers(&self) -> Informers {
        Informers::new(self.client_as(Identity::controller_manager()), self.cancel.clone())
    }

    /// Starts the scheduler.
    fn start_scheduler(&self, informers: Informers) {
        self.plane.start_scheduler(self.client_as(Identity::scheduler()), informers, self.cancel.clone());
    }

    /// Adds `node-<number>`.
    pub async fn add_node(&self, number: u8) -> Result<()> {
        let name = format!("node-{number}");
        let client = self.client_as(Identity::node(&name));
        let node = HollowNode { name: name.clone(), number, client, clock: self.plane.clock().clone() };
        node.register().await.with_context(|| format!("cannot register {name}"))?;
        let cancel = self.cancel.child_token();
        tokio::spawn(node.run(cancel.clone()));
        self.nodes.lock().insert(name, cancel);
        Ok(())
    }

    /// Adds a machine that runs the real node agent over fakes, and waits until its node is Ready.
    pub async fn add_machine(&self, name: &str) -> Result<Machine> {
        let link = Link::default();
        let (plane, user) = (Arc::clone(&self.plane), Identity::node(name));
        let client = link.connect(move || plane.service(user.clone()));
        let machine = Machine::new(name, client, link, Arc::clone(&self.plane))?;
        machine.start_agent().await;
        Ok(machine)
    }

    /// Stops a hollow node permanently, so that it sends no more heartbeats.
    pub fn kill_node(&self, name: &str) {
        if let Some(cancel) = self.nodes.lock().remove(name) {
            cancel.cancel();
        }
    }

    /// Enables the features of this release, as the servers do once all run it.
    pub async fn finalize_upgrade(&self) -> Result<()> {
        let store = self.plane.store();
        let (_, raise) = cluster_version::raise(&store.snapshot(), cluster_version::SUPPORTED);
        store.transact(Txn { compare: Vec::new(), then: vec![raise] }).await?;
        Ok(())
    }

    /// Returns a controller manager client that connects over `link`.
    #[must_use]
    pub fn connect(&self, link: &Link) -> Client {
        let plane = Arc::clone(&self.plane);
        link.connect(move || plane.service(Identity::controller_manager()))
    }

    fn client_as(&self, user: Identity) -> Client {
        self.plane.client(user)
    }

    /// Returns an admin client.
    #[must_use]
    pub fn client(&self) -> Client {
        self.client_as(Identity::admin())
    }

    /// The control plane's clock.
    #[must_use]
    pub fn clock(&self) -> &Clock {
        self.plane.clock()
    }

    /// Returns the cluster's current time.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.plane.clock().now()
    }

    /// Returns the API of a kind in a namespace.
    pub fn api<K>(&self, namespace: &str) -> Api<K>
    where
        K: Resource<DynamicType = (), Scope = kube::core::NamespaceResourceScope>,
    {
        Api::namespaced(self.client(), namespace)
    }

    /// Creates an object.
    pub async fn create<K>(&self, namespace: &str, object: Value) -> Result<K>
    where
        K: Resource<DynamicType = (), Scope = kube::core::NamespaceResourceScope>,
        K: Clone + Debug + DeserializeOwned + Serialize,
    {
        let object: K = serde_json::from_value(object)?;
        Ok(self.api(namespace).create(&PostParams::default(), &object).await?)
    }

    /// Applies a merge patch to an object.
    pub async fn patch<K>(&self, namespace: &str, name: &str, patch: Value) -> Result<K>
    where
        K: Resource<DynamicType = (), Scope = kube::core::NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
    {
        Ok(self.api(namespace).patch(name, &PatchParams::default(), &Patch::Merge(patch)).await?)
    }

    /// Lists the objects of a kind in a namespace.
    pub async fn list<K>(&self, namespace: &str) -> Result<Vec<K>>
    where
        K: Resource<DynamicType = (), Scope = kube::core::NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
    {
        Ok(self.api(namespace).list(&ListParams::default()).await?.items)
    }

    /// Advances cluster time.
    pub async fn advance(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    /// Polls `check` until it succeeds. Fails with its last error after a minute of cluster time.
    pub async fn eventually<T>(&self, what: &str, mut check: impl AsyncFnMut() -> Result<T>) -> Result<T> {
        let start = self.now();
        loop {
            match check().await {
                Ok(value) => return Ok(value),
                Err(error) if self.plane.clock().since(start) > TIMEOUT => {
                    bail!("{what}: timed out after {TIMEOUT:?}: {error:#}");
                }
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }
}
