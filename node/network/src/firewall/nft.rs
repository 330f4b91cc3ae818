//! Other programs' nftables tables, including those of iptables-nft, read and changed over netlink.

use std::io;

use super::accept::{Accept, Connections, NodePort, Selector};
use super::model::{Action, Chain, Chains, Condition, DNAT, ESTABLISHED, Hook, RELATED, Rule, Side};
use super::{Backend, Table, xtables};
use crate::IpFamily;
use crate::links::PREFIX;
use crate::netlink::{Message, Socket, attribute, attributes, text, u32_at};
use crate::nftables::expressions::{self, Meta, REGISTER, STATUS_DNAT, Verdict};
use crate::nftables::{self, DELETE_RULE, GET_CHAIN, GET_RULE, GET_TABLE, INET, IP, IP6, NEW_RULE};

/// Reads the foreign tables that see packets of these families.
pub(super) fn read(socket: &Socket, families: &[IpFamily]) -> io::Result<Vec<Table>> {
    const DORMANT: u32 = 1;
    const OWNED: u32 = 2;
    let mut tables = Vec::new();
    for message in socket.list(GET_TABLE, &[0; 4])? {
        let ((family, name), flags) = (nftables::table_of(&message), number(nftables::body(&message), 2));
        let backend = match (family, name.as_str()) {
            _ if flags & OWNED != 0 => Backend::Locked,
            (IP | IP6, "filter" | "mangle" | "raw" | "security") => Backend::IptablesNft,
            _ => Backend::Nftables,
        };
        let is_ours = name == PREFIX || name.strip_prefix(PREFIX).is_some_and(|rest| rest.starts_with('-'));
        let is_seen = family == INET || families.iter().any(|it| *it as u8 == family);
        if is_seen && flags & DORMANT == 0 && !is_ours {
            tables.push(Table { backend, family, name, chains: Chains::new() });
        }
    }
    if tables.is_empty() {
        return Ok(tables);
    }
    for message in socket.list(GET_CHAIN, &[0; 4])? {
        let (Some(table), body) = (find(&mut tables, &message), nftables::body(&message)) else { continue };
        let hook = [Hook::Input, Hook::Forward, Hook::Output]
            .into_iter()
            .find(|hook| *hook as u32 == number(bytes(body, 4), 1));
        let (name, hook) = (text(bytes(body, 3)), hook.filter(|_| text(bytes(body, 7)) != "nat"));
        if table.backend == Backend::IptablesNft && hook.is_some() && name != name.to_uppercase() {
            table.backend = Backend::Nftables;
        }
        let drops_by_default = attribute(body, 5) == Some(&libc::NF_DROP.to_be_bytes());
        table.chains.insert(name, Chain { hook, drops_by_default, rules: Vec::new() });
    }
    for message in socket.list(GET_RULE, &[0; 4])? {
        let (Some(table), body) = (find(&mut tables, &message), nftables::body(&message)) else { continue };
        // iptables never writes this expression, so the table only has an iptables name.
        if table.backend == Backend::IptablesNft && expressions_of(body).any(|(name, _)| name == "ct") {
            table.backend = Backend::Nftables;
        }
        let family = IpFamily::from_number(table.family).unwrap_or_default();
        if let Some(chain) = table.chains.get_mut(&text(bytes(body, 2))) {
            chain.rules.push(read_rule(body, family));
        }
    }
    Ok(tables)
}

/// Replaces our rules in a chain, in one transaction.
pub(super) fn write(socket: &Socket, table: &Table, name: &str, rules: &[(usize, Accept)]) -> io::Result<()> {
    let (mut batch, id, existing) = (nftables::begin(), (table.family, &*table.name), &table.chains[name].rules);
    for (before, accept) in rules {
        let family = accept.selector.range().map_or(IpFamily::V4, |range| IpFamily::of(range.0));
        let next = existing.get(*before);
        let flags = libc::NLM_F_CREATE | if next.is_none() { libc::NLM_F_APPEND } else { 0 };
        nftables::push(&mut batch, id, NEW_RULE, flags, |a| {
            a.text(2, name);
            a.nest(4, |a| write_rule(&mut expressions::Rule(a, family), accept, table));
            if let (Selector::Node(node), Backend::IptablesNft) = (accept.selector, table.backend) {
                // The port match of iptables checks the rule's protocol (NFTA_RULE_COMPAT).
                a.nest(5, |a| {
                    a.number_be(1, node.protocol as u32);
                    a.number_be(2, 0);
                });
            }
            if let Some(next) = next {
                a.put(6, &next.handle.to_be_bytes());
            }
            let comment = accept.comment();
            a.put(7, &[&[0, comment.len() as u8 + 1], comment.as_bytes(), &[0]].concat());
        });
    }
    for rule in existing.iter().filter(|rule| Accept::from_rule(rule).is_some()) {
        nftables::push(&mut batch, id, DELETE_RULE, 0, |a| {
            a.text(2, name);
            a.put(3, &rule.handle.to_be_bytes());
        });
    }
    socket.commit(&nftables::end(batch))
}

fn write_rule(rule: &mut expressions::Rule<'_, '_>, accept: &Accept, table: &Table) {
    let backend = table.backend;
    if table.family == INET && accept.selector != Selector::Links {
        rule.expression("meta", |a| {
            a.number_be(1, REGISTER);
            a.number_be(2, libc::NFT_META_NFPROTO as u32);
        });
        rule.compare(REGISTER, true, &[rule.1 as u8]);
    }
    for side in accept.sides {
        match (accept.selector.range(), side) {
            (None, Side::Source) => rule.is_pod_link(Meta::InputName),
            (None, Side::Destination) => rule.is_pod_link(Meta::OutputName),
            (Some((_, 0)), _) => {}
            (Some(range), Side::Source) => rule.source_in(range, true),
            (Some(range), Side::Destination) => rule.destination_in(range, true),
        }
    }
    if let Selector::Node(NodePort { protocol, port, .. }) = accept.selector {
        rule.protocol_is(protocol);
        if backend == Backend::IptablesNft {
            rule.xtables_match(protocol.name(), 0, &xtables::destination_port(port));
        } else {
            rule.destination_port_is(port);
        }
    }
    let states = if accept.connections == Connections::Redirected { DNAT } else { ESTABLISHED | RELATED };
    match accept.connections {
        Connections::All => {}
        // iptables refuses to work on a table with a native conntrack expression.
        _ if backend == Backend::IptablesNft => {
            rule.xtables_match("conntrack", xtables::CONNTRACK_REVISION, &xtables::conntrack(states));
        }
        Connections::Established => rule.has_state(states.into()),
        Connections::Redirected => rule.has_dnat_status(),
    }
    rule.count();
    rule.verdict(Verdict::Accept);
}

/// The packet property that the last expression loaded.
#[derive(Clone, Copy)]
enum Loaded {
    InterfaceName(Side),
    InterfaceIndex,
    Address(Side, IpFamily),
    IpFamily,
    Protocol,
    State,
    Status,
    Unknown,
}

/// In an `inet` table, a rule tests the family before it reads a network header.
fn read_rule(body: &[u8], mut family: IpFamily) -> Rule {
    let handle = bytes(body, 3).try_into().map_or(0, u64::from_be_bytes);
    let mut rule = Rule { handle, ..Rule::default() };
    if let [0, _length, comment @ ..] = bytes(body, 7) {
        rule.comment = text(comment);
    }
    let (mut loaded, mut mask) = (Loaded::Unknown, None);
    for (name, data) in expressions_of(body) {
        match name.as_str() {
            "meta" | "payload" | "ct" => (loaded, mask) = (read_load(&name, data, family), None),
            "bitwise" => mask = Some(bytes(bytes(data, 4), 1)),
            "cmp" if number(data, 2) <= 1 => {
                let condition = read_comparison(loaded, mask, bytes(bytes(data, 3), 1), number(data, 2) == 1);
                if let (Condition::Family(number), false) = condition {
                    family = IpFamily::from_number(number).unwrap_or(family);
                }
                rule.conditions.push(condition);
            }
            "lookup" => read_lookup(&mut rule, loaded, data),
            "immediate" if number(data, 1) == 0 => rule.action = read_verdict(bytes(bytes(data, 2), 2)),
            "match" => xtables::read_match(&mut rule, &text(bytes(data, 1)), bytes(data, 3)),
            "target" => rule.action = xtables::read_target(&text(bytes(data, 1))),
            "reject" => rule.action = Action::Deny,
            "log" => rule.action = Action::Log,
            "limit" => rule.conditions.push((Condition::RateLimit, false)),
            "counter" | "objref" | "immediate" => {}
            _ => rule.conditions.push((Condition::Unknown, false)),
        }
    }
    rule
}

fn read_load(name: &str, data: &[u8], family: IpFamily) -> Loaded {
    // The key of meta and ct; header and offset of payload.
    match (name, number(data, 2) as i32, number(data, 3)) {
        ("meta", libc::NFT_META_IIFNAME, _) => Loaded::InterfaceName(Side::Source),
        ("meta", libc::NFT_META_OIFNAME, _) => Loaded::InterfaceName(Side::Destination),
        ("meta", libc::NFT_META_IIF | libc::NFT_META_OIF, _) => Loaded::InterfaceIndex,
        ("meta", libc::NFT_META_NFPROTO, _) => Loaded::IpFamily,
        ("meta", libc::NFT_META_L4PROTO, _) => Loaded::Protocol,
        ("payload", libc::NFT_PAYLOAD_NETWORK_HEADER, offset) => match (family, offset) {
            (IpFamily::V4, 9) | (IpFamily::V6, 6) => Loaded::Protocol,
            (IpFamily::V4, 12) | (IpFamily::V6, 8) => Loaded::Address(Side::Source, family),
            (IpFamily::V4, 16) | (IpFamily::V6, 24) => Loaded::Address(Side::Destination, family),
            _ => Loaded::Unknown,
        },
        ("ct", libc::NFT_CT_STATE, _) => Loaded::State,
        ("ct", libc::NFT_CT_STATUS, _) => Loaded::Status,
        _ => Loaded::Unknown,
    }
}

fn read_comparison(loaded: Loaded, mask: Option<&[u8]>, value: &[u8], differs: bool) -> (Condition, bool) {
    // Flags are tested as `flags & mask != 0` or as `flags == value`.
    let (flags, lacks_flags) = match (mask, u32_at(value, 0)) {
        (Some(mask), 0) => (u32_at(mask, 0), !differs),
        (_, value) => (value, differs),
    };
    match (loaded, value) {
        (Loaded::InterfaceName(side), _) => (Condition::interface(side, value), differs),
        (Loaded::Address(side, family), _) if value.len() <= family.bytes() as usize => {
            (Condition::address(side, family, value, mask.unwrap_or(&[0xff; 16])), differs)
        }
        (Loaded::IpFamily, [family]) => (Condition::Family(*family), differs),
        (Loaded::IpFamily | Loaded::InterfaceIndex, _) => (Condition::Unrelated, differs),
        (Loaded::Protocol, [protocol]) => (Condition::Protocol(*protocol), differs),
        (Loaded::State, _) => (Condition::State(flags as u16), lacks_flags),
        (Loaded::Status, _) if flags & STATUS_DNAT != 0 => (Condition::State(DNAT), lacks_flags),
        _ => (Condition::Unknown, false),
    }
}

/// Set elements are not read. A set or verdict map of states is taken to be the usual one that accepts established
/// connections, and a set of interfaces or addresses not to contain the pods.
fn read_lookup(rule: &mut Rule, loaded: Loaded, data: &[u8]) {
    let condition = match loaded {
        Loaded::State => Condition::State(ESTABLISHED | RELATED),
        Loaded::InterfaceName(_) | Loaded::InterfaceIndex | Loaded::Address(..) => Condition::Unrelated,
        _ => Condition::Unknown,
    };
    rule.conditions.push((condition, number(data, 5) & 1 != 0));
    if attribute(data, 3) == Some(&[0; 4]) {
        rule.action = Action::Map;
    }
}

fn read_verdict(verdict: &[u8]) -> Action {
    match number(verdict, 1) as i32 {
        libc::NF_DROP => Action::Deny,
        libc::NF_ACCEPT => Action::Accept,
        libc::NFT_JUMP => Action::Jump(text(bytes(verdict, 2))),
        libc::NFT_GOTO => Action::Goto(text(bytes(verdict, 2))),
        libc::NFT_RETURN => Action::Return,
        _ => Action::Continue,
    }
}

fn find<'a>(tables: &'a mut [Table], message: &Message) -> Option<&'a mut Table> {
    let (family, name) = nftables::table_of(message);
    tables.iter_mut().find(|table| table.family == family && table.name == name)
}

fn expressions_of(rule: &[u8]) -> impl Iterator<Item = (String, &[u8])> {
    attributes(bytes(rule, 4)).map(|(_, expression)| (text(bytes(expression, 1)), bytes(expression, 2)))
}

fn bytes(body: &[u8], kind: u16) -> &[u8] {
    attribute(body, kind).unwrap_or_default()
}

fn number(body: &[u8], kind: u16) -> u32 {
    u32::from_be(u32_at(bytes(body, kind), 0))
}
