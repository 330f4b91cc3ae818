//! Upgrades and reboots, one node at a time (ADR 31).
//!
//! One record in the store holds the user's request and the nodes' reports. Every server derives the same instructions
//! from it, so no server and no client has to survive.

mod follower;
mod machines;
mod node_routes;
mod reboot;
mod record;
mod upgrade;

use std::sync::{Arc, Weak};

use corten_admin_api::problem::Problem;
use corten_api::api::core::v1::Node;
use corten_api::status::Status;
use corten_apiserver::{RouteRequest, Server};
use corten_base::{Tasks, Timestamp, chain};
use corten_client::{Informer, Informers};
use corten_store::{Snapshot, StoreError};
use futures::FutureExt;
use tokio::sync::Mutex;

use crate::backup::Snapshots;
use crate::health::Health;
use crate::registry::OtherServers;
use crate::turns::{self, Turns};
pub use follower::Follower;
use machines::{Machine, Machines};
use record::Record;
pub use upgrade::files::DIRECTORY as RELEASE_FILES;
use upgrade::files::Files;

/// A change is repeated this often while others get in first.
const MAX_ATTEMPTS: usize = 32;

/// One server's access to the record.
struct Maintenance {
    health: Arc<Health>,
    nodes: Informer<Node>,
    machines: Machines,
    snapshots: Snapshots,
    files: Files,
    writing: Mutex<()>,
}

/// Adds the routes to a server, and starts its loops.
pub(crate) fn start(
    server: &Server,
    health: &Arc<Health>,
    informers: &Informers,
    snapshots: Snapshots,
    tasks: &Tasks,
) -> anyhow::Result<()> {
    let maintenance = Arc::new(Maintenance {
        health: Arc::clone(health),
        nodes: informers.get(),
        machines: Machines::default(),
        snapshots,
        files: Files::new(&health.live.started().paths().data_dir, OtherServers::new(&health.store, &health.pki)?),
        writing: Mutex::default(),
    });
    upgrade::serve(server, Arc::clone(&maintenance));
    reboot::serve(server, Arc::clone(&maintenance));
    node_routes::serve(server, Arc::clone(&maintenance), tasks.cancelled());
    let loops =
        async move { futures::future::join(upgrade::files::keep(&maintenance), reboot::drive(&maintenance)).await };
    tasks.spawn("maintenance", tasks.cancelled().run_until_cancelled_owned(loops.boxed()).map(drop));
    Ok(())
}

/// Whether an upgrade or a reboot has stopped a node other than `name`, or is about to.
pub(crate) fn is_restarting_another(snapshot: &Snapshot, epoch: Option<u64>, name: &str, now: Timestamp) -> bool {
    Record::read(snapshot, epoch).restarting(now).is_some_and(|node| node != name)
}

/// Returns what the user should know of an unfinished upgrade.
pub(crate) fn problem(snapshot: &Snapshot, epoch: Option<u64>, now: Timestamp) -> Option<Problem> {
    Record::read(snapshot, epoch).open_upgrade()?.problem(now)
}

impl Maintenance {
    fn now(&self) -> Timestamp {
        self.health.clock.now()
    }

    fn server(&self) -> Result<Arc<Server>, Status> {
        Weak::upgrade(&self.health.server).ok_or_else(Status::no_such_path)
    }

    fn require_administrator(&self, request: &RouteRequest) -> Result<(), Status> {
        let denied = |_| Status::failure(403, "Forbidden", "only system:masters and cluster-admin may restart nodes");
        self.server()?.caller(request.user.clone()).authorize("*", "*", "*", "", "").map_err(denied)
    }

    /// Returns this server's copy of the record, which may lag.
    fn local(&self) -> Record {
        Record::read(&self.health.store.snapshot(), self.health.store.epoch())
    }

    /// Returns the current record, and the condition for changing it.
    async fn read(&self) -> Result<(Record, Turns), Status> {
        let snapshot = self.health.store.read().await.map_err(unavailable)?;
        Ok((Record::read(&snapshot, self.health.store.epoch()), Turns::read(&snapshot)))
    }

    async fn changed(&self, revision: u64) {
        crate::records::changed(&self.health.store, turns::MAINTENANCE, revision).await;
    }

    async fn machines(&self) -> Arc<[Machine]> {
        self.machines.recent(&self.health, &self.nodes).await
    }

    /// Changes the record, and returns it. `change` sees the machines as they were after the record was read.
    async fn update(
        &self,
        change: impl Fn(&mut Record, &[Machine]) -> Result<(), Status> + Send + Sync,
    ) -> Result<Record, Status> {
        let _writing = self.writing.lock().await;
        for _ in 0..MAX_ATTEMPTS {
            let (mut record, turns) = self.read().await?;
            let machines = self.machines.current(&self.health, &self.nodes).await;
            let before = serde_json::json!(record);
            record.settle(&machines, self.now());
            change(&mut record, &machines)?;
            record.settle(&machines, self.now());
            let after = serde_json::json!(record);
            let write = turns.write(&self.health.store, turns::MAINTENANCE, after.to_string(), 0);
            if after == before || write.await.map_err(unavailable)? {
                return Ok(record);
            }
        }
        Err(conflict("other servers keep changing the record: try again"))
    }
}

fn unavailable(error: StoreError) -> Status {
    Status::failure(503, "ServiceUnavailable", chain(&error))
}

fn conflict(message: impl Into<String>) -> Status {
    Status::failure(409, "Conflict", message.into())
}

fn decode<T: serde::de::DeserializeOwned>(request: &RouteRequest) -> Result<T, Status> {
    serde_json::from_slice(&request.body).map_err(|error| Status::bad_request(error.to_string()))
}
