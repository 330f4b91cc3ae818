//! The audit log: which requests are recorded (`policy`), their events (`trace`), and the file (`sink`, `file`).
//!
//! Spec: <https://kubernetes.io/docs/tasks/debug/debug-cluster/audit/>
//!
//! Invariant: a request never waits for the log. Without an audit log, the functions of `context` do nothing.

mod context;
mod file;
mod policy;
mod response;
mod sink;
mod trace;

use std::io;
use std::sync::Arc;

use corten_base::Clock;
use corten_base::metrics::Exposition;

pub(crate) use context::{annotate, annotate_body, current, is_audited};
pub use file::AuditFile;
pub use policy::{AuditPolicy, AuditPolicyError};
pub(crate) use policy::{ObjectRef, RequestInfo};
pub(crate) use trace::{Client, Trace};

use sink::Sink;

/// The header with the ID that all events of a request share.
pub(crate) const AUDIT_ID: &str = "audit-id";

/// The audit policy and the destination of its events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditConfig {
    /// Selects requests and their level of detail.
    pub policy: AuditPolicy,
    /// The log file; `None` for standard output.
    pub file: Option<AuditFile>,
}

/// An open audit log.
pub(crate) struct AuditLog {
    policy: AuditPolicy,
    sink: Arc<Sink>,
    clock: Clock,
}

impl AuditLog {
    pub(crate) fn open(config: AuditConfig, clock: Clock) -> io::Result<Self> {
        let sink = match config.file {
            Some(options) => {
                let mut file = file::RotatingFile::open(options, clock.clone())?;
                Sink::start(move |line| file.append(line))
            }
            None => Sink::start(|line| io::Write::write_all(&mut io::stdout(), line)),
        }?;
        Ok(Self { policy: config.policy, sink: Arc::new(sink), clock })
    }

    /// Starts the trace of a request, unless the policy excludes it.
    pub(crate) fn begin(&self, request: &RequestInfo<'_>, client: impl FnOnce() -> Client) -> Option<Arc<Trace>> {
        let decision = self.policy.decide(request)?;
        Some(Trace::begin(request, client(), decision, Arc::clone(&self.sink), self.clock.clone()))
    }

    /// Waits until the events so far are written.
    pub(crate) async fn flush(&self) {
        self.sink.flush().await;
    }

    /// Adds upstream's audit metrics.
    pub(crate) fn collect(&self, out: &mut Exposition) {
        self.sink.collect(out);
    }
}
