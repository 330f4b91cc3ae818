//! The persistent record of a container, and the rules of its restart policy.

use std::collections::VecDeque;
use std::path::Path;
use std::time::Duration;

use corten_base::Timestamp;
use corten_image::Layer;
use corten_runtime::WritableLayer;
use serde::{Deserialize, Serialize};

use super::config::{Config, HostConfig, RestartPolicy};
use super::mounts::MountPoint;
use crate::filters::Labels;
use crate::networks::{Attachments, Member};

pub(super) const FILE: &str = "container.json";
/// Format version of the record.
pub(super) const VERSION: u32 = 1;

const FIRST_RESTART_DELAY: Duration = Duration::from_millis(100);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(60);
/// A run of this many seconds resets the restart delay.
const STABLE_SECONDS: i64 = 10;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) version: u32,
    pub(super) id: String,
    /// Without the leading slash.
    pub(super) name: String,
    pub(super) created: Timestamp,
    pub(super) image_id: String,
    /// The image's layers, lowest first.
    pub(super) layers: Vec<Layer>,
    pub(super) config: Config,
    pub(super) host_config: HostConfig,
    pub(super) mounts: Vec<MountPoint>,
    pub(super) attachments: Attachments,
    pub(super) state: State,
    /// Set if the record only describes a pod.
    #[serde(skip)]
    pub(super) pod: Option<Box<PodDetails>>,
}

/// The pod of a compose service that is shown as a container.
#[derive(Clone, Debug)]
pub(super) struct PodDetails {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) node: String,
    /// The ID of its current container in the engine of that node.
    pub(super) container_id: String,
    /// `Mounts` of the API.
    pub(super) mounts: Vec<serde_json::Value>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct State {
    pub(super) status: Status,
    pub(super) exit_code: i32,
    pub(super) oom_killed: bool,
    /// The reason that the last start failed.
    pub(super) error: String,
    pub(super) started_at: Option<Timestamp>,
    pub(super) finished_at: Option<Timestamp>,
    pub(super) restart_count: u32,
    /// Consecutive runs that were too short to reset the restart delay.
    pub(super) short_runs: u32,
    /// Whether the user has stopped it since its last start, which suspends the restart policy.
    pub(super) stopped_by_user: bool,
    pub(super) health: Option<Health>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Status {
    #[default]
    Created,
    Running {
        /// The UID of its pod and the ID of its container in the runtime; new for every start.
        run: String,
        pid: i32,
        paused: bool,
    },
    /// Waiting for the restart delay.
    Restarting,
    Exited,
    Removing,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Health {
    /// `starting`, `healthy` or `unhealthy`.
    pub(super) status: String,
    pub(super) failing_streak: i64,
    pub(super) log: VecDeque<Probe>,
}

/// The result of one health check.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Probe {
    pub(super) start: Timestamp,
    pub(super) end: Timestamp,
    pub(super) exit_code: i32,
    pub(super) output: String,
}

impl Record {
    /// Returns the attributes of an event of this container.
    pub(super) fn event_attributes(&self, extra: &[(&str, &str)]) -> Labels {
        let mut attributes = self.config.labels.clone();
        let identity = [("image", self.config.image.as_str()), ("name", &self.name)];
        attributes.extend(extra.iter().chain(&identity).map(|&(key, value)| (key.to_owned(), value.to_owned())));
        attributes
    }

    /// Whether its files should survive a power loss. A container that is removed at its exit would not.
    pub(super) fn is_durable(&self) -> bool {
        !self.host_config.auto_remove
    }

    pub(super) fn has_mount_at(&self, target: &Path) -> bool {
        self.mounts.iter().any(|mount| mount.destination == target)
    }

    pub(super) fn writable_layer(&self, dir: &Path) -> WritableLayer {
        WritableLayer { dir: dir.to_owned(), durable: self.is_durable() }
    }

    pub(super) fn member<'a>(&'a self, dir: &'a Path, netns: Option<&'a Path>) -> Member<'a> {
        let Config { hostname, domainname, .. } = &self.config;
        Member { id: &self.id, name: &self.name, hostname, domain_name: domainname, dir, netns }
    }
}

impl Status {
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Running { paused: false, .. } => "running",
            Self::Running { .. } => "paused",
            Self::Restarting => "restarting",
            Self::Exited => "exited",
            Self::Removing => "removing",
        }
    }

    /// `State.Running` of the API, which includes paused and restarting containers.
    pub(super) fn is_active(&self) -> bool {
        matches!(self, Self::Running { .. } | Self::Restarting)
    }

    pub(super) fn is_paused(&self) -> bool {
        matches!(self, Self::Running { paused: true, .. })
    }

    pub(super) fn run(&self) -> Option<&str> {
        if let Self::Running { run, .. } = self { Some(run) } else { None }
    }

    pub(super) fn pid(&self) -> Option<i32> {
        if let Self::Running { pid, .. } = self { Some(*pid) } else { None }
    }
}

impl State {
    /// Applies the restart policy to an exit that has been recorded. Returns the delay before the restart, if any.
    pub(super) fn plan_restart(&mut self, policy: &RestartPolicy) -> Option<Duration> {
        let has_retries = policy.maximum_retry_count == 0 || i64::from(self.restart_count) < policy.maximum_retry_count;
        let restarts = match policy.name.as_str() {
            "always" | "unless-stopped" => true,
            "on-failure" => self.exit_code != 0 && has_retries,
            _ => false,
        };
        if !restarts || self.stopped_by_user {
            return None;
        }
        let seconds = self.finished_at.zip(self.started_at).map(|(end, start)| end.duration_since(start).as_secs());
        if seconds.is_some_and(|seconds| seconds >= STABLE_SECONDS) {
            self.short_runs = 0;
        }
        let delay = FIRST_RESTART_DELAY.saturating_mul(2_u32.saturating_pow(self.short_runs)).min(MAX_RESTART_DELAY);
        (self.short_runs, self.restart_count) =
            (self.short_runs.saturating_add(1), self.restart_count.saturating_add(1));
        self.status = Status::Restarting;
        Some(delay)
    }

    /// Whether a container that is not running starts with the daemon.
    pub(super) fn starts_with_daemon(&self, policy: &RestartPolicy) -> bool {
        match self.status {
            Status::Restarting => true,
            Status::Exited => policy.name == "always" || (policy.name == "unless-stopped" && !self.stopped_by_user),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delays(name: &str, maximum_retry_count: i64, mut state: State) -> Vec<u128> {
        let policy = RestartPolicy { name: name.to_owned(), maximum_retry_count };
        std::iter::from_fn(|| state.plan_restart(&policy)).take(12).map(|delay| delay.as_millis()).collect()
    }

    #[test]
    fn restarts_follow_the_policy_with_a_growing_delay() {
        let failed = State { exit_code: 1, ..State::default() };
        assert_eq!(delays("on-failure", 3, failed.clone()), [100, 200, 400]);
        assert_eq!(delays("always", 0, State::default())[9..], [51_200, 60_000, 60_000]);
        assert!(delays("on-failure", 0, State::default()).is_empty() && delays("no", 0, failed).is_empty());
        assert!(delays("always", 0, State { stopped_by_user: true, ..State::default() }).is_empty());
        let (started_at, finished_at) = (Some(Timestamp::UNIX_EPOCH), Timestamp::from_second(10).ok());
        assert_eq!(delays("always", 0, State { started_at, finished_at, short_runs: 5, ..State::default() })[0], 100);
    }
}
