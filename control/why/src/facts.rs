//! Cluster state that is not in API objects.

use std::collections::BTreeMap;

use corten_admin_api::alerts::{ClientCertificate, TargetStatus};
use corten_admin_api::ca_rotation::Stage;
use corten_admin_api::problem::Problem;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The cluster as one server sees it.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// All servers.
    pub servers: Vec<Server>,
    /// Whether the data is in an external etcd, so that the servers need no majority.
    pub has_external_etcd: bool,
    /// By node, the seconds since its last heartbeat.
    pub silences: BTreeMap<String, u64>,
    /// By node, the seconds by which its clock is ahead of most others.
    pub clock_offsets: BTreeMap<String, i64>,
    /// The stage and the start of an unfinished rotation of the CA.
    pub ca_rotation: Option<(Stage, Timestamp)>,
    /// The problem of an unfinished upgrade.
    pub upgrade: Option<Problem>,
    /// The problems of the backups.
    pub backups: Vec<Problem>,
    /// The client certificates that need to be replaced.
    pub client_certificates: Vec<ClientCertificate>,
    /// The users whose last kubeconfig expires soon, with that time.
    pub expiring_users: Vec<(String, Timestamp)>,
    /// The images in use that only one machine has, with that machine.
    pub single_images: Vec<(String, String)>,
    /// The targets of alerts.
    pub alert_targets: Vec<TargetStatus>,
}

/// A server.
#[derive(Clone, Debug)]
pub struct Server {
    /// The name of its node.
    pub name: String,
    /// False while it joins.
    pub is_voter: bool,
    /// Why it does not count, if it does not.
    pub fault: Option<ServerFault>,
}

/// The reason for which a server is unavailable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerFault {
    /// It does not respond, with this error.
    Unreachable(String),
    /// Its store has no space.
    DiskFull,
    /// It responds, but cannot use the store.
    Disconnected,
    /// It leads, and the others hear it, but their requests do not reach it.
    UnreachableLeader,
    /// It lacks this many revisions, some of them for many seconds.
    Lagging(u64),
}

/// How many servers may fail.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Redundancy {
    /// The number of servers, without those that are joining.
    pub servers: usize,
    /// Those that work.
    pub available: usize,
    /// How many more may fail before the API does.
    pub tolerated_failures: usize,
}

impl Redundancy {
    /// Applies the rule of the majority, unless an external etcd has the data.
    #[must_use]
    pub fn new(servers: usize, available: usize, has_external_etcd: bool) -> Self {
        let needed = if has_external_etcd { 1 } else { servers / 2 + 1 };
        Self { servers, available, tolerated_failures: available.saturating_sub(needed) }
    }
}

impl std::fmt::Display for Redundancy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {} available; ", self.available, self.servers)?;
        match self.tolerated_failures {
            0 => write!(f, "no failure is tolerated"),
            1 => write!(f, "1 failure is tolerated"),
            count => write!(f, "{count} failures are tolerated"),
        }
    }
}

impl Facts {
    pub(crate) fn redundancy(&self) -> Redundancy {
        let voters = || self.servers.iter().filter(|server| server.is_voter);
        let available = voters().filter(|server| server.fault.is_none()).count();
        Redundancy::new(voters().count(), available, self.has_external_etcd)
    }

    pub(crate) fn server(&self, name: &str) -> Option<&Server> {
        self.servers.iter().find(|server| server.name == name)
    }
}
