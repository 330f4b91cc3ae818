//! The simulated cluster: a control plane with restartable components, and machines that can fail.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use corten_apiserver::Identity;
use corten_base::{Clock, Random, Timestamp};
use corten_client::{Client, Informers};
use corten_hollow::{Machine, Options};
use corten_testkit::{ControlPlane, Link};
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::observer::Observer;

/// Start of virtual time.
const EPOCH: &str = "2026-01-01T00:00:00Z";
const MACHINES: u8 = 4;
/// Time for a newly started cluster to become idle.
const STARTUP_SETTLE_TIME: Duration = Duration::from_secs(30);

/// A machine with its clock and its link to the API server.
pub(crate) struct SimulatedNode {
    pub(crate) machine: Arc<Machine>,
    pub(crate) clock: Clock,
    pub(crate) link: Link,
}

/// A running control plane component.
struct Component {
    cancel: DropGuard,
    task: JoinHandle<()>,
}

impl Component {
    /// Stops the component abruptly, as if its process were killed.
    async fn kill(self) {
        self.task.abort();
        drop(self.cancel);
        let _ = self.task.await;
    }
}

/// The simulated cluster.
pub(crate) struct Cluster {
    pub(crate) plane: Arc<ControlPlane>,
    /// Admin client of the workload, not subject to faults.
    pub(crate) user: Client,
    /// Source of all randomness in the cluster, the workload and the faults.
    pub(crate) random: Random,
    pub(crate) machines: Vec<SimulatedNode>,
    pub(crate) observer: Observer,
    /// Links to the API server of the controllers and of the scheduler.
    pub(crate) links: [Link; 2],
    components: [Option<Component>; 2],
}

impl Cluster {
    /// Starts a cluster and waits until its nodes are Ready.
    pub(crate) async fn start() -> Result<Self> {
        let epoch: Timestamp = EPOCH.parse()?;
        let random = Random::seeded(1);
        let plane = Arc::new(ControlPlane::start(Clock::virtual_from(epoch), random.clone()).await?);
        let observer = Observer::start(plane.store())?;
        let links = [Link::default(), Link::default()];
        let api = Arc::clone(&plane);
        let user = Link::default().connect(move || api.service(Identity::admin()));
        let mut cluster = Self { user, plane, random, machines: Vec::new(), observer, links, components: [None, None] };
        cluster.restart_controllers().await;
        cluster.restart_scheduler().await;
        for number in 1..=MACHINES {
            let node = cluster.node(number, epoch);
            node.machine.start_agent().await;
            cluster.machines.push(node);
        }
        let machines = cluster.machines.iter().map(|node| Arc::clone(&node.machine)).collect();
        cluster.observer.set_machines(machines);
        tokio::time::sleep(STARTUP_SETTLE_TIME).await;
        Ok(cluster)
    }

    fn node(&self, number: u8, epoch: Timestamp) -> SimulatedNode {
        let name = format!("node-{number}");
        let (clock, link) = (Clock::virtual_from(epoch), Link::default());
        clock.jump(self.plane.clock().now().as_second() - epoch.as_second());
        let (plane, user) = (Arc::clone(&self.plane), Identity::node(&name));
        let client = link.connect(move || plane.service(user.clone()));
        // A relative path, so that each seed has a separate directory.
        let dir = PathBuf::from(&name);
        let machine = Machine::new(Options {
            address: Ipv4Addr::new(172, 30, 0, number),
            ..Options::new(&name, client, clock.clone(), self.random.clone(), dir)
        });
        SimulatedNode { machine: Arc::new(machine), clock, link }
    }

    fn connect_component(&self, link: usize, user: Identity) -> (Client, Informers, CancellationToken) {
        let plane = Arc::clone(&self.plane);
        let client = self.links[link].connect(move || plane.service(user.clone()));
        let cancel = CancellationToken::new();
        (client.clone(), Informers::new(client, cancel.clone()), cancel)
    }

    /// Kills the controllers, if running, and starts them with empty caches.
    pub(crate) async fn restart_controllers(&mut self) {
        if let Some(running) = self.components[0].take() {
            running.kill().await;
        }
        let (client, informers, cancel) = self.connect_component(0, Identity::controller_manager());
        let task = self.plane.start_controllers(client, informers, cancel.clone());
        self.components[0] = Some(Component { cancel: cancel.drop_guard(), task });
    }

    /// Kills the scheduler, if running, and starts it with empty caches.
    pub(crate) async fn restart_scheduler(&mut self) {
        if let Some(running) = self.components[1].take() {
            running.kill().await;
        }
        let (client, informers, cancel) = self.connect_component(1, Identity::scheduler());
        let task = self.plane.start_scheduler(client, informers, cancel.clone());
        self.components[1] = Some(Component { cancel: cancel.drop_guard(), task });
    }

    /// Returns whether the controllers and the scheduler are still running.
    pub(crate) fn is_running(&self) -> bool {
        self.components.iter().flatten().all(|running| !running.task.is_finished())
    }
}
