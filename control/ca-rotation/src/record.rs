//! The latest rotation, as the store holds it.

use corten_admin_api::ca_rotation::{Position, Stage};
use corten_base::Timestamp;
use corten_pki::{KeyPhase, Rotation};
use corten_store::{Snapshot, StoreError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The key of the latest rotation.
pub const KEY: &str = "/registry/corten/ca-rotation/v1";
pub(crate) static ROTATION: corten_store::Record<Record> = corten_store::Record::new("the rotation of the CA", KEY, 1);

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    pub(crate) position: Position,
    pub(crate) started: Timestamp,
    /// The start of the stage.
    pub(crate) since: Timestamp,
    pub(crate) new_ca: String,
    /// `None` from [`Stage::Retire`] on, as is `sealed_keys`.
    pub(crate) old_ca: Option<String>,
    pub(crate) sealed_keys: Option<String>,
}

impl Record {
    /// Returns the record of a cluster whose servers should have these keys.
    pub(crate) fn of(keys: &Rotation, now: Timestamp) -> Self {
        let (rotation, phase) = keys.position();
        let stage = match phase {
            KeyPhase::Trust => Stage::Trust,
            KeyPhase::Issue => Stage::Issue,
            KeyPhase::Retire => Stage::Done,
        };
        Self {
            position: Position { rotation, stage },
            started: now,
            since: now,
            new_ca: keys.new_ca_pem().to_owned(),
            old_ca: keys.old_ca_pem().map(str::to_owned),
            sealed_keys: keys.seal(),
        }
    }

    /// Returns the record of the next stage; `None` after the last.
    pub(crate) fn next(self, now: Timestamp) -> Option<Self> {
        let stage = match self.position.stage {
            Stage::Trust => Stage::Issue,
            Stage::Issue => Stage::Renew,
            Stage::Renew => Stage::Retire,
            Stage::Retire => Stage::Done,
            Stage::Done => return None,
        };
        Some(Self {
            position: Position { stage, ..self.position },
            since: now,
            old_ca: self.old_ca.filter(|_| stage < Stage::Retire),
            sealed_keys: self.sealed_keys.filter(|_| stage < Stage::Retire),
            ..self
        })
    }

    /// Returns the [`Rotation::position`] that the stage requires of the servers.
    pub(crate) fn server_keys(&self) -> (usize, KeyPhase) {
        let phase = match self.position.stage {
            Stage::Trust => KeyPhase::Trust,
            Stage::Issue | Stage::Renew => KeyPhase::Issue,
            Stage::Retire | Stage::Done => KeyPhase::Retire,
        };
        (self.position.rotation, phase)
    }
}

/// Returns the stage and the start of a rotation in progress.
pub fn unfinished(snapshot: &Snapshot) -> Result<Option<(Stage, Timestamp)>, StoreError> {
    let found = ROTATION.read(snapshot)?.map(|record| (record.position.stage, record.started));
    Ok(found.filter(|(stage, _)| *stage != Stage::Done))
}
