//! Lets the traffic of pods and between nodes through the host's firewall.
//!
//! An accept in our table cannot override a drop in another, so the accept rules go into each chain that would drop.
//! Their comments identify them; no other state is kept.

mod accept;
mod firewalld;
mod legacy;
mod model;
mod nft;
mod program;
mod xtables;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use corten_base::try_blocking;
use tokio::sync::watch;

use self::accept::{Accept, Needs};
pub(crate) use self::accept::{NodePort, PeerAccess};
use self::model::{Chains, Condition, Traffic};
use crate::netlink::{Events, Socket};
use crate::nftables::{DELETE_RULE, IP, IP6};
use crate::problems::{Problems, Source};
use crate::{Config, IpFamily, Problem, Range};

/// iptables-legacy has no change notifications.
const LEGACY_POLL: Duration = Duration::from_secs(1);
const MIN_RETRY: Duration = Duration::from_millis(250);
const MAX_RETRY: Duration = Duration::from_secs(8);

/// Connects the firewall loop with the connectivity probe and the overlay.
#[derive(Default)]
pub(crate) struct Signals {
    /// Changes after each successful reconcile.
    pub(crate) reconciled: watch::Sender<()>,
    /// Set once the probe could not reach DNS or the API server. The cause is usually a deny rule that the model cannot
    /// evaluate, such as one for a port.
    pub(crate) services_blocked: watch::Sender<bool>,
    /// `None` until the nodes are known. The rules for them stay as they are meanwhile.
    pub(crate) peers: watch::Sender<Option<Arc<PeerAccess>>>,
}

/// Reconciles now and after every change of the firewall. Returns only if it cannot subscribe to changes.
pub(crate) async fn run(config: &Config, services_port: u32, signals: &Signals, problems: &Problems) -> io::Result<()> {
    let (families, manage) = (config.families(), config.manage_firewall);
    let (socket, mut events) = (Arc::new(Socket::netfilter()?), Events::nftables(services_port)?);
    if !manage && let Err(error) = try_blocking(purge).await {
        tracing::warn!(%error, "cannot remove the firewall rules of an earlier run");
    }
    let (mut retry, mut services_blocked) = (MIN_RETRY, signals.services_blocked.subscribe());
    let mut peers = signals.peers.subscribe();
    loop {
        let needs = Needs { pods: config.cluster_ranges.clone(), peers: peers.borrow_and_update().clone() };
        if manage && *services_blocked.borrow_and_update() {
            let socket = Arc::clone(&socket);
            // The probe reports the consequence.
            if let Err(error) = try_blocking(move || allow_services(&socket)).await {
                tracing::warn!(%error, "cannot add the firewall rule for DNS and the API server");
            }
        }
        let (socket, legacy_before) = (Arc::clone(&socket), read_legacy(families).await);
        let result =
            try_blocking(move || if manage { repair(&socket, &needs) } else { inspect(&socket, &needs, false) }).await;
        let failed = result.as_ref().map_or(true, |found| manage && !found.is_empty());
        // A first failure is usually a race with a firewall that is still loading.
        if !failed || retry > MIN_RETRY {
            problems.report(Source::Firewall, result.unwrap_or_else(|error| vec![unreadable(&error)]));
        }
        if failed {
            tokio::time::sleep(retry).await;
            retry = MAX_RETRY.min(retry * 2);
            continue;
        }
        retry = MIN_RETRY;
        signals.reconciled.send_replace(());
        tokio::select! {
            _ = services_blocked.changed() => {}
            _ = peers.changed() => {}
            // Tables, chains and rules; not the set elements that tools such as fail2ban keep changing.
            () = events.changed(|message| message.kind <= DELETE_RULE) => {}
            () = legacy_changed(families, legacy_before) => {}
        }
    }
}

async fn read_legacy(families: &'static [IpFamily]) -> Vec<Table> {
    try_blocking(|| legacy::read(families)).await.unwrap_or_default()
}

async fn legacy_changed(families: &'static [IpFamily], before: Vec<Table>) {
    loop {
        tokio::time::sleep(LEGACY_POLL).await;
        if families.iter().any(|family| legacy::is_in_use(*family)) && read_legacy(families).await != before {
            return;
        }
    }
}

/// Reports the tables that block pods and would not be repaired. Changes nothing.
pub(crate) fn diagnose(pods: Vec<Range>, manage: bool) -> Vec<Problem> {
    Socket::netfilter()
        .and_then(|socket| inspect(&socket, &Needs { pods, peers: None }, manage))
        .unwrap_or_else(|error| vec![unreadable(&error)])
}

/// Removes every rule that was added. Idempotent.
pub(crate) fn purge() -> io::Result<()> {
    let socket = Socket::netfilter()?;
    for table in read(&socket, &IpFamily::ALL)? {
        if table.backend == Backend::Locked {
            let mut conditions = table.chains.values().flat_map(|chain| &chain.rules).flat_map(|rule| &rule.conditions);
            if table.is_firewalld() && conditions.any(|(condition, _)| matches!(condition, Condition::PodLink(_))) {
                firewalld::untrust()?;
            }
            if table.is_firewalld() {
                firewalld::sync_peers(&table.chains, &PeerAccess::default(), &[])?;
            }
            continue;
        }
        for (name, chain) in &table.chains {
            if chain.rules.iter().any(|rule| Accept::from_rule(rule).is_some()) {
                table.write(&socket, name, &[])?;
            }
        }
    }
    Ok(())
}

fn inspect(socket: &Socket, needs: &Needs, manage: bool) -> io::Result<Vec<Problem>> {
    let tables = read(socket, &needs.families())?;
    let problems = tables.iter().filter(|table| table.blocks(needs)).filter_map(|table| {
        let why = if manage {
            table.check_writable().err()?.to_string()
        } else {
            "--disable-firewall-rules is set".to_owned()
        };
        Some(table.problem(needs, &why))
    });
    Ok(problems.collect())
}

fn repair(socket: &Socket, needs: &Needs) -> io::Result<Vec<Problem>> {
    let (mut problems, mut changed) = (Vec::new(), false);
    for table in read(socket, &needs.families())? {
        match table.allow(socket, needs) {
            Ok(wrote) => changed |= wrote,
            Err(error) if table.blocks(needs) => {
                problems.push(table.problem(needs, &format!("adding rules failed: {error}")));
            }
            Err(error) => problems.push(Problem {
                reason: "FirewallBlocksNodes",
                message: format!("cannot update the rules for other nodes in table {}: {error}", table.label()),
                remedy: "open the overlay and kubelet ports to the other nodes, and set --disable-firewall-rules"
                    .to_owned(),
            }),
        }
    }
    if changed && problems.is_empty() {
        let blocking = read(socket, &needs.families())?.into_iter().filter(|table| table.blocks(needs));
        problems.extend(blocking.map(|table| table.problem(needs, "the added rules had no effect")));
    }
    Ok(problems)
}

/// Puts the rule for DNS and the API server first in every input chain that can deny a packet.
fn allow_services(socket: &Socket) -> io::Result<()> {
    for table in read(socket, &[IpFamily::V4])?.iter().filter(|table| table.backend != Backend::Locked) {
        for (name, chain) in table.chains.iter().filter(|(_, chain)| model::can_deny(&table.chains, chain)) {
            if let Some(rules) = Accept::plan_services(chain) {
                table.write(socket, name, &rules)?;
                log_added(&table.command(name, &rules[0].1));
            }
        }
    }
    Ok(())
}

fn log_added(command: &str) {
    tracing::info!("added a firewall rule for pod traffic: {command}");
}

/// The names of other programs' tables that have any rules or drop policies.
pub(crate) fn foreign_tables(families: &[IpFamily]) -> io::Result<Vec<String>> {
    let is_active = |chain: &model::Chain| chain.drops_by_default || !chain.rules.is_empty();
    let tables = read(&Socket::netfilter()?, families)?;
    Ok(tables.iter().filter(|table| table.chains.values().any(is_active)).map(Table::label).collect())
}

fn read(socket: &Socket, families: &[IpFamily]) -> io::Result<Vec<Table>> {
    Ok(nft::read(socket, families)?.into_iter().chain(legacy::read(families)?).collect())
}

fn unreadable(error: &io::Error) -> Problem {
    Problem {
        reason: "FirewallUnreadable",
        message: format!("cannot read the host's firewall rules: {error}"),
        remedy: "run corten as root, with CAP_NET_ADMIN and CAP_NET_RAW".to_owned(),
    }
}

/// A firewall table of another program.
#[derive(Debug, PartialEq, Eq)]
struct Table {
    backend: Backend,
    family: u8,
    name: String,
    chains: Chains,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Backend {
    Nftables,
    IptablesNft,
    Legacy,
    /// An nftables table that only its owner can change.
    Locked,
}

impl Table {
    /// The chains that block pods, each with the rules that would unblock them. The ports of nodes are left out: the
    /// model cannot tell whether the administrator has opened them.
    fn missing(&self, needs: &Needs) -> impl Iterator<Item = (&str, Vec<Accept>)> {
        let needs = needs.of_table(self.family);
        self.chains.iter().filter_map(move |(name, chain)| {
            let rules = [Traffic::Links, Traffic::Routed]
                .into_iter()
                .filter(|traffic| needs.blocked_at(&self.chains, chain, *traffic).is_some())
                .flat_map(|traffic| needs.rules(chain, traffic).unwrap_or_default());
            Some((name.as_str(), rules.collect::<Vec<_>>())).filter(|(_, rules)| !rules.is_empty())
        })
    }

    fn blocks(&self, needs: &Needs) -> bool {
        self.missing(needs).next().is_some()
    }

    fn is_firewalld(&self) -> bool {
        self.name == firewalld::TABLE
    }

    fn check_writable(&self) -> io::Result<()> {
        match self.backend {
            Backend::Nftables | Backend::IptablesNft => Ok(()),
            Backend::Legacy => legacy::restore_program(self).map(drop),
            Backend::Locked if self.is_firewalld() => firewalld::client().map(drop),
            Backend::Locked => Err(io::Error::other("the table is locked by the program that created it")),
        }
    }

    /// Adds the missing rules and removes those for former nodes. Returns whether it changed anything.
    fn allow(&self, socket: &Socket, needs: &Needs) -> io::Result<bool> {
        if self.backend == Backend::Locked {
            return self.allow_locked(needs);
        }
        let needs = needs.of_table(self.family);
        let mut changed = false;
        for (name, chain) in &self.chains {
            let Some(rules) = needs.plan(&self.chains, chain) else { continue };
            self.write(socket, name, &rules)?;
            let present: BTreeSet<&str> = chain.rules.iter().map(|rule| rule.comment.as_str()).collect();
            let added = rules.iter().filter(|(_, accept)| !present.contains(accept.comment().as_str()));
            added.for_each(|(_, accept)| log_added(&self.command(name, accept)));
            changed = true;
        }
        Ok(changed)
    }

    fn allow_locked(&self, needs: &Needs) -> io::Result<bool> {
        if self.blocks(needs) {
            self.check_writable()?;
        }
        if !self.is_firewalld() {
            return Ok(false);
        }
        let blocks_links = self.blocks(&Needs { pods: needs.pods.clone(), peers: None });
        if blocks_links {
            firewalld::trust()?;
            log_added(&firewalld::command(false));
        }
        if let Some(peers) = &needs.peers {
            firewalld::sync_peers(&self.chains, peers, needs.routed())?;
        }
        Ok(self.blocks(needs))
    }

    fn write(&self, socket: &Socket, chain: &str, rules: &[(usize, Accept)]) -> io::Result<()> {
        match self.backend {
            Backend::Legacy => legacy::write(self, chain, rules),
            _ => nft::write(socket, self, chain, rules),
        }
    }

    /// The shell command that adds a rule.
    fn command(&self, chain: &str, accept: &Accept) -> String {
        let table = if self.name == "filter" { String::new() } else { format!(" -t {}", self.name) };
        match self.backend {
            Backend::Legacy => format!("{}-legacy -I {chain} {}", self.program(), accept.iptables()),
            Backend::IptablesNft => format!("{}{table} -I {chain} {}", self.program(), accept.iptables()),
            Backend::Nftables | Backend::Locked => {
                let script = format!("insert rule {} {chain} {}", self.label(), accept.nft());
                format!("nft '{}'", script.replace('\'', r"'\''"))
            }
        }
    }

    fn program(&self) -> &'static str {
        if self.family == IP6 { "ip6tables" } else { "iptables" }
    }

    fn label(&self) -> String {
        match (self.backend, self.family) {
            (Backend::Legacy, _) => format!("{} of {}-legacy", self.name, self.program()),
            (_, IP) => format!("ip {}", self.name),
            (_, IP6) => format!("ip6 {}", self.name),
            _ => format!("inet {}", self.name),
        }
    }

    fn problem(&self, needs: &Needs, why: &str) -> Problem {
        let chains: Vec<&str> = self.missing(needs).map(|(chain, _)| chain).collect();
        let commands =
            self.missing(needs).flat_map(|(chain, rules)| rules.into_iter().map(|accept| self.command(chain, &accept)));
        let source: String = needs.routed().iter().map(|range| firewalld::source_command(*range) + "; ").collect();
        let commands = commands.collect::<Vec<_>>().join("; ");
        Problem {
            reason: "FirewallBlocksPods",
            message: format!(
                "the firewall drops pod traffic in table {} ({}), and {why}",
                self.label(),
                chains.join(", ")
            ),
            remedy: match self.backend {
                _ if self.is_firewalld() => format!("run: {}; {source}firewall-cmd --reload", firewalld::command(true)),
                Backend::Locked => format!("configure that program with the equivalent of: {commands}"),
                _ => format!("add these rules, also to the firewall's saved configuration: {commands}"),
            },
        }
    }
}
