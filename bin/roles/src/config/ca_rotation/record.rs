//! The latest rotation, as the store holds it.

use corten_admin_api::ca_rotation::{Position, Stage};
use corten_base::Timestamp;
use corten_pki::{KeyPhase, Rotation};
use corten_store::Snapshot;
use serde::{Deserialize, Serialize};

pub(in crate::config) const KEY: &str = "/registry/corten/ca-rotation/v1";

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    pub(super) position: Position,
    pub(super) started: Timestamp,
    /// The start of the stage.
    pub(super) since: Timestamp,
    pub(super) new_ca: String,
    /// `None` from [`Stage::Retire`] on, as is `sealed_keys`.
    pub(super) old_ca: Option<String>,
    pub(super) sealed_keys: Option<String>,
}

impl Record {
    /// Returns the record and its revision.
    pub(super) fn read(snapshot: &Snapshot) -> (Option<Self>, u64) {
        crate::records::read(snapshot, KEY)
    }

    /// Returns the record of a cluster whose servers should have these keys.
    pub(super) fn of(keys: &Rotation, now: Timestamp) -> Self {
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
    pub(super) fn next(self, now: Timestamp) -> Option<Self> {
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
    pub(super) fn server_keys(&self) -> (usize, KeyPhase) {
        let phase = match self.position.stage {
            Stage::Trust => KeyPhase::Trust,
            Stage::Issue | Stage::Renew => KeyPhase::Issue,
            Stage::Retire | Stage::Done => KeyPhase::Retire,
        };
        (self.position.rotation, phase)
    }
}

/// Returns the stage and the start of a rotation in progress.
pub(crate) fn unfinished(snapshot: &Snapshot) -> Option<(Stage, Timestamp)> {
    let record = Record::read(snapshot).0?;
    (record.position.stage != Stage::Done).then_some((record.position.stage, record.started))
}
