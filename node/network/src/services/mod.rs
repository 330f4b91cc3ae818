//! Service rules: nftables DNAT from Services to their endpoints.
//!
//! The table holds flat maps, one per endpoint count, from address, protocol, port and a random slot to an endpoint. A
//! Service change adds and deletes a few map elements in one transaction.

mod conntrack;
mod encode;
pub(crate) mod host_ports;
pub(crate) mod listeners;
mod local;
mod plan;
mod reconcile;
mod tables;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};

pub(crate) use self::encode::RuleConfig;
use self::encode::{STAND_IN, TABLE, Table};
use self::host_ports::HostPorts;
use self::listeners::Listeners;
use self::plan::Node;
pub(crate) use self::reconcile::run;
use self::tables::Tables;
use crate::netlink::{Batch, Message, Socket};
use crate::service_cache::ServiceCache;
use crate::{Config, Problem, Range, nftables};

/// Keeps the nftables table in sync with the service cache.
pub(crate) struct ServiceProxy {
    node: Node,
    node_ip: IpAddr,
    ranges: RuleConfig,
    /// Kept open: a transaction takes effect within microseconds, but closing the socket that sent it waits for the
    /// kernel to free what the transaction removed, which takes some 14 ms.
    socket: Socket,
    /// The contents of the kernel's table, if they are known.
    programmed: Option<Tables>,
}

impl ServiceProxy {
    /// Changes nothing yet: the rules of an earlier process stay until the first update replaces them.
    pub(crate) fn new(config: &Config) -> io::Result<Self> {
        let node = Node { name: config.node_name.clone(), dns_address: config.dns_address };
        Ok(Self {
            node,
            node_ip: config.node_ip,
            ranges: ranges(config),
            socket: Socket::netfilter()?,
            programmed: None,
        })
    }

    /// Identifies our own changes among the kernel's notifications.
    pub(crate) fn port_id(&self) -> io::Result<u32> {
        self.socket.port_id()
    }

    /// The desired contents of the table, and the host listeners that they depend on.
    pub(crate) fn plan(&self, cache: &ServiceCache, pods: &HostPorts, dns_port: Option<u16>) -> (Tables, Listeners) {
        let mut tables = plan::plan(cache, &self.node);
        if let Some(port) = dns_port {
            plan::redirect_dns(&mut tables, self.node.dns_address, port);
        }
        host_ports::add(&mut tables, pods);
        let balancers = match self.node_ip {
            IpAddr::V4(address) => local::balancers(cache, address),
            IpAddr::V6(_) => BTreeSet::new(),
        };
        let listeners = Listeners::find(local::ports(&tables, &balancers));
        local::add(&mut tables, &balancers, &listeners.found);
        (tables, listeners)
    }

    /// Makes the next update replace the whole table.
    pub(crate) fn invalidate(&mut self) {
        self.programmed = None;
    }

    /// Writes the table. Blocks, for well under a millisecond if little has changed.
    pub(crate) fn program(&mut self, tables: Tables) -> io::Result<()> {
        // After a failure the kernel's state is unknown, and the whole table is replaced.
        let old = self.programmed.take().filter(|old| {
            let intermediate = old.intermediate(&tables);
            commit_changes(&self.socket, old, &intermediate, &self.ranges)
                .and_then(|()| commit_changes(&self.socket, &intermediate, &tables, &self.ranges))
                .inspect_err(|error| tracing::warn!(%error, "cannot update the service rules; replacing them"))
                .is_ok()
        });
        if old.is_none() {
            self.replace(&tables)?;
        }
        if let Err(error) = conntrack::delete_stale(&self.socket, old.as_ref(), &tables, &self.ranges) {
            tracing::warn!(%error, "cannot delete stale UDP conntrack entries");
        }
        self.programmed = Some(tables);
        Ok(())
    }

    /// The endpoints that the table makes reachable through a loopback address.
    pub(crate) fn loopback_targets(&self) -> BTreeSet<Ipv4Addr> {
        self.programmed.as_ref().map(local::loopback_targets).unwrap_or_default()
    }

    /// Replaces the whole table. A packet in flight during the replacement may see neither the old nor the new rules
    /// and would be rejected, so a temporary stand-in table with the same rules covers the gap.
    fn replace(&mut self, tables: &Tables) -> io::Result<()> {
        commit_all(&self.socket, &mut self.ranges, |ranges| encode::replace_all(STAND_IN, tables, ranges))?;
        self.socket.commit(&encode::replace_all(TABLE, tables, &self.ranges))?;
        delete(&self.socket, STAND_IN)
    }
}

/// Whether an nftables message concerns one of our tables.
pub(crate) fn is_about_our_tables(message: &Message) -> bool {
    let (family, name) = nftables::table_of(message);
    family == nftables::IP && [TABLE.name, STAND_IN.name].contains(&name.as_str())
}

/// Checks kernel support by validating a table with one service, without committing it.
pub(crate) fn check_support(cluster: Range) -> io::Result<()> {
    let ranges = RuleConfig { cluster, services: cluster, dns_address: cluster.0, has_socket_match: false };
    let port = crate::HostPort { address: None, protocol: crate::Protocol::Tcp, port: 1, target: 1 };
    let mut tables = Tables::default();
    host_ports::add(&mut tables, &HostPorts::from([(String::new(), (cluster.0, vec![port]))]));
    let mut transaction = encode::Transaction::new(encode::DRY_RUN);
    transaction.create_skeleton(&ranges);
    transaction.apply(&Tables::default().changes_to(&tables), &tables, &ranges);
    Socket::netfilter()?.commit(&transaction.dry_run())
}

/// Describes a failure to write the table.
pub(crate) fn problem(error: &io::Error) -> Problem {
    let remedy = if error.kind() == io::ErrorKind::PermissionDenied {
        "run corten as root, with CAP_NET_ADMIN"
    } else {
        "run `modprobe -a nf_tables nft_chain_nat nft_ct nft_fib_ipv4 nft_masq nft_nat nft_numgen nft_reject_ipv4`; \
         after a kernel upgrade, reboot first"
    };
    let message = format!("the kernel refuses the nftables rules for Services: {error}");
    Problem { reason: "ServiceRulesRefused", message, remedy: remedy.to_owned() }
}

fn ranges(config: &Config) -> RuleConfig {
    RuleConfig {
        cluster: config.cluster_range,
        services: config.service_range,
        dns_address: config.dns_address,
        has_socket_match: true,
    }
}

fn commit_changes(socket: &Socket, old: &Tables, new: &Tables, ranges: &RuleConfig) -> io::Result<()> {
    let changes = old.changes_to(new);
    if changes.is_empty() {
        return Ok(());
    }
    let mut transaction = encode::Transaction::new(TABLE);
    transaction.apply(&changes, new, ranges);
    socket.commit(&transaction.finish())
}

/// Creates the table if it is missing, so that pods have masquerading before the first Service is synced.
pub(crate) fn open(config: &Config) -> io::Result<()> {
    let skeleton = |ranges: &RuleConfig| {
        let mut transaction = encode::Transaction::new(TABLE);
        transaction.create_skeleton(ranges);
        transaction.finish()
    };
    match commit_all(&Socket::netfilter()?, &mut ranges(config), skeleton) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Commits a whole table. Retries without the socket expression if the kernel lacks `nft_socket`, as WSL 2's does.
fn commit_all(socket: &Socket, ranges: &mut RuleConfig, table: impl Fn(&RuleConfig) -> Batch) -> io::Result<()> {
    let commit = |ranges: &RuleConfig| socket.commit(&table(ranges));
    match commit(ranges) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && ranges.has_socket_match => {
            tracing::warn!(%error, "the kernel seems to lack nft_socket: Services may shadow listeners on this node");
            ranges.has_socket_match = false;
            commit(ranges)
        }
        result => result,
    }
}

/// Removes the table, and any stand-in table left by a killed process.
pub(crate) fn purge() -> io::Result<()> {
    let socket = Socket::netfilter()?;
    delete(&socket, STAND_IN)?;
    delete(&socket, TABLE)
}

fn delete(socket: &Socket, table: Table) -> io::Result<()> {
    let mut transaction = encode::Transaction::new(table);
    transaction.delete_table();
    socket.commit(&transaction.finish())
}
