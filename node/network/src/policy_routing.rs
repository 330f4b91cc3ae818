//! Keeps the host's routing rules (`ip rule`) from diverting packets for pods and Services.
//!
//! The cluster's routes are in the main table. VPN clients and hosts with several uplinks have rules that consult
//! another table first, whose default route then wins. Only on such hosts, corten inserts earlier rules that select the
//! main table.
//!
//! With WireGuard, one more rule sends pods' packets for other nodes' own addresses to the overlay's table.

use std::io;

use rustix::io::Errno;

use crate::family::{from_octets, octets};
use crate::netlink::{Batch, Message, Socket, attribute, u32_at};
use crate::overlay::{NODE_MARK, NODE_TABLE};
use crate::routing::{self, ACK, CREATE, ROUTE_PROTOCOL};
use crate::{Config, IpFamily, Overlay, Problem, Range, in_range};

// From linux/fib_rules.h.
const ATTRIBUTE_DESTINATION: u16 = 1;
const ATTRIBUTE_PRIORITY: u16 = 6;
const ATTRIBUTE_MARK: u16 = 10;
const ATTRIBUTE_MARK_MASK: u16 = 16;
const ATTRIBUTE_PROTOCOL: u16 = 21;
const ACTION_LOOKUP: u8 = 1;
const FLAG_INVERT: u32 = 2;
/// Priority of the kernel's own rule for the main table.
const MAIN_PRIORITY: u32 = 32_766;

/// Adds, moves or removes our rules. Writes only differences. Blocks.
pub(crate) fn reconcile(config: &Config) -> Result<(), Problem> {
    let reconcile = |family: &IpFamily| {
        let node_rule = (config.overlay == Overlay::Wireguard).then(|| Rule::for_nodes(*family));
        update(*family, &[config.cluster_range(*family), config.service_range(*family)], node_rule)
    };
    config.families().iter().try_for_each(reconcile).map_err(|error| Problem {
        reason: "RoutingRulesConflict",
        message: format!("the host's routing rules may divert traffic for pods and Services: {error}"),
        remedy: "list them with `ip rule`, and leave a free priority after the rule for the local table".to_owned(),
    })
}

/// Removes our rules.
pub(crate) fn purge(families: &[IpFamily]) -> io::Result<()> {
    families.iter().try_for_each(|family| update(*family, &[], None))
}

fn update(family: IpFamily, ranges: &[Range], node_rule: Option<Rule>) -> io::Result<()> {
    let socket = Socket::route()?;
    let rules = read(&socket, family)?;
    let mut desired: Vec<Rule> =
        ranges.iter().filter_map(|range| plan(&rules, *range).transpose()).collect::<Result<_, _>>()?;
    socket.apply(&[Errno::NOENT], |batch| {
        for rule in desired.iter().filter(|rule| !rules.contains(rule)) {
            let ((network, length), priority) = (rule.to, rule.priority);
            tracing::info!("adding a routing rule: ip rule add to {network}/{length} lookup main priority {priority}");
            rule.write(batch, libc::RTM_NEWRULE, CREATE);
        }
        if let Some(rule) = node_rule.filter(|rule| !rules.contains(rule)) {
            rule.write(batch, libc::RTM_NEWRULE, CREATE);
        }
        desired.extend(node_rule);
        for rule in rules.iter().filter(|rule| rule.is_ours && !desired.contains(rule)) {
            rule.write(batch, libc::RTM_DELRULE, ACK);
        }
    })
}

/// The rule that a range needs, if any. `rules` is in the kernel's order.
fn plan(rules: &[Rule], range: Range) -> io::Result<Option<Rule>> {
    // The local table must stay first: it has the address of the cluster's DNS.
    let local = rules.iter().position(|rule| rule.table == Some(libc::RT_TABLE_LOCAL)).unwrap_or(0);
    let rules = &rules[local..];
    let Some(conflict) = rules.iter().position(|rule| rule.may_divert(range)) else { return Ok(None) };
    if let Some(existing) = rules[..conflict].iter().find(|rule| rule.is_ours && rule.to == range) {
        return Ok(Some(*existing));
    }
    // The kernel places a new rule after existing rules of the same priority.
    let next = rules[conflict].priority;
    let priority = next.checked_sub(1).filter(|priority| *priority >= rules[0].priority);
    let priority = priority.ok_or_else(|| io::Error::other(format!("no rule fits before priority {next}")))?;
    Ok(Some(Rule { priority, to: range, table: Some(libc::RT_TABLE_MAIN), is_inverted: false, is_ours: true }))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Rule {
    priority: u32,
    to: Range,
    /// `None` for other actions than a lookup, such as `unreachable`. Tables above 255 all have one number here.
    table: Option<u8>,
    is_inverted: bool,
    is_ours: bool,
}

impl Rule {
    /// Matches [`NODE_MARK`], before the rules of VPN clients.
    fn for_nodes(family: IpFamily) -> Self {
        Self { priority: 67, to: (family.unspecified(), 0), table: Some(NODE_TABLE), is_inverted: false, is_ours: true }
    }

    /// A rule for the range itself, or for a part of it, is the administrator's decision and does not count.
    fn may_divert(&self, range: Range) -> bool {
        let covers_range = self.is_inverted || (self.to.1 < range.1 && in_range(self.to, range.0));
        let is_standard = matches!(self.table, Some(libc::RT_TABLE_MAIN | libc::RT_TABLE_LOCAL));
        self.priority < MAIN_PRIORITY && covers_range && !is_standard && !self.is_ours
    }

    fn decode(message: &Message) -> Option<Self> {
        let (header, body) = message.body.split_at_checked(12)?;
        let any = IpFamily::from_number(header[0])?.unspecified();
        let network = attribute(body, ATTRIBUTE_DESTINATION).and_then(from_octets).unwrap_or(any);
        Some(Self {
            priority: attribute(body, ATTRIBUTE_PRIORITY).map_or(0, |value| u32_at(value, 0)),
            to: (network, header[1]),
            table: (header[7] == ACTION_LOOKUP).then_some(header[4]),
            is_inverted: u32_at(header, 8) & FLAG_INVERT != 0,
            is_ours: attribute(body, ATTRIBUTE_PROTOCOL) == Some(&[ROUTE_PROTOCOL]),
        })
    }

    /// Encodes one of our rules.
    fn write(&self, batch: &mut Batch, kind: u16, flags: i32) {
        let table = self.table.unwrap_or(libc::RT_TABLE_MAIN);
        let family = IpFamily::of(self.to.0);
        let header = [family as u8, self.to.1, 0, 0, table, 0, 0, ACTION_LOOKUP, 0, 0, 0, 0];
        batch.push(kind, flags, &header, |a| {
            if *self == Self::for_nodes(family) {
                a.number(ATTRIBUTE_MARK, NODE_MARK);
                a.number(ATTRIBUTE_MARK_MASK, NODE_MARK);
            } else {
                a.put(ATTRIBUTE_DESTINATION, &octets(self.to.0));
            }
            a.number(ATTRIBUTE_PRIORITY, self.priority);
            a.put(ATTRIBUTE_PROTOCOL, &[ROUTE_PROTOCOL]);
        });
    }
}

fn read(socket: &Socket, family: IpFamily) -> io::Result<Vec<Rule>> {
    match routing::list(socket, libc::RTM_GETRULE, 12, &[family]) {
        // A kernel without policy routing.
        Err(error) if matches!(error.raw_os_error(), Some(libc::EAFNOSUPPORT | libc::EOPNOTSUPP)) => Ok(Vec::new()),
        messages => Ok(messages?.iter().filter_map(Rule::decode).collect()),
    }
}
