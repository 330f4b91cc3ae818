//! The records of recent builds, for `docker buildx history ls` and `rm`. They are kept in memory, without logs.

use std::collections::VecDeque;

use bollard_buildkit_proto::google::rpc;
use bollard_buildkit_proto::moby::buildkit::v1::{
    BuildHistoryEvent, BuildHistoryEventType, BuildHistoryRecord, BuildHistoryRequest, SolveRequest, StatusResponse,
    UpdateBuildHistoryRequest,
};
use corten_base::Clock;
use corten_build::remote::without_credentials;
use parking_lot::Mutex;
use tonic::Status;

use super::trace::timestamp;

const MAX_RECORDS: usize = 200;
/// Limit for each of a record's texts.
const MAX_TEXT_BYTES: usize = 512;
/// The options from which clients derive a build's name, and by which they filter. Others may have credentials.
const KEPT_OPTIONS: [&str; 7] =
    ["context", "filename", "target", "vcs:localdir:context", "vcs:localdir:dockerfile", "vcs:revision", "vcs:source"];

pub(in crate::build) struct History {
    clock: Clock,
    /// Newest first.
    records: Mutex<VecDeque<BuildHistoryRecord>>,
}

/// Completes the record of a build when it is dropped.
pub(super) struct Recording<'a> {
    history: &'a History,
    id: String,
    /// A cancellation, until the build has a result.
    pub(super) error: Option<Status>,
}

impl History {
    pub(in crate::build) fn new(clock: Clock) -> Self {
        Self { clock, records: Mutex::default() }
    }

    /// Records a build, unless the client marks it as internal.
    pub(super) fn start(&self, request: &SolveRequest) -> Recording<'_> {
        if !request.internal && request.r#ref.len() <= MAX_TEXT_BYTES {
            let option =
                |key: &str| Some((key.to_owned(), shortened(&without_credentials(request.frontend_attrs.get(key)?))));
            let mut records = self.records.lock();
            records.truncate(MAX_RECORDS - 1);
            records.push_front(BuildHistoryRecord {
                r#ref: request.r#ref.clone(),
                frontend_attrs: KEPT_OPTIONS.into_iter().filter_map(option).collect(),
                created_at: timestamp(self.clock.now()),
                ..BuildHistoryRecord::default()
            });
        }
        Recording { history: self, id: request.r#ref.clone(), error: Some(Status::cancelled("context canceled")) }
    }

    /// Counts the steps and warnings in a build's progress.
    pub(super) fn count(&self, id: &str, progress: &StatusResponse) {
        self.change(id, |record| {
            for vertex in &progress.vertexes {
                record.num_total_steps += i32::from(vertex.completed.is_none());
                record.num_completed_steps += i32::from(vertex.completed.is_some());
                record.num_cached_steps += i32::from(vertex.cached);
            }
            record.num_warnings += i32::from(!progress.warnings.is_empty());
        });
    }

    pub(super) fn is_complete(&self, id: &str) -> bool {
        self.records.lock().iter().any(|record| record.r#ref == id && record.completed_at.is_some())
    }

    /// `Control/ListenBuildHistory`. Clients apply their filters and limits themselves, as for older BuildKit releases.
    pub(super) fn list(&self, request: &BuildHistoryRequest) -> Result<Vec<BuildHistoryEvent>, Status> {
        if !request.early_exit {
            return Err(Status::unimplemented("following the build history is not supported by Corten"));
        }
        let is_selected = |record: &&BuildHistoryRecord| {
            (request.r#ref.is_empty() || request.r#ref == record.r#ref)
                && !(request.active_only && record.completed_at.is_some())
        };
        let event = |record: &BuildHistoryRecord| {
            let kind = record.completed_at.map_or(BuildHistoryEventType::Started, |_| BuildHistoryEventType::Complete);
            BuildHistoryEvent { r#type: kind.into(), record: Some(record.clone()) }
        };
        Ok(self.records.lock().iter().filter(is_selected).map(event).collect())
    }

    /// `Control/UpdateBuildHistory`.
    pub(super) fn update(&self, request: &UpdateBuildHistoryRequest) -> Result<(), Status> {
        if !request.delete {
            return Err(Status::unimplemented("pinning or exporting a build record is not supported by Corten"));
        }
        self.records.lock().retain(|record| record.r#ref != request.r#ref);
        Ok(())
    }

    fn change(&self, id: &str, change: impl FnOnce(&mut BuildHistoryRecord)) {
        if let Some(record) = self.records.lock().iter_mut().find(|record| record.r#ref == id) {
            change(record);
        }
    }
}

impl Drop for Recording<'_> {
    fn drop(&mut self) {
        self.history.change(&self.id, |record| {
            record.completed_at = timestamp(self.history.clock.now());
            record.error = self.error.as_ref().map(|error| rpc::Status {
                code: error.code().into(),
                message: shortened(error.message()),
                details: Vec::new(),
            });
        });
    }
}

fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned()
}
