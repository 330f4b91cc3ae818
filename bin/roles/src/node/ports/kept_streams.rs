//! The streams of containers whose client must get all output, although it attaches after the start.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use corten_agent::ports::Session;
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// How long streams wait for their client. The container blocks meanwhile if it fills their pipes.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(60);
/// Size of a pipe that takes all output which a shim still has when its container has exited.
const FLUSH_BYTES: usize = 1 << 20;
const FLUSH_TIMEOUT: Timespec = Timespec { tv_sec: 2, tv_nsec: 0 };

#[derive(Default)]
pub(super) struct KeptStreams {
    /// By container ID.
    unattached: Mutex<HashMap<String, Session>>,
    /// The output pipes of the latest such container of each pod, by its UID.
    outputs: Mutex<HashMap<String, Vec<OwnedFd>>>,
}

impl KeptStreams {
    pub(super) fn insert(self: &Arc<Self>, pod_uid: &str, id: &str, session: Session) {
        let outputs = session.stdout.iter().chain(&session.stderr).filter_map(|pipe| pipe.try_clone().ok());
        self.outputs.lock().insert(pod_uid.to_owned(), outputs.collect());
        self.unattached.lock().insert(id.to_owned(), session);
        let streams = Arc::clone(self);
        let id = id.to_owned();
        tokio::spawn(async move {
            tokio::time::sleep(ATTACH_TIMEOUT).await;
            streams.take(&id);
        });
    }

    pub(super) fn take(&self, id: &str) -> Option<Session> {
        self.unattached.lock().remove(id)
    }

    /// Moves the output that a slow client has not read from a pod's shim into the pipes, which outlive the shim.
    pub(super) async fn flush(&self, pod_uid: &str) {
        let Some(outputs) = self.outputs.lock().remove(pod_uid) else { return };
        let flush = move || {
            outputs.iter().try_for_each(|pipe| {
                rustix::pipe::fcntl_setpipe_size(pipe, FLUSH_BYTES)?;
                // Returns when the shim has closed its end.
                poll(&mut [PollFd::new(pipe, PollFlags::HUP)], Some(&FLUSH_TIMEOUT)).map(drop)
            })
        };
        if let Ok(Err(error)) = corten_base::blocking(flush).await {
            tracing::warn!(uid = pod_uid, %error, "cannot flush the output of a container to its client");
        }
    }
}
