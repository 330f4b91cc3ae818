//! The steps of a series of reboots. Pure.

use std::time::Duration;

use corten_admin_api::reboots::{Order, Reboots, Request, Step, Turn};
use corten_api::api::core::v1::{PersistentVolume, Pod};
use corten_api::replication::Replication;
use corten_base::Timestamp;
use corten_why::Redundancy;
use kube::ResourceExt;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::machines::Machine;

/// The latest series, as the store holds it.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Series {
    pub(crate) progress: Reboots,
    timeout_seconds: u64,
    force: bool,
    /// That of the current node, once it has confirmed that it can reboot.
    boot_id: Option<String>,
}

/// The cluster state that the next step depends on.
pub(crate) struct Observed<'a> {
    pub(crate) machines: &'a [Machine],
    pub(crate) has_external_etcd: bool,
    /// Whether a server is restarting for other reasons.
    pub(crate) is_restarting: bool,
    /// The reason why the current node is not drained yet.
    pub(crate) undrained: Option<String>,
    pub(crate) now: Timestamp,
}

impl Series {
    /// Workers go first, and the leader last.
    pub(crate) fn new(request: &Request, machines: &[Machine]) -> Result<Self, String> {
        if let Some(name) = request.nodes.iter().find(|name| !machines.iter().any(|it| it.name == **name)) {
            return Err(format!("there is no node {name:?}: see `kubectl get nodes`"));
        }
        let is_chosen = |machine: &&Machine| request.nodes.is_empty() || request.nodes.contains(&machine.name);
        let mut chosen = Vec::from_iter(machines.iter().filter(is_chosen));
        if let Some(fault) = chosen.iter().find_map(|machine| machine.describe_fault()) {
            return Err(format!("{fault}: repair or remove it, or name only the other nodes"));
        }
        chosen.sort_by_key(|machine| machine.is_server());
        let progress = Reboots { remaining: chosen.iter().map(|it| it.name.clone()).collect(), ..Reboots::default() };
        Ok(Self { progress, timeout_seconds: request.timeout_seconds, force: request.force, boot_id: None })
    }

    pub(crate) fn order(&self, node: &str) -> Option<Order> {
        let turn = self.progress.current.as_ref().filter(|turn| turn.node == node)?;
        match (&self.boot_id, turn.step) {
            (None, _) => Some(Order::Check),
            (Some(boot_id), Step::Rebooting) => Some(Order::End(boot_id.clone())),
            _ => None,
        }
    }

    /// Takes the current node's boot ID, or its reason for not rebooting.
    pub(crate) fn record(&mut self, result: Result<String, String>) {
        match result {
            Ok(boot_id) => drop(self.boot_id.get_or_insert(boot_id)),
            Err(cause) => self.fail(&cause),
        }
    }

    pub(crate) fn rebooting(&self) -> Option<&str> {
        self.node_in(&[Step::Rebooting])
    }

    pub(crate) fn node_in(&self, steps: &[Step]) -> Option<&str> {
        self.progress.current.as_ref().filter(|turn| steps.contains(&turn.step)).map(|turn| turn.node.as_str())
    }

    pub(crate) fn fail(&mut self, cause: &str) {
        let node = self.progress.current.take().map(|turn| format!("{}: ", turn.node)).unwrap_or_default();
        self.progress.remaining.clear();
        self.progress.failure = Some(format!("{node}{cause}"));
    }

    /// Takes at most one step.
    pub(crate) fn advance(&mut self, observed: &Observed<'_>) {
        let now = observed.now;
        let Some(turn) = self.progress.current.clone() else {
            if !self.progress.remaining.is_empty() {
                let node = self.progress.remaining.remove(0);
                self.progress.current = Some(Turn { node, step: Step::Waiting, since: now, waiting_for: None });
                self.boot_id = None;
            }
            return;
        };
        let Some(machine) = observed.machines.iter().find(|machine| machine.name == turn.node) else {
            return self.fail("its Node was deleted");
        };
        let is_late = now >= turn.since + Duration::from_secs(self.timeout_seconds);
        let unconfirmed = self.boot_id.is_none().then(|| "it has not confirmed that it can reboot".to_owned());
        let undrained = observed.undrained.clone().filter(|_| !(self.force && is_late));
        let (obstacle, next) = match turn.step {
            Step::Waiting => (endangered(machine, observed).or(unconfirmed), Some(Step::Draining)),
            Step::Draining => (undrained.or_else(|| endangered(machine, observed)), Some(Step::Rebooting)),
            Step::Rebooting if self.boot_id.as_ref() == Some(&machine.boot_id) => {
                (Some("it has not returned from its reboot".to_owned()), None)
            }
            Step::Rebooting => (machine.describe_fault(), None),
        };
        match (obstacle, next) {
            (Some(obstacle), _) if is_late => self.fail(&format!("after {} s, {obstacle}", self.timeout_seconds)),
            (Some(obstacle), _) => self.progress.current = Some(Turn { waiting_for: Some(obstacle), ..turn }),
            (None, Some(step)) => self.progress.current = Some(Turn { step, since: now, waiting_for: None, ..turn }),
            (None, None) => {
                self.progress.current = None;
                self.progress.done.push(turn.node);
            }
        }
    }
}

/// Returns why the cluster cannot do without a machine now. With all of one or two servers, it is as safe as it gets.
fn endangered(machine: &Machine, observed: &Observed<'_>) -> Option<String> {
    if !machine.is_server() || !machine.is_online() {
        return machine.describe_fault();
    }
    if observed.is_restarting {
        return Some("a server is restarting".to_owned());
    }
    let servers = || observed.machines.iter().filter(|machine| machine.is_server());
    let available = servers().filter(|server| server.is_online()).count();
    let redundancy = Redundancy::new(servers().count(), available, observed.has_external_etcd);
    let fault = servers().find_map(Machine::describe_fault).filter(|_| redundancy.tolerated_failures == 0);
    fault.map(|fault| format!("the quorum needs it, because {fault}"))
}

/// Returns why a replicated volume cannot do without a node now.
pub(crate) fn only_copy(volume: &PersistentVolume, node: &str) -> Option<String> {
    let record = Replication::of(volume)?;
    let is_only = record.copies().filter(|copy| copy.current).map(|copy| &*copy.node).eq([node]);
    is_only.then(|| format!("it has the only current copy of the volume {}", volume.name_any()))
}

/// Whether a drain moves a pod. The others have nothing that would replace them elsewhere, and restart with their node.
pub(crate) fn is_drained(pod: &Pod) -> bool {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    let is_replaced = owners.any(|it| it.controller == Some(true) && !matches!(it.kind.as_str(), "DaemonSet" | "Node"));
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    is_replaced && !matches!(phase, Some("Succeeded" | "Failed"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machines::parse;

    fn series(nodes: &[&str], force: bool, machines: &[Machine]) -> Result<Series, String> {
        let nodes = nodes.iter().map(ToString::to_string).collect();
        Series::new(&Request { nodes, timeout_seconds: 60, force }, machines)
    }

    /// Advances, and returns the step with what it waits for, or the end.
    fn advance(series: &mut Series, machines: &[Machine], undrained: Option<&str>, seconds: i64) -> String {
        let (undrained, now) = (undrained.map(str::to_owned), Timestamp::from_second(seconds).unwrap());
        series.advance(&Observed { machines, has_external_etcd: false, is_restarting: false, undrained, now });
        match &series.progress.current {
            Some(turn) => format!("{:?} {}", turn.step, turn.waiting_for.as_deref().unwrap_or(&turn.node)),
            None => series.progress.failure.clone().unwrap_or_else(|| series.progress.done.join(" ")),
        }
    }

    fn confirmed(node: &str, force: bool, machines: &[Machine]) -> Series {
        let mut series = series(&[node], force, machines).unwrap();
        advance(&mut series, machines, None, 0);
        assert_eq!(series.order(node), Some(Order::Check));
        series.record(Ok("first".to_owned()));
        series
    }

    #[test]
    fn workers_go_first_and_only_healthy_nodes_are_accepted() {
        let order = |nodes: &[&str], machines| series(nodes, false, &parse(machines)).map(|it| it.progress.remaining);
        assert_eq!(order(&[], "f l w1 w2").unwrap(), ["w1", "w2", "f", "l"]);
        assert_eq!(order(&["l", "w2", "l"], "f l w1! w2").unwrap(), ["w2", "l"]);
        assert!(order(&[], "f l w1! w2").unwrap_err().starts_with("worker w1 is not Ready"));
        assert!(order(&["x"], "l").unwrap_err().starts_with("there is no node \"x\""));
    }

    #[test]
    fn a_server_reboots_only_while_the_quorum_can_spare_it() {
        let (healthy, degraded) = (parse("f1 f2 l"), parse("f1 f2! l"));
        let mut series = confirmed("f1", false, &healthy);
        let needed = "the quorum needs it, because server f2 is not Ready";
        assert_eq!(advance(&mut series, &degraded, None, 1), format!("Waiting {needed}"));
        assert_eq!(advance(&mut series, &healthy, None, 2), "Draining f1");
        assert_eq!(advance(&mut series, &degraded, None, 3), format!("Draining {needed}"));
        assert_eq!(series.order("f1"), None);
        assert_eq!(advance(&mut series, &healthy, None, 4), "Rebooting f1");
        assert_eq!(series.order("f1"), Some(Order::End("first".to_owned())));
        assert_eq!(advance(&mut series, &healthy, None, 5), "Rebooting it has not returned from its reboot");
        let mut rebooted = parse("f1! f2 l");
        rebooted[0].boot_id = "second".to_owned();
        assert_eq!(advance(&mut series, &rebooted, None, 6), "Rebooting server f1 is not Ready");
        rebooted[0].fault = None;
        assert_eq!(advance(&mut series, &rebooted, None, 7), "f1");
    }

    #[test]
    fn a_budget_stops_the_series_unless_it_is_forced() {
        let machines = parse("l");
        for (force, end) in [(false, "l: after 60 s, a budget"), (true, "Rebooting l")] {
            let mut series = confirmed("l", force, &machines);
            assert_eq!(advance(&mut series, &machines, None, 0), "Draining l");
            assert_eq!(advance(&mut series, &machines, Some("a budget"), 59), "Draining a budget");
            assert_eq!(advance(&mut series, &machines, Some("a budget"), 60), end);
        }
    }

    #[test]
    fn a_node_is_needed_for_the_only_current_copy_of_a_volume() {
        let needed = |is_replicated: bool| {
            let replicas = serde_json::json!([{"node": "a", "current": true}, {"node": "b", "current": is_replicated}]);
            let annotations = serde_json::json!({"corten.dev/replication": format!(r#"{{"replicas": {replicas}}}"#)});
            let volume = serde_json::from_value(serde_json::json!({"metadata": {"annotations": annotations}})).unwrap();
            ["a", "b"].map(|node| only_copy(&volume, node).is_some())
        };
        assert_eq!([false, true].map(needed), [[true, false], [false, false]]);
    }
}
