//! States and events of pods and containers.
//!
//! `Time` is [`UnixNanos`] in the runtime and the shim, which has no date library, and a timestamp type in the agent.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::Identity;

/// Nanoseconds since the Unix epoch.
pub type UnixNanos = i64;

/// Exit status of a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit<Time = UnixNanos> {
    /// Exit code; 128 + signal if it was killed.
    pub code: i32,
    /// Signal, or 0.
    pub signal: i32,
    /// Killed by the OOM killer.
    pub oom_killed: bool,
    /// When the process exited.
    pub at: Time,
}

impl<Time> Exit<Time> {
    /// Converts the timestamps.
    pub fn map_time<T>(self, convert: fn(Time) -> T) -> Exit<T> {
        let Self { code, signal, oom_killed, at } = self;
        Exit { code, signal, oom_killed, at: convert(at) }
    }
}

/// Current state of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerState<Time = UnixNanos> {
    /// Container ID.
    pub id: String,
    /// Name in the pod. Empty if the runtime knows only the ID, because the pod's shim does not respond.
    pub name: String,
    /// Restart count.
    pub attempt: u32,
    /// Image id.
    pub image: String,
    /// IDs of the images mounted as volumes, if the runtime reports them.
    #[serde(default)]
    pub mounted: Vec<String>,
    /// Host PID, while the container is running.
    pub pid: Option<i32>,
    /// Identity that the init process started with, if known.
    #[serde(default)]
    pub user: Option<Identity>,
    /// When the container started.
    pub started_at: Time,
    /// Exit status, once the container has exited.
    pub exit: Option<Exit<Time>>,
}

impl<Time> ContainerState<Time> {
    /// Returns the IDs of the images in use by this container.
    pub fn images(&self) -> impl Iterator<Item = &str> {
        self.mounted.iter().chain([&self.image]).map(String::as_str)
    }

    /// Converts the timestamps.
    pub fn map_time<T>(self, convert: fn(Time) -> T) -> ContainerState<T> {
        let Self { id, name, attempt, image, mounted, pid, user, started_at, exit } = self;
        let (started_at, exit) = (convert(started_at), exit.map(|exit| exit.map_time(convert)));
        ContainerState { id, name, attempt, image, mounted, pid, user, started_at, exit }
    }
}

/// Current state of a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodState<Time = UnixNanos> {
    /// Pod UID.
    pub uid: String,
    /// Namespace.
    pub namespace: String,
    /// Name.
    pub name: String,
    /// Network namespace; `None` if it is the node's.
    pub netns: Option<PathBuf>,
    /// Running and exited containers.
    pub containers: Vec<ContainerState<Time>>,
    /// The shim has exited, so the pod can only be removed.
    pub broken: bool,
}

impl<Time> PodState<Time> {
    /// Converts the timestamps.
    pub fn map_time<T>(self, convert: fn(Time) -> T) -> PodState<T> {
        let Self { uid, namespace, name, netns, containers, broken } = self;
        let containers = containers.into_iter().map(|container| container.map_time(convert)).collect();
        PodState { uid, namespace, name, netns, containers, broken }
    }
}

/// A runtime event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event<Time = UnixNanos> {
    /// A container exited.
    Exited {
        /// Pod UID.
        pod_uid: String,
        /// Container ID.
        id: String,
        /// Exit status.
        exit: Exit<Time>,
    },
    /// A pod's shim exited unexpectedly.
    PodLost {
        /// Pod UID.
        pod_uid: String,
    },
}

impl<Time> Event<Time> {
    /// Converts the timestamps.
    pub fn map_time<T>(self, convert: fn(Time) -> T) -> Event<T> {
        match self {
            Self::Exited { pod_uid, id, exit } => Event::Exited { pod_uid, id, exit: exit.map_time(convert) },
            Self::PodLost { pod_uid } => Event::PodLost { pod_uid },
        }
    }
}
