//! Decides whose turn it is, and what state an upgrade is in. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use corten_admin_api::problem::{Problem, Severity};
use corten_admin_api::upgrades::{self as api, Goal, NodeProgress, NodeReport, NodeState, State, Task};
use corten_base::Timestamp;
use corten_release::{Artifact, Signed};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::machines::Machine;

/// A node that goes offline is probably restarting, so the others wait this long after the last report.
const OFFLINE_GRACE: Duration = Duration::from_secs(30);
/// More than a failed trial and the start after it.
const RESTART_TIMEOUT: Duration = Duration::from_mins(3);
/// Until it is finalized, the features of a release are off and its package is not installed.
const FINALIZE_REMINDER: Duration = Duration::from_hours(7 * 24);

/// The latest upgrade, as the store holds it.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Upgrade {
    pub(crate) release: Signed,
    /// The files that every server keeps.
    pub(crate) files: Vec<Artifact>,
    pub(crate) cluster_version: u32,
    pub(crate) started: Timestamp,
    pub(crate) user: String,
    pub(crate) snapshot: String,
    pub(crate) goal: Goal,
    pub(crate) attempt: u64,
    /// The time of the last request or report.
    pub(crate) changed: Timestamp,
    /// The reports of this attempt, with their times.
    pub(crate) reports: BTreeMap<String, (NodeReport, Timestamp)>,
    /// The nodes that nobody waits for while they are offline.
    pub(crate) skipped: BTreeSet<String>,
    /// Set once every node has finalized or rolled back. A node that joins later is left alone.
    pub(crate) is_complete: bool,
}

impl Upgrade {
    /// Starts an attempt. Only a restart in progress carries over, so that no second node starts one.
    pub(crate) fn request(&mut self, goal: Goal, attempt: u64, machines: &[Machine], now: Timestamp) {
        let restarting = self.restarting(now).map(str::to_owned);
        self.reports.retain(|name, _| Some(name) == restarting.as_ref());
        self.skipped = machines.iter().filter(|it| !it.is_online()).map(|it| it.name.clone()).collect();
        self.goal = goal;
        self.attempt = attempt;
        self.changed = now;
    }

    pub(crate) fn accepts(&self, attempt: u64) -> bool {
        self.attempt == attempt && !self.is_complete
    }

    pub(crate) fn record(&mut self, node: &str, report: NodeReport, now: Timestamp) {
        self.reports.insert(node.to_owned(), (report, now));
        self.changed = now;
    }

    /// Forgets removed nodes, and remembers the skipped ones and the end.
    pub(crate) fn settle(&mut self, machines: &[Machine], now: Timestamp) {
        self.reports.retain(|name, _| machines.iter().any(|machine| machine.name == *name));
        self.skipped = machines.iter().filter(|it| self.skips(it, now)).map(|it| it.name.clone()).collect();
        if machines.iter().all(|machine| self.state(machine) == NodeState::Installed) {
            self.goal = Goal::Finalize;
        }
        self.is_complete = self.goal != Goal::Run && machines.iter().all(|machine| self.is_done(machine));
    }

    pub(crate) fn task(&self, node: &str) -> Task {
        Task {
            attempt: self.attempt,
            release: self.release.clone(),
            goal: self.goal,
            cluster_version: self.cluster_version,
            may_restart: false,
            recorded: self.reports.get(node).map(|(report, _)| report.clone()).unwrap_or_default(),
        }
    }

    /// Returns the node that is restarting, unless that has taken too long.
    pub(crate) fn restarting(&self, now: Timestamp) -> Option<&str> {
        let mut reports = self.reports.iter();
        let found =
            reports.find(|(_, (it, since))| it.state == NodeState::Restarting && now < *since + RESTART_TIMEOUT);
        found.map(|(name, _)| name.as_str())
    }

    /// Returns the node that may restart, or else what the next one waits for.
    pub(crate) fn turn<'a>(&'a self, machines: &'a [Machine], now: Timestamp) -> Result<&'a str, Option<String>> {
        if let Some(node) = self.restarting(now) {
            return Ok(node);
        }
        // A rollback and the nodes that catch up with a finalized release have nothing to fear from another's failure.
        if let Some(failure) = self.failure(now).filter(|_| self.goal == Goal::Run) {
            return Err(Some(failure));
        }
        let mut present = Vec::from_iter(machines.iter().filter(|machine| !self.skips(machine, now)));
        if let Some(fault) = present.iter().find_map(|machine| machine.describe_fault()) {
            return Err(Some(fault));
        }
        if let Some(machine) = present.iter().find(|machine| self.state(machine) == NodeState::Pending) {
            let cause = self.reports.get(&machine.name).and_then(|(report, _)| report.cause.as_ref());
            return Err(cause.map(|cause| format!("{}: {cause}", machine.name)));
        }
        if self.goal == Goal::Rollback {
            // A worker must not be newer than the servers.
            present.sort_by_key(|machine| machine.is_server());
        }
        let next = present.into_iter().find(|machine| self.goal.needs_restart(self.state(machine)));
        next.map(|machine| machine.name.as_str()).ok_or(None)
    }

    /// Whether no further node gets a turn, however healthy the cluster is.
    pub(crate) fn is_blocked(&self, now: Timestamp) -> bool {
        self.restarting(now).is_some() || self.goal == Goal::Run && self.failure(now).is_some()
    }

    pub(crate) fn is_moving(&self, machines: &[Machine], now: Timestamp) -> bool {
        !self.describe(machines, now).state.is_settled()
    }

    /// Whether some node runs the release, or may.
    pub(crate) fn is_in_use(&self, machines: &[Machine]) -> bool {
        let is_unused = |machine: &Machine| matches!(self.state(machine), NodeState::Staged | NodeState::Failed);
        self.goal != Goal::Run || !machines.iter().all(|it| is_unused(it) || self.skipped.contains(&it.name))
    }

    pub(crate) fn describe(&self, machines: &[Machine], now: Timestamp) -> api::Upgrade {
        let is_reached = self.is_complete || machines.iter().all(|it| self.is_done(it) || self.skips(it, now));
        let failure = self.failure(now);
        let is_quiet = self.goal == Goal::Run && self.restarting(now).is_none()
            || machines.iter().all(|it| self.is_done(it) || self.skips(it, now) || self.state(it) == NodeState::Failed);
        let state = match (self.goal, is_reached) {
            _ if failure.is_some() && is_quiet => State::Stopped,
            (Goal::Run, false) => State::Upgrading,
            (Goal::Run, true) => State::Upgraded,
            (Goal::Finalize, false) => State::Finalizing,
            (Goal::Finalize, true) => State::Finalized,
            (Goal::Rollback, false) => State::RollingBack,
            (Goal::Rollback, true) => State::RolledBack,
        };
        let node = |machine: &Machine| NodeProgress {
            name: machine.name.clone(),
            is_server: machine.is_server(),
            is_offline: self.skips(machine, now) && !self.is_complete,
            report: self.reports.get(&machine.name).map(|(report, _)| report.clone()).unwrap_or_default(),
        };
        let took_part = |machine: &&Machine| !self.is_complete || self.reports.contains_key(&machine.name);
        api::Upgrade {
            release: self.label(),
            state,
            cause: failure.or_else(|| self.turn(machines, now).err().flatten().filter(|_| !is_reached)),
            started: self.started,
            user: self.user.clone(),
            snapshot: self.snapshot.clone(),
            nodes: machines.iter().filter(took_part).map(node).collect(),
        }
    }

    /// Returns a failure, or a reminder of an upgrade that nobody has finished.
    pub(crate) fn problem(&self, now: Timestamp) -> Option<Problem> {
        let label = self.label();
        if let Some(failure) = self.failure(now) {
            let remedy = "correct the cause and repeat the command, or run `corten upgrade rollback`";
            return Some(Problem::new(Severity::Warning, "UpgradeStopped", format!("{label}: {failure}"), remedy));
        }
        (self.goal == Goal::Run && now > self.started + FINALIZE_REMINDER).then(|| {
            let message = format!("the upgrade to {label} started at {:.0}", self.started);
            Problem::new(Severity::Warning, "UpgradeNotFinalized", message, "run `corten upgrade finalize`")
        })
    }

    pub(crate) fn label(&self) -> String {
        self.release.unverified().map(|manifest| manifest.label()).unwrap_or_default()
    }

    fn state(&self, machine: &Machine) -> NodeState {
        self.reports.get(&machine.name).map(|(report, _)| report.state).unwrap_or_default()
    }

    fn is_done(&self, machine: &Machine) -> bool {
        matches!(
            (self.goal, self.state(machine)),
            (_, NodeState::Installed) | (Goal::Run, NodeState::Running) | (Goal::Rollback, NodeState::Reverted)
        )
    }

    /// A node that went silent in its own restart is never skipped on the way up: the release may have taken it down.
    fn skips(&self, machine: &Machine, now: Timestamp) -> bool {
        let is_awaited = self.state(machine) == NodeState::Restarting
            && (self.goal == Goal::Run || self.restarting(now) == Some(&machine.name));
        let has_had_time = self.skipped.contains(&machine.name) || now >= self.changed + OFFLINE_GRACE;
        !machine.is_online() && !is_awaited && has_had_time
    }

    fn failure(&self, now: Timestamp) -> Option<String> {
        self.reports.iter().find_map(|(name, (report, since))| match report.state {
            NodeState::Failed => Some(format!("{name}: {}", report.cause.as_deref().unwrap_or("it has failed"))),
            NodeState::Restarting if self.goal == Goal::Run && now >= *since + RESTART_TIMEOUT => {
                Some(format!("{name} has not returned from its restart at {since:.0}"))
            }
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machines::parse;

    const START: Timestamp = Timestamp::UNIX_EPOCH;

    /// `states` has a letter for each machine, or `-` for no report. `>` is a restart.
    fn upgrade(goal: Goal, machines: &[Machine], states: &str) -> Upgrade {
        let mut upgrade = Upgrade {
            release: Signed::new(b"", b"", b""),
            files: Vec::new(),
            cluster_version: 3,
            started: START,
            user: String::new(),
            snapshot: String::new(),
            goal,
            attempt: 1,
            changed: START,
            reports: BTreeMap::new(),
            skipped: BTreeSet::new(),
            is_complete: false,
        };
        for (machine, letter) in machines.iter().zip(states.chars()).filter(|(_, letter)| *letter != '-') {
            use NodeState::{Failed, Installed, Restarting, Reverted, Running, Staged};
            let state = [Staged, Restarting, Running, Installed, Reverted, Failed]["s>ribf".find(letter).unwrap()];
            upgrade.record(&machine.name, NodeReport { state, ..NodeReport::default() }, START);
        }
        upgrade
    }

    #[test]
    fn one_node_restarts_at_a_time() {
        use Goal::{Finalize, Rollback, Run};
        for (goal, machines, states, seconds, expected) in [
            (Run, "f1 f2 l w", "sss-", 0, "Upgrading"),
            (Run, "f1 f2 l w", "ssss", 0, "Upgrading f1"),
            (Run, "f1! f2 l w", ">sss", 100, "Upgrading f1"),
            (Run, "f1! f2 l w", "rsss", 0, "Upgrading: server f1 is not Ready"),
            (Run, "f1 f2 l w", "rrss", 0, "Upgrading l"),
            (Run, "f1 f2 l w", "rrrs", 0, "Upgrading w"),
            (Run, "f1 f2 l w", "rirr", 0, "Upgraded"),
            // A dead node delays the others, and catches up.
            (Run, "f1 f2 l! w", "rsss", 29, "Upgrading: server l is not Ready"),
            (Run, "f1 f2 l! w", "rsss", 30, "Upgrading f2"),
            (Run, "f1 f2 l w!", "rrr-", 0, "Upgrading: worker w is not Ready"),
            (Run, "f1 f2 l w!", "rrr-", 30, "Upgraded"),
            (Finalize, "f1 f2 l w!", "iii-", 30, "Finalized"),
            (Finalize, "f1 f2 l w", "iiis", 0, "Finalizing w"),
            // Failures.
            (Run, "f1 f2 l w", "fsss", 0, "Stopped: f1: it has failed"),
            (Run, "f1! f2 l w", ">sss", 180, "Stopped: f1 has not returned from its restart at 1970-01-01T00:00:00Z"),
            (Finalize, "f1 f2 l w", "fiir", 0, "Finalizing: f1: it has failed"),
            (Finalize, "f1 f2 l w", "fiii", 0, "Stopped: f1: it has failed"),
            // Workers return first.
            (Rollback, "f1 f2 l w", "rrr-", 0, "RollingBack"),
            (Rollback, "f1 f2 l w", "rrrr", 0, "RollingBack w"),
            (Rollback, "f1 f2 l w", "rbrb", 0, "RollingBack f1"),
            (Rollback, "f1! f2 l w", ">rbb", 180, "RollingBack f2"),
            (Rollback, "f1 f2 l w", "bbib", 0, "RolledBack"),
        ] {
            let machines = parse(machines);
            let upgrade = upgrade(goal, &machines, states);
            let now = START + Duration::from_secs(seconds);
            let described = upgrade.describe(&machines, now);
            let turn = upgrade.turn(&machines, now).map(|node| format!(" {node}")).unwrap_or_default();
            let cause = described.cause.map(|cause| format!(": {cause}")).unwrap_or_default();
            assert_eq!(format!("{:?}{turn}{cause}", described.state), expected, "{goal:?} {states} {seconds}");
        }
    }

    #[test]
    fn a_dead_node_delays_the_others_once_and_keeps_the_upgrade_open() {
        let machines = parse("f1 f2 l w!");
        let mut upgrade = upgrade(Goal::Finalize, &machines, "iis-");
        let now = START + OFFLINE_GRACE;
        upgrade.settle(&machines, now);
        upgrade.record("l", NodeReport { state: NodeState::Installed, ..NodeReport::default() }, now);
        upgrade.settle(&machines, now);
        assert_eq!((upgrade.describe(&machines, now).state, upgrade.is_complete), (State::Finalized, false));
        upgrade.settle(&machines[..3], now);
        assert!(upgrade.is_complete, "the dead node was removed");
    }

    #[test]
    fn a_rollback_waits_for_the_node_that_is_restarting() {
        let machines = parse("f1 f2! l w");
        let mut upgrade = upgrade(Goal::Run, &machines, "r>ss");
        upgrade.request(Goal::Rollback, 2, &machines, START);
        assert_eq!(upgrade.turn(&machines, START + OFFLINE_GRACE), Ok("f2"));
        assert!(!upgrade.accepts(1));
    }
}
