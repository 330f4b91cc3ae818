//! Service rules: nftables DNAT from Services to their endpoints.
//!
//! Each address family has a table, which holds flat maps, one per endpoint count, from address, protocol, port and a random slot to an endpoint. A
//! Service change adds and deletes a few map elements in one transaction.

mod announce;
mod claim;
mod conntrack;
mod encode;
mod hold;
mod host_ports;
pub(crate) mod listeners;
mod local;
mod masquerade;
mod plan;
mod planner;
mod reconcile;
mod reserved;
mod tables;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use corten_client::Key;

pub(crate) use self::conntrack::{Tuple, delete_entries};
pub(crate) use self::encode::RuleConfig;
use self::encode::{STAND_IN, TABLE};
pub(crate) use self::masquerade::MASQUERADE_MARK;
use self::plan::Node;
use self::planner::{Owner, Planner, Update};
pub(crate) use self::reconcile::run;
use self::reserved::Reserved;
use self::tables::Tables;
use crate::host::SERVICE_LINK;
use crate::host_port::HostPorts;
use crate::netlink::{Message, Socket};
use crate::nftables::Transaction;
use crate::service_cache::ServiceCache;
use crate::{Config, IpFamily, Problem, Range, nftables, routing};

const TABLES: [&str; 2] = [STAND_IN, TABLE];

/// Keeps the nftables tables in sync with the service cache.
pub(crate) struct ServiceProxy {
    /// That of IPv4 is the first.
    tables: Vec<FamilyTable>,
    /// The host ports and the DNS port that the planners have.
    host_ports: HostPorts,
    dns_port: Option<u16>,
    /// The addresses and pod CIDRs of the nodes that do not respond.
    unreachable: Vec<Range>,
    /// Kept open: a transaction takes effect within microseconds, but closing the socket that sent it waits for the
    /// kernel to free what the transaction removed, which takes some 14 ms.
    socket: Socket,
    has_set_loopback_targets: bool,
}

impl ServiceProxy {
    /// Changes nothing yet: the rules of an earlier process stay until the first update replaces them.
    pub(crate) fn new(config: &Config) -> io::Result<Self> {
        let table = |family: &IpFamily| FamilyTable {
            node: Node::new(config, *family),
            planner: Planner::new(config.address(*family)),
            ranges: ranges(config, *family),
            is_programmed: false,
        };
        Ok(Self {
            tables: config.families().iter().map(table).collect(),
            host_ports: HostPorts::new(),
            dns_port: None,
            unreachable: Vec::new(),
            socket: Socket::netfilter()?,
            has_set_loopback_targets: false,
        })
    }

    /// Identifies our own changes among the kernel's notifications.
    pub(crate) fn port_id(&self) -> io::Result<u32> {
        self.socket.port_id()
    }

    /// The planner of a family that the cluster has.
    fn planner(&mut self, family: IpFamily) -> &mut Planner {
        &mut self.tables[family.select(0, 1)].planner
    }

    /// Plans these Services again.
    fn set_services(&mut self, cache: &ServiceCache, changed: &BTreeSet<Key>) {
        cache.unreachable().clone_into(&mut self.unreachable);
        for FamilyTable { node, planner, .. } in &mut self.tables {
            for key in changed {
                planner.set_claims(Owner::Service(key.clone()), plan::claims(cache, key, node));
            }
        }
    }

    fn set_host_ports(&mut self, pods: &HostPorts) {
        if *pods == self.host_ports {
            return;
        }
        for FamilyTable { node, planner, .. } in &mut self.tables {
            for uid in self.host_ports.keys().filter(|uid| !pods.contains_key(*uid)) {
                planner.set_claims(Owner::Pod(uid.clone()), Vec::new());
            }
            for (uid, (addresses, ports)) in pods.iter().filter(|(uid, pod)| self.host_ports.get(*uid) != Some(pod)) {
                let claims = addresses.get(node.family).map(|address| host_ports::claims(address, ports));
                planner.set_claims(Owner::Pod(uid.clone()), claims.unwrap_or_default());
            }
        }
        self.host_ports.clone_from(pods);
    }

    fn set_dns_port(&mut self, port: Option<u16>) {
        if std::mem::replace(&mut self.dns_port, port) != port {
            let claims = port.map(|port| plan::dns_claims(self.tables[0].node.dns_address, port));
            self.planner(IpFamily::V4).set_claims(Owner::Dns, claims.unwrap_or_default());
        }
    }

    /// Whether a table depends on the host's listeners, which then have to be polled.
    fn needs_listeners(&self) -> bool {
        self.tables.iter().any(|table| table.planner.needs_listeners())
    }

    /// Makes the next update replace the whole tables.
    fn invalidate(&mut self) {
        self.tables.iter_mut().for_each(|table| table.is_programmed = false);
    }

    /// Writes the planned changes. Blocks, for well under a millisecond if little has changed.
    fn program(&mut self, refresh_listeners: bool) -> io::Result<()> {
        self.tables.iter_mut().try_for_each(|table| table.program(&self.socket, refresh_listeners, &self.unreachable))
    }
}

/// The table of one family.
struct FamilyTable {
    node: Node,
    planner: Planner,
    ranges: RuleConfig,
    /// Whether the kernel's table is known to match the planner's last update.
    is_programmed: bool,
}

impl FamilyTable {
    fn program(&mut self, socket: &Socket, refresh_listeners: bool, unreachable: &[Range]) -> io::Result<()> {
        let family = self.node.family;
        if refresh_listeners || !self.is_programmed {
            let mut addresses = local_addresses(family)?;
            addresses.remove(&self.node.dns_address);
            self.planner.set_addresses(addresses);
        }
        let update = self.planner.update(refresh_listeners, |ports| listeners::listening_on(family, ports));
        for (frontend, owner) in self.planner.take_displaced() {
            tracing::warn!(%frontend, %owner, "the port is in use on this node, and is not forwarded until it is free");
        }
        // After a failure the kernel's state is unknown, and the whole table is replaced.
        let is_updated = std::mem::take(&mut self.is_programmed)
            && self
                .commit(socket, &update)
                .inspect_err(|error| tracing::warn!(%error, "cannot update the service rules; replacing them"))
                .is_ok();
        if !is_updated {
            tracing::debug!("replacing the whole table");
            self.replace(socket, &self.planner.tables())?;
        }
        self.is_programmed = true;
        let Self { planner, ranges, .. } = self;
        if let Err(error) = conntrack::delete_stale(socket, &update, !is_updated, planner, ranges, unreachable) {
            tracing::warn!(%error, "cannot delete stale conntrack entries");
        }
        Ok(())
    }

    fn commit(&self, socket: &Socket, Update { old, new }: &Update) -> io::Result<()> {
        let intermediate = old.intermediate(new);
        commit_changes(socket, old, &intermediate, &self.ranges)?;
        commit_changes(socket, &intermediate, new, &self.ranges)
    }

    /// Replaces the whole table. A packet in flight during the replacement may see neither the old nor the new rules
    /// and would be rejected, so a temporary stand-in table with the same rules covers the gap.
    fn replace(&mut self, socket: &Socket, tables: &Tables) -> io::Result<()> {
        commit_all(socket, &mut self.ranges, |ranges| encode::replace_all(STAND_IN, tables, ranges))?;
        encode::replace_all(TABLE, tables, &self.ranges).commit(socket)?;
        Transaction::deleting(self.node.family, STAND_IN).commit(socket)
    }
}

fn local_addresses(family: IpFamily) -> io::Result<BTreeSet<IpAddr>> {
    Ok(routing::addresses(&Socket::route()?, &[family])?.into_iter().map(|(_, address)| address).collect())
}

/// Whether an nftables message concerns one of our tables.
pub(crate) fn is_about_our_tables(message: &Message) -> bool {
    nftables::is_about(message, &TABLES)
}

/// Checks kernel support by validating a table with one service, without committing it.
pub(crate) fn check_support(cluster: Range) -> io::Result<()> {
    let ranges = RuleConfig {
        cluster,
        services: cluster,
        dns_address: None,
        reserved: Reserved::default(),
        has_socket_match: false,
    };
    let port = crate::HostPort { address: None, protocol: crate::Protocol::Tcp, port: 1, target: 1 };
    let mut planner = Planner::default();
    planner.set_claims(Owner::Pod(String::new()), host_ports::claims(cluster.0, &[port]));
    let tables = planner.update(false, |_| BTreeSet::new()).new;
    encode::replace_all(encode::DRY_RUN, &tables, &ranges).dry_run(&Socket::netfilter()?)
}

/// Describes a failure to write the table.
pub(crate) fn problem(error: &io::Error) -> Problem {
    let remedy = if error.kind() == io::ErrorKind::PermissionDenied {
        "run corten as root, with CAP_NET_ADMIN"
    } else {
        "run `modprobe -a nf_tables nft_chain_nat nft_ct nft_fib_ipv4 nft_masq nft_nat nft_numgen nft_reject_ipv4`, \
         and with dual stack also for nft_fib_ipv6 and nft_reject_ipv6; after a kernel upgrade, reboot first"
    };
    let message = format!("the kernel refuses the nftables rules for Services: {error}");
    Problem { reason: "ServiceRulesRefused", message, remedy: remedy.to_owned() }
}

fn ranges(config: &Config, family: IpFamily) -> RuleConfig {
    RuleConfig {
        cluster: config.cluster_range(family),
        services: config.service_range(family),
        dns_address: family.find([config.dns_address.into()]),
        reserved: Reserved::new(config, family),
        has_socket_match: true,
    }
}

fn commit_changes(socket: &Socket, old: &Tables, new: &Tables, ranges: &RuleConfig) -> io::Result<()> {
    let changes = old.changes_to(new);
    if changes.is_empty() {
        return Ok(());
    }
    let mut transaction = Transaction::new(ranges.family(), TABLE);
    encode::apply(&mut transaction, &changes, new, ranges);
    transaction.commit(socket)
}

/// Creates the tables if they are missing, so that pods have masquerading before the first Service is synced.
/// An existing table gets the current exemptions, so that its rules cannot keep the node from syncing.
pub(crate) fn open(config: &Config) -> io::Result<()> {
    config.families().iter().try_for_each(|family| open_table(ranges(config, *family)))
}

fn open_table(mut ranges: RuleConfig) -> io::Result<()> {
    let skeleton = |ranges: &RuleConfig| {
        let mut transaction = Transaction::new(ranges.family(), TABLE);
        encode::create_skeleton(&mut transaction, ranges);
        transaction
    };
    let socket = Socket::netfilter()?;
    match commit_all(&socket, &mut ranges, skeleton) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            // This fails for a damaged table, which the first sync replaces.
            if let Err(error) = update_exemptions(&socket, &ranges) {
                tracing::warn!(%error, "cannot exempt the cluster's ports from the existing service rules");
            }
            Ok(())
        }
        result => result,
    }
}

fn update_exemptions(socket: &Socket, ranges: &RuleConfig) -> io::Result<()> {
    let commit = |lacks_chain: bool| {
        let mut transaction = Transaction::new(ranges.family(), TABLE);
        if lacks_chain {
            encode::create_reserved_chain(&mut transaction);
        }
        encode::replace_reserved_rules(&mut transaction, ranges);
        transaction.commit(socket)
    };
    match commit(false) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => commit(true),
        result => result,
    }
}

/// Commits a whole table. Retries without the socket expression if the kernel lacks `nft_socket`, as WSL 2's does.
fn commit_all(socket: &Socket, ranges: &mut RuleConfig, table: impl Fn(&RuleConfig) -> Transaction) -> io::Result<()> {
    let commit = |ranges: &RuleConfig| table(ranges).commit(socket);
    match commit(ranges) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && ranges.has_socket_match => {
            tracing::warn!(%error, "the kernel seems to lack nft_socket: Services may shadow listeners on this node");
            ranges.has_socket_match = false;
            commit(ranges)
        }
        result => result,
    }
}

pub(crate) fn has_table(family: IpFamily) -> io::Result<bool> {
    Ok(!nftables::find_tables(&[family], &TABLES)?.is_empty())
}

/// Removes the table, and any stand-in table left by a killed process.
pub(crate) fn remove_tables(families: &[IpFamily]) -> io::Result<()> {
    nftables::delete_tables(families, &TABLES)
}

/// Removes the announcements and all tables.
pub(crate) fn purge() -> io::Result<()> {
    announce::purge()?;
    hold::delete(&Socket::netfilter()?)?;
    remove_tables(&IpFamily::ALL)
}
