//! One server's access to the record.

use std::sync::Arc;

use corten_admin_api::problem::Problem;
use corten_api::status::Status;
use corten_base::Timestamp;
use corten_health::{Health, HealthSource};
use corten_server::turns::{self, Turns};
use corten_server::{ServerContext, conflict, unavailable};
use corten_snapshots::Snapshots;
use corten_store::{Changes, Snapshot};
use corten_why::Facts;
use tokio::sync::Mutex;

use crate::files::Files;
use crate::machines::{Machine, Machines};
use crate::plan::{MAINTENANCE, Record};

/// A change is repeated this often while others get in first.
const MAX_ATTEMPTS: usize = 32;

pub(crate) struct Maintenance {
    pub(crate) cx: Arc<ServerContext>,
    pub(crate) machines: Machines,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) files: Arc<Files>,
    writing: Mutex<()>,
}

impl Maintenance {
    pub(crate) fn new(cx: &Arc<ServerContext>, health: &Arc<Health>, snapshots: Arc<Snapshots>) -> Self {
        let (machines, files) = (Machines::new(cx, health), Arc::new(Files::new(cx)));
        Self { cx: Arc::clone(cx), machines, snapshots, files, writing: Mutex::default() }
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.cx.clock.now()
    }

    /// Returns this server's copy of the record, which may lag.
    pub(crate) fn local(&self) -> Result<Record, Status> {
        Record::read(&self.cx.store.snapshot(), self.cx.store.epoch()).map_err(unavailable)
    }

    /// Returns the current record, and the condition for changing it.
    pub(crate) async fn read(&self) -> Result<(Record, Turns), Status> {
        let snapshot = self.cx.read().await?;
        Ok((Record::read(&snapshot, self.cx.store.epoch()).map_err(unavailable)?, Turns::read(&snapshot)))
    }

    pub(crate) fn changes(&self) -> Changes {
        Changes::of(&self.cx.store, &[MAINTENANCE.key()])
    }

    /// Changes the record, and returns it. `change` sees the machines as they were after the record was read.
    pub(crate) async fn update(
        &self,
        change: impl Fn(&mut Record, &[Machine]) -> Result<(), Status> + Send + Sync,
    ) -> Result<Record, Status> {
        let _writing = self.writing.lock().await;
        for _ in 0..MAX_ATTEMPTS {
            let (mut record, turns) = self.read().await?;
            let machines = self.machines.current().await;
            let before = serde_json::json!(record);
            record.settle(&machines, self.now());
            change(&mut record, &machines)?;
            record.settle(&machines, self.now());
            let after = serde_json::json!(record);
            let write = turns.write(&self.cx.store, turns::MAINTENANCE, after.to_string(), 0);
            if after == before || write.await.map_err(unavailable)? {
                return Ok(record);
            }
        }
        Err(conflict("other servers keep changing the record: try again"))
    }
}

impl HealthSource for Maintenance {
    fn add_facts(&self, snapshot: &Snapshot, facts: &mut Facts) {
        let record = Record::read(snapshot, self.cx.store.epoch()).ok();
        facts.upgrade = record.and_then(|record| record.open_upgrade()?.problem(self.now()));
    }

    fn problem(&self, snapshot: &Snapshot) -> Option<Problem> {
        MAINTENANCE.read(snapshot).err().map(corten_health::unreadable)
    }
}
