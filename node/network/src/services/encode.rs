//! Encodes the nftables table, with its chains, sets and rules, as netlink messages. Each transaction is atomic.

use std::net::IpAddr;

use super::masquerade::{self, MASQUERADE_MARK};
use super::reserved::{self, Reserved};
use super::tables::{Changes, Element, Frontend, SetId, Tables, Target, TrafficClass};
use crate::family::{last_address, octets, single};
use crate::nftables::Field::{self, Address, Number, Port, Protocol};
use crate::nftables::expressions::{ESTABLISHED_OR_RELATED, Meta, REGISTER, Rule, Verdict};
use crate::nftables::{
    CONCATENATED, DELETE_ELEMENT, DELETE_RULE, DELETE_SET, NEW_CHAIN, NEW_ELEMENT, NEW_TABLE, Transaction,
};
use crate::{IpFamily, Range};

/// The main table.
pub(crate) const TABLE: &str = "corten";
/// Temporary copy of the main table, for packets that miss it while it is being replaced.
pub(crate) const STAND_IN: &str = "corten-stand-in";
/// Never committed.
pub(crate) const DRY_RUN: &str = "corten-dry-run";

/// Name of the session affinity map, from client to endpoint tag.
const AFFINITY_MAP: &str = "sticky";

const CREATE: i32 = libc::NLM_F_CREATE;

/// Chain names. The first six chains are rewritten when the list of maps changes.
const SERVICES: &str = "services";
const EXTERNAL: &str = "external";
const EXTERNAL_LOCAL: &str = "external-local";
const NODE_PORTS: &str = "node-ports";
const NODE_PORTS_LOCAL: &str = "node-ports-local";
const NODE_PORTS_LOOPBACK: &str = "node-ports-loopback";
const REFUSE: &str = "refuse";
const SEND_REFUSAL: &str = "send-refusal";
const LOOPBACK_GUARD: &str = "loopback-guard";

/// The cluster addresses and kernel features that the rules of one family depend on.
#[derive(Clone, Debug)]
pub(crate) struct RuleConfig {
    pub(crate) cluster: Range,
    pub(crate) services: Range,
    /// The cluster's DNS server has only IPv4.
    pub(crate) dns_address: Option<IpAddr>,
    pub(crate) reserved: Reserved,
    /// Whether the kernel supports the socket expression (`nft_socket`), which detects host listeners.
    pub(crate) has_socket_match: bool,
}

impl RuleConfig {
    pub(super) fn family(&self) -> IpFamily {
        IpFamily::of(self.cluster.0)
    }

    /// Ends the rule if the destination is the DNS server.
    fn skip_dns(&self, rule: &mut Rule<'_, '_>) {
        self.dns_address.iter().for_each(|address| rule.destination_in(single(*address), false));
    }
}

/// Creates the table, which must not exist, with its chains and the sets and rules that do not depend on Services.
pub(crate) fn create_skeleton(table: &mut Transaction, ranges: &RuleConfig) {
    table.push(NEW_TABLE, CREATE | libc::NLM_F_EXCL, |_| {});
    for chain in
        [SERVICES, EXTERNAL, EXTERNAL_LOCAL, NODE_PORTS, NODE_PORTS_LOCAL, NODE_PORTS_LOOPBACK, REFUSE, SEND_REFUSAL]
    {
        table.regular_chain(chain);
    }
    // The stand-in comes second, so that it sees the packets that have just missed the main table.
    let offset = i32::from(table.name != TABLE);
    for (chain, kind, hook, priority) in [
        (LOOPBACK_GUARD, "filter", libc::NF_INET_PRE_ROUTING, -300),
        ("prerouting", "nat", libc::NF_INET_PRE_ROUTING, -100),
        ("nat-output", "nat", libc::NF_INET_LOCAL_OUT, -100),
        ("postrouting", "nat", libc::NF_INET_POST_ROUTING, 100),
        ("input", "filter", libc::NF_INET_LOCAL_IN, 0),
        ("forward", "filter", libc::NF_INET_FORWARD, 0),
        ("output", "filter", libc::NF_INET_LOCAL_OUT, 0),
    ] {
        table.chain(chain, kind, hook, priority + offset);
    }
    let static_sets = [SetId::Hairpin, SetId::Refused, SetId::Dropped, SetId::Guarded, SetId::Allowed, SetId::Excluded];
    static_sets.into_iter().for_each(|id| create_set(table, id));
    affinity_map(table);
    create_reserved_chain(table);
    replace_reserved_rules(table, ranges);
    loopback_rules(table);
    for chain in ["prerouting", "nat-output"] {
        table.rule(chain, |rule| rule.verdict(Verdict::Jump(SERVICES)));
    }
    if ranges.has_socket_match {
        // A Service without endpoints must not reject traffic for a host listener on the same port.
        table.decide("input", Verdict::Return, |rule| {
            let frontend = load_frontend(rule, false);
            rule.in_set(&SetId::Refused.to_string(), frontend);
            rule.source_is_local(false);
            rule.has_local_socket();
        });
    }
    for chain in ["input", "forward", "output"] {
        table.rule(chain, |rule| rule.verdict(Verdict::Jump(REFUSE)));
    }
    masquerade::write_rules(table, ranges);
    reject_rules(table, ranges);
    service_rules(table, &[], ranges);
}

/// Creates the chain of exemptions, which must not exist, ahead of the rules that redirect or reject.
pub(super) fn create_reserved_chain(table: &mut Transaction) {
    table.push(NEW_CHAIN, CREATE | libc::NLM_F_EXCL, |a| a.text(3, reserved::CHAIN));
    create_set(table, SetId::Balancers);
    for chain in [EXTERNAL, SEND_REFUSAL] {
        table.prepend_rule(chain, |rule| rule.verdict(Verdict::Jump(reserved::CHAIN)));
    }
    // The destination of a reply is a client's address and port, which a Service can name too.
    table.prepend_rule(REFUSE, |rule| {
        rule.has_state(ESTABLISHED_OR_RELATED);
        rule.verdict(Verdict::Return);
    });
}

pub(super) fn replace_reserved_rules(table: &mut Transaction, ranges: &RuleConfig) {
    table.push(DELETE_RULE, 0, |a| a.text(2, reserved::CHAIN));
    reserved::write_rules(table, ranges);
}

/// Keeps loopback addresses private to the host, although pod links that serve localhost have `route_localnet`.
/// Replies pass, since they get their loopback address later, when NAT is reversed.
fn loopback_rules(table: &mut Transaction) {
    let loopback = table.family.loopback();
    table.decide(LOOPBACK_GUARD, Verdict::Drop, |rule| {
        rule.destination_in(loopback, true);
        rule.is_pod_link(Meta::InputName);
    });
    table.decide(LOOPBACK_GUARD, Verdict::Drop, |rule| {
        rule.source_in(loopback, true);
        rule.is_pod_link(Meta::InputName);
    });
    // DNAT comes before routing, which would discard such a packet from another machine.
    table.decide("prerouting", Verdict::Return, |rule| rule.destination_in(loopback, true));
}

/// Applies changes to the sets, and rewrites the dispatch rules if needed.
pub(crate) fn apply(table: &mut Transaction, changes: &Changes, new: &Tables, ranges: &RuleConfig) {
    changes.new_sets.iter().for_each(|id| create_set(table, *id));
    changes.removed.iter().for_each(|(id, elements)| write_elements(table, DELETE_ELEMENT, *id, elements));
    changes.added.iter().for_each(|(id, elements)| write_elements(table, NEW_ELEMENT, *id, elements));
    if changes.rewrite_rules {
        for chain in [SERVICES, EXTERNAL, EXTERNAL_LOCAL, NODE_PORTS, NODE_PORTS_LOCAL, NODE_PORTS_LOOPBACK] {
            table.push(DELETE_RULE, 0, |a| a.text(2, chain));
        }
        table.rule(EXTERNAL, |rule| rule.verdict(Verdict::Jump(reserved::CHAIN)));
        service_rules(table, &new.dispatch_sets(), ranges);
    }
    for id in &changes.deleted_sets {
        table.push(DELETE_SET, 0, |a| a.text(2, &id.to_string()));
    }
}

/// Writes the service lookup rules: cluster IPs, then external IPs, then node ports.
fn service_rules(table: &mut Transaction, sets: &[SetId], ranges: &RuleConfig) {
    let loopback = table.family.loopback();
    dispatch(table, SERVICES, sets, TrafficClass::Internal, false);
    for id in sets {
        if let SetId::Slots { class: TrafficClass::AllPorts, count, .. } = *id {
            table.rule(SERVICES, |rule| {
                rule.destination_address(REGISTER);
                let slot = rule.after_addresses(1);
                rule.random(slot, count);
                rule.look_up(&id.to_string(), REGISTER, slot + 1);
                rule.dnat_address(slot + 1);
            });
        }
    }
    table.rule(SERVICES, |rule| rule.verdict(Verdict::Jump(EXTERNAL)));
    table.decide(SERVICES, Verdict::Jump(NODE_PORTS), |rule| {
        ranges.skip_dns(rule);
        // IPv6 has no `route_localnet`. A client of localhost is refused, and tries IPv4.
        if ranges.family() == IpFamily::V6 {
            rule.destination_in(loopback, false);
        }
        rule.destination_is_local(true);
        let frontend = load_frontend(rule, false);
        rule.not_in_set(&SetId::Excluded.to_string(), frontend);
    });
    guard_rules(table, ranges);
    table.decide(NODE_PORTS, Verdict::Jump(NODE_PORTS_LOOPBACK), |rule| rule.source_in(loopback, true));
    dispatch(table, NODE_PORTS_LOOPBACK, sets, TrafficClass::Loopback, true);
    for (chain, local, any_address) in [(EXTERNAL, EXTERNAL_LOCAL, false), (NODE_PORTS, NODE_PORTS_LOCAL, true)] {
        // Traffic from pods and from the node itself counts as internal, and may reach any endpoint.
        table.decide(chain, Verdict::Jump(local), |rule| {
            rule.source_in(ranges.cluster, false);
            rule.source_is_local(false);
        });
        dispatch(table, local, sets, TrafficClass::ExternalLocal, any_address);
        table.decide(local, Verdict::Drop, |rule| {
            let frontend = load_frontend(rule, any_address);
            rule.in_set(&SetId::Dropped.to_string(), frontend);
        });
        dispatch(table, chain, sets, TrafficClass::Pods, any_address);
        dispatch(table, chain, sets, TrafficClass::External, any_address);
    }
}

/// Writes the rules that exempt host listeners and enforce `loadBalancerSourceRanges`.
fn guard_rules(table: &mut Transaction, ranges: &RuleConfig) {
    if ranges.has_socket_match {
        // Host listeners on a node address, such as sshd, take precedence over Services.
        table.decide(EXTERNAL, Verdict::Return, |rule| {
            rule.source_is_local(false);
            rule.destination_is_local(true);
            rule.has_local_socket();
        });
    }
    for (chain, any_address) in [(EXTERNAL, false), (NODE_PORTS, true)] {
        table.decide(chain, Verdict::Drop, |rule| {
            rule.source_address(REGISTER);
            let frontend = load_frontend(rule, any_address);
            rule.in_set(&SetId::Guarded.to_string(), frontend);
            rule.not_in_set(&SetId::Allowed.to_string(), REGISTER);
        });
    }
}

/// Writes the map lookup rules for one traffic class. The registers hold, in order: client address, service
/// address, protocol, port, slot or endpoint tag, and endpoint. Consecutive registers form the concatenated keys.
/// IPv6 needs all of them, so a register is reused as scratch space before or after its turn.
fn dispatch(table: &mut Transaction, chain: &str, sets: &[SetId], selected: TrafficClass, any_address: bool) {
    let words = table.family.bytes() / 4;
    let frontend = REGISTER + words;
    let slot = frontend + words + 2;
    let target = slot + 1;
    let mark = |rule: &mut Rule<'_, '_>| {
        if matches!(selected, TrafficClass::External | TrafficClass::Loopback) {
            rule.change_mark(MASQUERADE_MARK, true, REGISTER);
        }
    };
    let load_client = |rule: &mut Rule<'_, '_>| {
        // The replies to another node's pod might not return through this node.
        if selected == TrafficClass::Pods {
            rule.is_pod_link(Meta::InputName);
            rule.name_is(Meta::InputKind, "veth", true);
        }
        rule.source_address(REGISTER);
    };
    // The looked-up tag is passed through the packet mark, which is restored immediately. `nft` 1.0.6, even `nft
    // list tables`, aborts on a rule that uses a map result in a key or writes it to a map, because it does not
    // know the result's length. No expression between the two steps can end the rule.
    let tag = |rule: &mut Rule<'_, '_>, map: &str, from: u32| {
        rule.look_up(map, from, slot);
        rule.meta(Meta::Mark, target);
        rule.set_mark(slot);
        rule.meta(Meta::Mark, slot);
        rule.set_mark(target);
    };
    // A client with affinity to an endpoint that still exists is sent there.
    for id in sets {
        if let SetId::Sticky { class: front, affinity } = *id
            && front == selected
        {
            table.rule(chain, |rule| {
                load_client(rule);
                load_frontend(rule, any_address);
                tag(rule, AFFINITY_MAP, REGISTER);
                rule.look_up(&id.to_string(), frontend, target);
                rule.update_element(AFFINITY_MAP, REGISTER, slot, affinity);
                mark(rule);
                rule.dnat(target, target + words);
            });
        }
    }
    for id in sets {
        if let SetId::Slots { class: front, count, affinity } = *id
            && front == selected
        {
            table.rule(chain, |rule| {
                load_client(rule);
                load_frontend(rule, any_address);
                rule.random(slot, count);
                if let Some(affinity) = affinity {
                    tag(rule, &id.to_string(), frontend);
                    rule.look_up(&SetId::Sticky { class: front, affinity }.to_string(), frontend, target);
                    rule.delete_element(AFFINITY_MAP, REGISTER, slot); // any existing entry refers to a removed endpoint
                    rule.update_element(AFFINITY_MAP, REGISTER, slot, affinity);
                } else {
                    rule.look_up(&id.to_string(), frontend, target);
                }
                mark(rule);
                rule.dnat(target, target + words);
            });
        }
    }
}

/// Rejects Service traffic that was not redirected. It has no endpoint, and should fail fast instead of timing out.
fn reject_rules(table: &mut Transaction, ranges: &RuleConfig) {
    table.decide(REFUSE, Verdict::Return, |rule| rule.has_dnat_status());
    let matchers: [&dyn Fn(&mut Rule<'_, '_>); 4] = [
        // Other ports of an announced load balancer address.
        &|rule| rule.name_is(Meta::OutputName, super::SERVICE_LINK, true),
        &|rule| {
            rule.destination_in(ranges.services, true);
            ranges.skip_dns(rule);
        },
        &|rule| {
            let frontend = load_frontend(rule, false);
            rule.in_set(&SetId::Refused.to_string(), frontend);
        },
        &|rule| {
            rule.destination_in(ranges.family().loopback(), false);
            ranges.skip_dns(rule);
            rule.destination_is_local(true);
            let frontend = load_frontend(rule, false);
            rule.not_in_set(&SetId::Excluded.to_string(), frontend);
            let frontend = load_frontend(rule, true);
            rule.in_set(&SetId::Refused.to_string(), frontend);
        },
    ];
    for matcher in matchers {
        table.decide(REFUSE, Verdict::Jump(SEND_REFUSAL), matcher);
    }
    table.rule(SEND_REFUSAL, |rule| rule.reject_with_tcp_reset());
    table.rule(SEND_REFUSAL, |rule| rule.reject_with_icmp());
}

fn create_set(table: &mut Transaction, id: SetId) {
    let (key, value): (&[Field], &[Field]) = match id {
        SetId::Slots { class: TrafficClass::AllPorts, .. } => (&[Address, Number], &[Address]),
        SetId::Slots { affinity: None, .. } => (&[Address, Protocol, Port, Number], &[Address, Port]),
        SetId::Slots { affinity: Some(_), .. } => (&[Address, Protocol, Port, Number], &[Number]),
        SetId::Sticky { .. } => (&[Address, Protocol, Port, Number], &[Address, Port]),
        SetId::Hairpin => (&[Address, Address], &[]),
        SetId::Refused | SetId::Dropped | SetId::Guarded | SetId::Excluded | SetId::Balancers => {
            (&[Address, Protocol, Port], &[])
        }
        SetId::Allowed => (&[Address, Address, Protocol, Port], &[]),
    };
    let flags = if id == SetId::Allowed { libc::NFT_SET_INTERVAL | CONCATENATED } else { 0 };
    table.set(&id.to_string(), flags, key, value);
}

/// Creates the session affinity map: client address, service address, protocol and port → endpoint tag. Rules add
/// its elements, which expire.
fn affinity_map(table: &mut Transaction) {
    const TIMEOUT_AND_DYNAMIC: i32 = 0x10 | 0x20;
    table.set(AFFINITY_MAP, TIMEOUT_AND_DYNAMIC, &[Address, Address, Protocol, Port], &[Number]);
}

fn write_elements(table: &mut Transaction, kind: u16, id: SetId, elements: &[(Element, Option<Target>)]) {
    let value_bytes = |target: &Target| match id {
        SetId::Slots { class: TrafficClass::AllPorts, .. } => octets(target.address),
        SetId::Slots { affinity: Some(_), .. } => target.tag().to_ne_bytes().to_vec(),
        _ => target_bytes(target),
    };
    table.elements(kind, &id.to_string(), elements, |list, (element, target)| {
        list.nest(1, |a| {
            a.nest(1, |a| a.put(1, &key_bytes(element)));
            if let Element::Clients(range, frontend) = element {
                a.nest(10, |a| a.put(1, &client_bytes(last_address(*range), frontend)));
            }
            if let Some(target) = target.filter(|_| kind == NEW_ELEMENT) {
                a.nest(2, |a| a.put(1, &value_bytes(&target)));
            }
        });
    });
}

/// Returns a transaction that replaces the whole table.
pub(crate) fn replace_all(name: &'static str, tables: &Tables, ranges: &RuleConfig) -> Transaction {
    let mut table = Transaction::deleting(ranges.family(), name);
    create_skeleton(&mut table, ranges);
    apply(&mut table, &Tables::default().changes_to(tables), tables, ranges);
    table
}

/// Loads the destination address, protocol and port after the room for a client's address. Returns their first register.
pub(super) fn load_frontend(rule: &mut Rule<'_, '_>, any_address: bool) -> u32 {
    let address = rule.after_addresses(1);
    let protocol = rule.after_addresses(2);
    rule.destination_address(address);
    if any_address {
        rule.mask_address(address, 0); // a constant would also work, but `nft` could not infer its type
    }
    rule.meta(Meta::Protocol, protocol);
    rule.destination_port(protocol + 1);
    address
}

fn key_bytes(element: &Element) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(20);
    match element {
        Element::Slot(frontend, number) if frontend.is_all_ports() => {
            bytes.extend(octets(frontend.address).into_iter().chain(number.to_ne_bytes()));
        }
        Element::Slot(frontend, number) | Element::Sticky(frontend, number) => {
            put_frontend(&mut bytes, frontend);
            bytes.extend(number.to_ne_bytes());
        }
        Element::Pair(address) => bytes.extend(octets(*address).repeat(2)),
        Element::Frontend(frontend) => put_frontend(&mut bytes, frontend),
        Element::Clients((network, _), frontend) => return client_bytes(*network, frontend),
    }
    bytes
}

fn client_bytes(client: IpAddr, frontend: &Frontend) -> Vec<u8> {
    let mut bytes = octets(client);
    put_frontend(&mut bytes, frontend);
    bytes
}

/// Appends a frontend to a key. Each field is padded to four bytes.
fn put_frontend(bytes: &mut Vec<u8>, frontend: &Frontend) {
    let [high, low] = frontend.port.to_be_bytes();
    bytes.extend(octets(frontend.address));
    bytes.extend([frontend.protocol as u8, 0, 0, 0, high, low, 0, 0]);
}

fn target_bytes(target: &Target) -> Vec<u8> {
    [&octets(target.address)[..], &target.port.to_be_bytes(), &[0; 2]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Kernels without `nft_socket` would reject the whole table.
    #[test]
    fn socket_expression_is_omitted_without_kernel_support() {
        for has_socket_match in [true, false] {
            let (cluster, services) = (([10, 42, 0, 0].into(), 16), ([10, 43, 0, 0].into(), 16));
            let ranges = RuleConfig {
                cluster,
                services,
                dns_address: Some([10, 43, 0, 10].into()),
                reserved: Reserved::default(),
                has_socket_match,
            };
            let batch = replace_all(TABLE, &Tables::default(), &ranges).batch;
            let uses_socket = batch.bytes().windows(7).any(|bytes| bytes == b"socket\0");
            assert_eq!(uses_socket, has_socket_match);
        }
    }
}
