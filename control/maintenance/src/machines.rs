//! The cluster's machines and their health, as this server sees them.

use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::Node;
use corten_api::node_state::is_up;
use corten_health::Health;
use corten_server::{CONTROLLERS_LEASE, ServerContext};
use corten_why::ServerFault;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Every node's stream asks, and each answer takes a request to every server.
const MAX_AGE: Duration = Duration::from_millis(300);

/// A server or a worker.
#[derive(Clone, Debug, Default)]
pub(crate) struct Machine {
    pub(crate) name: String,
    pub(crate) role: Role,
    /// Why it does not work, if it does not.
    pub(crate) fault: Option<String>,
    /// As a release names it.
    pub(crate) architecture: String,
    /// The version of its built-in runtime, which is that of its binary.
    pub(crate) version: Option<String>,
    pub(crate) boot_id: String,
}

/// In the order of an upgrade.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    Follower,
    Leader,
    #[default]
    Worker,
}

impl Machine {
    pub(crate) fn is_server(&self) -> bool {
        self.role != Role::Worker
    }

    pub(crate) fn is_online(&self) -> bool {
        self.fault.is_none()
    }

    /// Returns a sentence such as `server a is not Ready`, if it has a fault.
    pub(crate) fn describe_fault(&self) -> Option<String> {
        let kind = if self.is_server() { "server" } else { "worker" };
        self.fault.as_ref().map(|fault| format!("{kind} {} {fault}", self.name))
    }
}

/// Observes the machines, and keeps the last result.
pub(crate) struct Machines {
    cx: Arc<ServerContext>,
    health: Arc<Health>,
    last: Mutex<Option<(Instant, Arc<[Machine]>)>>,
}

impl Machines {
    pub(crate) fn new(cx: &Arc<ServerContext>, health: &Arc<Health>) -> Self {
        Self { cx: Arc::clone(cx), health: Arc::clone(health), last: Mutex::default() }
    }

    /// Returns the machines by role and name.
    pub(crate) async fn current(&self) -> Arc<[Machine]> {
        self.since(Instant::now()).await
    }

    /// Like [`Self::current`], but slightly stale.
    pub(crate) async fn recent(&self) -> Arc<[Machine]> {
        self.since(Instant::now() - MAX_AGE).await
    }

    async fn since(&self, oldest: Instant) -> Arc<[Machine]> {
        let mut last = self.last.lock().await;
        if let Some((_, machines)) = last.as_ref().filter(|(time, _)| *time >= oldest) {
            return Arc::clone(machines);
        }
        let machines: Arc<[Machine]> = observe(&self.cx, &self.health).await.into();
        *last = Some((Instant::now(), Arc::clone(&machines)));
        machines
    }
}

async fn observe(cx: &ServerContext, health: &Health) -> Vec<Machine> {
    cx.nodes.synced().await;
    let servers = health.servers().await;
    let leader = cx.lease_holder(CONTROLLERS_LEASE);
    let mut machines = Vec::from_iter(cx.nodes.list().iter().map(|node| of_node(node)));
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
pub(crate) fn parse(names: &str) -> Vec<Machine> {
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
