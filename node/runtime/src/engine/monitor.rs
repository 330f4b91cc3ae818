//! The state and events of pods, and signals to their containers.
//!
//! A shim that does not respond is not a lost pod. Its containers are listed from their records and signalled through
//! their cgroups, and events resume when the shim does.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_base::blocking;
use corten_shim::{Pod, Reply, Request};
use corten_spec::{ContainerState, Event, Exit, PodSpec, PodState};
use futures::future::join_all;
use tokio::sync::mpsc::UnboundedSender;

use super::{Engine, SHIM_GROUP};
use crate::process::Init;
use crate::shim::{Connection, GONE, SHORT_TIMEOUT, UNRESPONSIVE, call, call_with_short_timeout, connection_error};
use crate::state_dirs::{self, Record, StateDirs, is_valid_id};
use crate::types::{Error, Result};

impl Engine {
    /// All pods, including those of an earlier engine. Under an unresponsive shim, a container without a record has
    /// only its id.
    pub async fn list(&self) -> Result<Vec<PodState>> {
        let uids: Vec<String> = self.dirs.pods().into_iter().filter(|uid| self.dirs.is_active(uid)).collect();
        let mut pods = Vec::new();
        for (uid, state) in uids.iter().zip(join_all(uids.iter().map(|uid| self.last_known_state(uid))).await) {
            match state {
                Ok(state) => pods.push(state),
                Err(error) => tracing::warn!(pod = uid, %error, "cannot read the state of a pod"),
            }
        }
        Ok(pods)
    }

    /// Watches the pods that an earlier engine started. Call it once, before reading `events`.
    pub async fn adopt(&self) -> Result<()> {
        // A pod whose shim is gone is listed as broken.
        join_all(self.dirs.pods().iter().map(|uid| self.watch(uid))).await;
        Ok(())
    }

    /// Sends a signal to a container's init process.
    pub async fn signal(&self, pod_uid: &str, id: &str, signal: i32) -> Result<()> {
        let dir = self.dirs.pod(pod_uid);
        if !self.probe(pod_uid).await.is_err_and(|error| error.reason == UNRESPONSIVE) {
            return call(&dir, &Request::Signal { id: id.to_owned(), signal }).await.map(drop);
        }
        let init = Init::find(&self.cgroups, &self.cgroup_of(pod_uid, id)?).inspect(|init| init.signal(signal));
        let dirs = self.dirs.clone();
        let (events, pod_uid, id) = (self.events.clone(), pod_uid.to_owned(), id.to_owned());
        tokio::spawn(async move {
            // A killed process lingers until the shim has reaped the commands in its PID namespace.
            if let Some(init) = init.filter(|_| signal != libc::SIGKILL) {
                init.exited().await;
            }
            // Only the shim can read the exit code, so it gets one more chance.
            if call_with_short_timeout(&dir, &Request::List).await.is_err_and(|error| error.reason == UNRESPONSIVE) {
                let exit = unknown_exit();
                record_exit(&dirs, &pod_uid, &id, exit.clone());
                let _ = events.send(Event::Exited { pod_uid, id, exit });
            }
        });
        Ok(())
    }

    /// Kills every process of a container, even if its shim is gone.
    pub async fn kill(&self, pod_uid: &str, id: &str) -> Result<()> {
        let signalled = self.signal(pod_uid, id, libc::SIGKILL).await;
        let (cgroups, path) = (self.cgroups.clone(), self.cgroup_of(pod_uid, id)?);
        blocking(move || cgroups.kill(&path)).await?;
        signalled
    }

    pub(super) fn cgroup_of(&self, pod_uid: &str, id: &str) -> Result<PathBuf> {
        if !is_valid_id(id) {
            return Err(Error::new("ContainerNotFound", format!("container {id} not found")));
        }
        Ok(self.cgroups.pod(&self.dirs.spec(pod_uid)?.qos, pod_uid).join(id))
    }

    /// A pod's state; an error if its shim is unresponsive.
    pub(super) async fn state(&self, uid: &str) -> Result<PodState> {
        self.state_from(uid, call(&self.dirs.pod(uid), &Request::List).await)
    }

    /// A pod's state; from its records if its shim is unresponsive.
    pub(super) async fn last_known_state(&self, uid: &str) -> Result<PodState> {
        let response = match self.probe(uid).await {
            Err(error) if error.reason == UNRESPONSIVE => {
                let pid = self.cgroups.first_process(&self.cgroup_of(uid, SHIM_GROUP)?).unwrap_or(0);
                Ok(Reply::Pod(Pod { pid, containers: recorded(&self.dirs.pod(uid)) }))
            }
            response => response,
        };
        self.state_from(uid, response)
    }

    fn state_from(&self, uid: &str, response: Result<Reply>) -> Result<PodState> {
        let PodSpec { uid, namespace, name, host_network, .. } = self.dirs.spec(uid)?;
        let (shim, containers) = match response {
            Ok(Reply::Pod(pod)) => (Some(pod.pid), pod.containers),
            Err(error) if error.reason != GONE => return Err(error),
            _ => (None, state_dirs::exits_in(&self.dirs.pod(&uid))),
        };
        let netns = shim.filter(|_| !host_network).map(|pid| PathBuf::from(format!("/proc/{pid}/ns/net")));
        Ok(PodState { uid, namespace, name, netns, containers, broken: shim.is_none() })
    }

    /// Sends `List` with a short timeout. Fails at once while an earlier response is overdue.
    pub(super) async fn probe(&self, uid: &str) -> Result<Reply> {
        if self.overdue.lock().contains(uid) {
            return Err(Error::new(UNRESPONSIVE, "the pod's shim does not respond"));
        }
        let mut connection = Connection::open(&self.dirs.pod(uid)).await.map_err(connection_error)?;
        let response = connection.call_with_timeout(SHORT_TIMEOUT, &Request::List).await;
        if let Err(error) = &response
            && error.reason == UNRESPONSIVE
            && self.overdue.lock().insert(uid.to_owned())
        {
            tracing::warn!(pod = uid, %error, "using the last known state of a pod");
            let (overdue, uid) = (Arc::clone(&self.overdue), uid.to_owned());
            tokio::spawn(async move {
                let _ = connection.receive().await;
                overdue.lock().remove(&uid);
            });
        }
        response
    }

    /// Reports every exit in a pod, and the loss of its shim.
    pub(super) async fn watch(&self, uid: &str) -> Result<()> {
        let (dirs, events, pod_uid) = (self.dirs.clone(), self.events.clone(), uid.to_owned());
        let dir = dirs.pod(uid);
        let connection = match subscribe(&dir).await {
            Err(error) if error.reason == GONE => return Err(error),
            result => result.ok(),
        };
        tokio::spawn(async move {
            let connection = match connection {
                Some(connection) => Some(connection),
                None => subscribe_late(&dir, &pod_uid, &events).await,
            };
            if let Some(mut connection) = connection {
                while let Ok(reply) = connection.receive().await {
                    if let Reply::Exited { id, exit } = reply {
                        tracing::debug!(uid = pod_uid, id, code = exit.code, "container exited");
                        let _ = events.send(Event::Exited { pod_uid: pod_uid.clone(), id, exit });
                    }
                }
            }
            // A pod that is being removed is not lost.
            if dirs.is_active(&pod_uid) {
                let _ = events.send(Event::PodLost { pod_uid });
            }
        });
        Ok(())
    }
}

async fn subscribe(dir: &Path) -> Result<Connection> {
    let mut connection = Connection::open(dir).await.map_err(connection_error)?;
    connection.call_with_timeout(SHORT_TIMEOUT, &Request::Watch).await?;
    Ok(connection)
}

/// Waits until an unresponsive shim recovers, and reports the exits that were missed. `None` if the shim exits instead.
async fn subscribe_late(dir: &Path, uid: &str, events: &UnboundedSender<Event>) -> Option<Connection> {
    let mut connection = loop {
        match Connection::open(dir).await.map_err(connection_error) {
            Err(error) if error.reason != GONE => tokio::time::sleep(SHORT_TIMEOUT).await,
            result => break result.ok()?,
        }
    };
    connection.send(&Request::Watch).await.ok()?;
    connection.receive().await.ok()?;
    for (id, exit) in state_dirs::exits_in(dir).into_iter().filter_map(|state| Some((state.id, state.exit?))) {
        let _ = events.send(Event::Exited { pod_uid: uid.to_owned(), id, exit });
    }
    Some(connection)
}

/// A pod's containers according to its directory. Each counts as running until its exit is recorded.
fn recorded(dir: &Path) -> Vec<ContainerState> {
    let exits = state_dirs::exits_in(dir);
    let state = |id: String| {
        let exited = exits.iter().find(|state| state.id == id).cloned();
        exited
            .or_else(|| state_dirs::record_in(dir, &id)?.state)
            .unwrap_or(ContainerState { id, ..ContainerState::default() })
    };
    state_dirs::claimed_in(dir).into_iter().map(state).collect()
}

/// Records an exit that the shim has not reported, so that the list of pods agrees with the events.
fn record_exit(dirs: &StateDirs, uid: &str, id: &str, exit: Exit) {
    let Some(state) = recorded(&dirs.pod(uid)).into_iter().find(|state| state.id == id) else { return };
    let record =
        Record { stop_signal: libc::SIGKILL, state: Some(ContainerState { pid: None, exit: Some(exit), ..state }) };
    if let Err(error) = dirs.claim(uid, id, &record) {
        tracing::warn!(container = id, %error, "cannot record the exit of a container");
    }
}

/// The kubelet reports an unobserved exit as a kill.
fn unknown_exit() -> Exit {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    let at = i64::try_from(now.as_nanos()).unwrap_or(i64::MAX);
    Exit { code: 128 + libc::SIGKILL, signal: libc::SIGKILL, oom_killed: false, at }
}
