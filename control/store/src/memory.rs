//! The backend without a disk, for tests. A proposal is applied inline, so a simulation stays deterministic.

use std::sync::{Arc, Weak};

use corten_base::Clock;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::command::{Batch, Command, LogEntry, LogId, Payload};
use crate::error::StoreError;
use crate::machine::{Applied, StateMachine};
use crate::members::Role;
use crate::model::LeaseId;
use crate::options::Options;
use crate::view::{Inner, View};

pub(crate) struct InMemory {
    pub(crate) view: Arc<View>,
    clock: Clock,
    /// Index of the last entry; `None` once closed. The lock is held while applying, which serializes proposals.
    last: Mutex<Option<u64>>,
    expiry: Mutex<Option<AbortOnDropHandle<std::convert::Infallible>>>,
    _role: watch::Sender<Role>,
}

impl InMemory {
    pub(crate) fn start(options: &Options, role: watch::Sender<Role>) -> Arc<Self> {
        let view = View::new(Inner::new(StateMachine::default(), options.into()));
        let (clock, last) = (options.clock.clone(), Mutex::new(Some(0)));
        let memory = Arc::new(Self { view: Arc::clone(&view), clock, last, expiry: Mutex::default(), _role: role });
        let weak: Weak<Self> = Arc::downgrade(&memory);
        let revoke = move |ids: Vec<LeaseId>| {
            if let Some(memory) = weak.upgrade() {
                ids.into_iter().for_each(|id| drop(memory.propose(Command::Revoke { id })));
            }
            std::future::ready(())
        };
        let expiry = tokio::spawn(async move { view.deadlines.expire(revoke).await });
        *memory.expiry.lock() = Some(AbortOnDropHandle::new(expiry));
        memory
    }

    pub(crate) fn propose(&self, command: Command) -> Applied {
        let mut last = self.last.lock();
        let index = last.as_mut().ok_or(StoreError::Closed)?;
        *index += 1;
        let batch = Batch { at_millis: self.clock.now().as_millisecond(), commands: vec![command], ..Batch::default() };
        let entry = LogEntry { id: LogId { term: 1, index: *index }, payload: Payload::Batch(Arc::new(batch)) };
        self.view.apply(&entry).pop().unwrap_or(Err(StoreError::Closed))
    }

    pub(crate) fn close(&self) {
        *self.last.lock() = None;
        *self.expiry.lock() = None;
    }
}
