//! Signals that stop the cluster process.

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

/// A request to stop the process, by its effect on the pods.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Request {
    /// Containers keep running.
    Stop,
    /// Containers stop gracefully, and restart with the cluster.
    StopPods,
    /// Graceful node shutdown: pods are terminated by priority and marked Failed.
    ShutDown,
}

impl Request {
    pub(crate) fn signal(self) -> Signal {
        match self {
            Self::Stop => Signal::TERM,
            Self::StopPods => Signal::USR1,
            Self::ShutDown => Signal::POWER,
        }
    }
}

pub(crate) struct Signals {
    terminate: unix::Signal,
    interrupt: unix::Signal,
    stop_pods: unix::Signal,
    shut_down: unix::Signal,
}

impl Signals {
    pub(crate) fn new() -> std::io::Result<Self> {
        let handle = |signal: Signal| unix::signal(SignalKind::from_raw(signal.as_raw()));
        // Replaces an inherited SIG_IGN, under which no child process could be waited for.
        drop(handle(Signal::CHILD)?);
        Ok(Self {
            terminate: handle(Request::Stop.signal())?,
            interrupt: handle(Signal::INT)?,
            stop_pods: handle(Request::StopPods.signal())?,
            shut_down: handle(Request::ShutDown.signal())?,
        })
    }

    pub(crate) async fn next(&mut self) -> Request {
        tokio::select! {
            _ = self.terminate.recv() => Request::Stop,
            _ = self.interrupt.recv() => Request::Stop,
            _ = self.stop_pods.recv() => Request::StopPods,
            _ = self.shut_down.recv() => Request::ShutDown,
        }
    }

    /// Waits for [`Request::Stop`]; other requests stay queued.
    pub(crate) async fn stop(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}
