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
use corten_testkit::{ControlPlane, Wire};
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::observer::Observer;

/// Start of virtual time.
const EPOCH: &str = "2026-01-01T00:00:00Z";
const MACHINES: u8 = 4;
/// Time for a newly started cluster to become idle.
const QUIET: Duration = Duration::from_secs(30);

/// A machine with its clock and its link to the API server.
pub(crate) struct Place {
    pub(crate) machine: Arc<Machine>,
    pub(crate) clock: Clock,
    pub(crate) wire: Wire,
}

/// A running control plane component.
struct Running {
    cancel: DropGuard,
    task: JoinHandle<()>,
}

impl Running {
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
    pub(crate) machines: Vec<Place>,
    pub(crate) observer: Observer,
    /// Links to the API server of the controllers and of the scheduler.
    pub(crate) wires: [Wire; 2],
    parts: [Option<Running>; 2],
}

impl Cluster {
    /// Starts a cluster and waits until its nodes are Ready.
    pub(crate) async fn start() -> Result<Self> {
        let epoch: Timestamp = EPOCH.parse()?;
        let random = Random::seeded(1);
        let plane = Arc::new(ControlPlane::start(None, Clock::virtual_from(epoch), random.clone()).await?);
        let observer = Observer::start(plane.store())?;
        let wires = [Wire::default(), Wire::default()];
        let api = Arc::clone(&plane);
        let user = Wire::default().connect(move || api.service(Identity::admin()));
        let mut cluster = Self { user, plane, random, machines: Vec::new(), observer, wires, parts: [None, None] };
        cluster.restart_controllers().await;
        cluster.restart_scheduler().await;
        for number in 1..=MACHINES {
            let place = cluster.place(number, epoch);
            place.machine.start_agent().await;
            cluster.machines.push(place);
        }
        let machines = cluster.machines.iter().map(|place| Arc::clone(&place.machine)).collect();
        cluster.observer.look_at(machines);
        tokio::time::sleep(QUIET).await;
        Ok(cluster)
    }

    fn place(&self, number: u8, epoch: Timestamp) -> Place {
        let name = format!("node-{number}");
        let (clock, wire) = (Clock::virtual_from(epoch), Wire::default());
        clock.jump(self.plane.clock().now().as_second() - epoch.as_second());
        let (plane, user) = (Arc::clone(&self.plane), Identity::node(&name));
        let client = wire.connect(move || plane.service(user.clone()));
        // A relative path, so that each seed has a separate directory.
        let folder = PathBuf::from(&name);
        let machine = Machine::new(Options {
            address: Ipv4Addr::new(172, 30, 0, number),
            ..Options::new(&name, client, clock.clone(), self.random.clone(), folder)
        });
        Place { machine: Arc::new(machine), clock, wire }
    }

    fn part(&self, wire: usize, user: Identity) -> (Client, Informers, CancellationToken) {
        let plane = Arc::clone(&self.plane);
        let client = self.wires[wire].connect(move || plane.service(user.clone()));
        let cancel = CancellationToken::new();
        (client.clone(), Informers::new(client, cancel.clone()), cancel)
    }

    /// Kills the controllers, if running, and starts them with empty caches.
    pub(crate) async fn restart_controllers(&mut self) {
        if let Some(running) = self.parts[0].take() {
            running.kill().await;
        }
        let (client, informers, cancel) = self.part(0, Identity::controller_manager());
        let task = self.plane.start_controllers(client, informers, cancel.clone());
        self.parts[0] = Some(Running { cancel: cancel.drop_guard(), task });
    }

    /// Kills the scheduler, if running, and starts it with empty caches.
    pub(crate) async fn restart_scheduler(&mut self) {
        if let Some(running) = self.parts[1].take() {
            running.kill().await;
        }
        let (client, informers, cancel) = self.part(1, Identity::scheduler());
        let task = self.plane.start_scheduler(client, informers, cancel.clone());
        self.parts[1] = Some(Running { cancel: cancel.drop_guard(), task });
    }

    /// Returns whether the controllers and the scheduler are still running.
    pub(crate) fn lives(&self) -> bool {
        self.parts.iter().flatten().all(|running| !running.task.is_finished())
    }
}
