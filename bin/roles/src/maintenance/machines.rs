//! The cluster's machines and their health, as this server sees them.

use std::sync::Arc;
use std::time::Duration;

use corten_api::Typed;
use corten_api::api::coordination::v1::Lease;
use corten_api::api::core::v1::Node;
use corten_client::Informer;
use corten_why::ServerFault;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::health::Health;
use crate::node::peers::is_up;

/// Every node's stream asks, and each answer takes a request to every server.
const MAX_AGE: Duration = Duration::from_millis(300);
const LEADER_LEASE: &str = "/registry/leases/kube-system/kube-controller-manager";

/// A server or a worker.
#[derive(Clone, Debug, Default)]
pub(super) struct Machine {
    pub(super) name: String,
    pub(super) role: Role,
    /// Why it does not work, if it does not.
    pub(super) fault: Option<String>,
    /// As a release names it.
    pub(super) architecture: String,
    /// The version of its built-in runtime, which is that of its binary.
    pub(super) version: Option<String>,
    pub(super) boot_id: String,
}

/// In the order of an upgrade.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    Follower,
    Leader,
    #[default]
    Worker,
}

impl Machine {
    pub(super) fn is_server(&self) -> bool {
        self.role != Role::Worker
    }

    pub(super) fn is_online(&self) -> bool {
        self.fault.is_none()
    }

    /// Returns a sentence such as `server a is not Ready`, if it has a fault.
    pub(super) fn describe_fault(&self) -> Option<String> {
        let kind = if self.is_server() { "server" } else { "worker" };
        self.fault.as_ref().map(|fault| format!("{kind} {} {fault}", self.name))
    }
}

/// The last observation.
#[derive(Default)]
pub(super) struct Machines(Mutex<Option<(Instant, Arc<[Machine]>)>>);

impl Machines {
    /// Returns the machines by role and name.
    pub(super) async fn current(&self, health: &Health, nodes: &Informer<Node>) -> Arc<[Machine]> {
        self.since(Instant::now(), health, nodes).await
    }

    /// Like [`Self::current`], but slightly stale.
    pub(super) async fn recent(&self, health: &Health, nodes: &Informer<Node>) -> Arc<[Machine]> {
        self.since(Instant::now() - MAX_AGE, health, nodes).await
    }

    async fn since(&self, oldest: Instant, health: &Health, nodes: &Informer<Node>) -> Arc<[Machine]> {
        let mut last = self.0.lock().await;
        if let Some((_, machines)) = last.as_ref().filter(|(time, _)| *time >= oldest) {
            return Arc::clone(machines);
        }
        let machines: Arc<[Machine]> = observe(health, nodes).await.into();
        *last = Some((Instant::now(), Arc::clone(&machines)));
        machines
    }
}

async fn observe(health: &Health, nodes: &Informer<Node>) -> Vec<Machine> {
    nodes.synced().await;
    let servers = health.servers().await;
    let lease = health.store.snapshot().get(LEADER_LEASE.as_bytes()).map(|entry| Lease::from_json(&entry.value));
    let leader = lease.and_then(|lease| lease.ok()?.spec?.holder_identity);
    let mut machines = Vec::from_iter(nodes.list().iter().map(|node| of_node(node)));
    for server in servers {
        let index = machines.iter().position(|machine| machine.name == server.name);
        let unregistered = || Machine { fault: Some("has no Node".to_owned()), ..Machine::default() };
        let machine = index.map_or_else(unregistered, |index| machines.swap_remove(index));
        let joining = (!server.is_voter).then(|| "is still joining".to_owned());
        machines.push(Machine {
            role: if leader.as_ref() == Some(&server.name) { Role::Leader } else { Role::Follower },
            fault: server.fault.map(describe).or(joining).or(machine.fault),
            name: server.name,
            ..machine
        });
    }
    machines.sort_by(|a, b| (a.role, &a.name).cmp(&(b.role, &b.name)));
    machines
}

fn of_node(node: &Node) -> Machine {
    let info = node.status.as_ref().and_then(|status| status.node_info.clone()).unwrap_or_default();
    Machine {
        name: node.metadata.name.clone().unwrap_or_default(),
        role: Role::Worker,
        fault: (!is_up(node)).then(|| "is not Ready".to_owned()),
        architecture: info.architecture.replace("amd64", "x86_64").replace("arm64", "aarch64"),
        version: info.container_runtime_version.strip_prefix("corten://").map(str::to_owned),
        boot_id: info.boot_id,
    }
}

fn describe(fault: ServerFault) -> String {
    match fault {
        ServerFault::Unreachable(_) | ServerFault::UnreachableLeader => "is unreachable",
        ServerFault::DiskFull => "has a full disk",
        ServerFault::Disconnected => "cannot use the store",
        ServerFault::Lagging(_) => "lags behind the others",
    }
    .to_owned()
}

/// Returns machines from names such as `f1 l1 w1`: followers, the leader and workers. A final `!` marks one as offline.
#[cfg(test)]
pub(super) fn parse(names: &str) -> Vec<Machine> {
    let machine = |name: &str| Machine {
        name: name.trim_end_matches('!').to_owned(),
        role: match &name[..1] {
            "f" => Role::Follower,
            "l" => Role::Leader,
            _ => Role::Worker,
        },
        fault: name.ends_with('!').then(|| "is not Ready".to_owned()),
        architecture: "x86_64".to_owned(),
        version: None,
        boot_id: "first".to_owned(),
    };
    names.split(' ').map(machine).collect()
}
