//! Encodes the nftables table, with its chains, sets and rules, as netlink messages. Each transaction is atomic.

use std::net::IpAddr;

use super::masquerade::{self, MASQUERADE_MARK, interface_name};
use super::reserved::{self, Reserved};
use super::tables::{Changes, Element, Frontend, SetId, Tables, Target, TrafficClass};
use crate::family::{last_address, octets, single};
use crate::netlink::{Attributes, Batch};
use crate::nftables::Field::{self, Address, Number, Port, Protocol};
use crate::nftables::expressions::{ESTABLISHED_OR_RELATED, Meta, REGISTER, Rule, Verdict};
use crate::nftables::{
    self, DELETE_ELEMENT, DELETE_RULE, DELETE_SET, DELETE_TABLE, NEW_CHAIN, NEW_ELEMENT, NEW_RULE, NEW_SET, NEW_TABLE,
};
use crate::{IpFamily, Range};

/// An nftables table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Table {
    pub(super) name: &'static str,
    /// Added to the priorities of its chains. Chains with a higher value see a packet later.
    priority_offset: i32,
}

/// The main table.
pub(crate) const TABLE: Table = Table { name: "corten", priority_offset: 0 };
/// Temporary copy of the main table, for packets that miss it while it is being replaced.
pub(crate) const STAND_IN: Table = Table { name: "corten-stand-in", priority_offset: 1 };
/// Never committed.
pub(crate) const DRY_RUN: Table = Table { name: "corten-dry-run", priority_offset: 2 };

/// Name of the session affinity map, from client to endpoint tag.
const AFFINITY_MAP: &str = "sticky";
/// Maximum set elements per message, because an attribute's length has 16 bits.
const MAX_ELEMENTS_PER_MESSAGE: usize = 400;

const CREATE: i32 = libc::NLM_F_CREATE;
const PREPEND: i32 = libc::NLM_F_CREATE;
const APPEND: i32 = libc::NLM_F_CREATE | libc::NLM_F_APPEND;

/// Flags of a set of concatenated intervals (`NFT_SET_INTERVAL | NFT_SET_CONCAT`).
const INTERVAL_SET_FLAGS: u32 = 0x4 | 0x80;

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

/// A transaction on one table.
pub(crate) struct Transaction {
    family: IpFamily,
    table: Table,
    batch: Batch,
}

impl Transaction {
    /// Starts an empty transaction.
    pub(crate) fn new(family: IpFamily, table: Table) -> Self {
        Self { family, table, batch: nftables::begin() }
    }

    /// Returns the batch that commits the transaction.
    pub(crate) fn finish(self) -> Batch {
        nftables::end(self.batch)
    }

    /// Returns a batch that the kernel validates and rolls back.
    pub(crate) fn dry_run(mut self) -> Batch {
        self.batch.acknowledge_last();
        self.batch
    }

    /// Deletes the table and its contents, if it exists.
    pub(crate) fn delete_table(&mut self) {
        self.push(NEW_TABLE, CREATE, |_| {}); // deleting a missing table would fail
        self.push(DELETE_TABLE, 0, |_| {});
    }

    /// Creates the table, which must not exist, with its chains and the sets and rules that do not depend on Services.
    pub(crate) fn create_skeleton(&mut self, ranges: &RuleConfig) {
        self.push(NEW_TABLE, CREATE | libc::NLM_F_EXCL, |_| {});
        for chain in [
            SERVICES,
            EXTERNAL,
            EXTERNAL_LOCAL,
            NODE_PORTS,
            NODE_PORTS_LOCAL,
            NODE_PORTS_LOOPBACK,
            REFUSE,
            SEND_REFUSAL,
        ] {
            self.chain(chain, None);
        }
        for (chain, kind, hook, priority) in [
            (LOOPBACK_GUARD, "filter", libc::NF_INET_PRE_ROUTING, -300),
            ("prerouting", "nat", libc::NF_INET_PRE_ROUTING, -100),
            ("nat-output", "nat", libc::NF_INET_LOCAL_OUT, -100),
            ("postrouting", "nat", libc::NF_INET_POST_ROUTING, 100),
            ("input", "filter", libc::NF_INET_LOCAL_IN, 0),
            ("forward", "filter", libc::NF_INET_FORWARD, 0),
            ("output", "filter", libc::NF_INET_LOCAL_OUT, 0),
        ] {
            self.chain(chain, Some((kind, hook as u32, priority + self.table.priority_offset)));
        }
        let static_sets =
            [SetId::Hairpin, SetId::Refused, SetId::Dropped, SetId::Guarded, SetId::Allowed, SetId::Excluded];
        static_sets.into_iter().for_each(|id| self.set(id));
        self.affinity_map();
        self.create_reserved_chain();
        self.replace_reserved_rules(ranges);
        self.loopback_rules();
        for chain in ["prerouting", "nat-output"] {
            self.rule(chain, |rule| rule.verdict(Verdict::Jump(SERVICES)));
        }
        if ranges.has_socket_match {
            // A Service without endpoints must not reject traffic for a host listener on the same port.
            self.rule("input", |rule| {
                let frontend = load_frontend(rule, false);
                rule.in_set(&SetId::Refused.to_string(), frontend);
                rule.source_is_not_local();
                rule.has_local_socket();
                rule.verdict(Verdict::Return);
            });
        }
        for chain in ["input", "forward", "output"] {
            self.rule(chain, |rule| rule.verdict(Verdict::Jump(REFUSE)));
        }
        masquerade::write_rules(self, ranges);
        self.reject_rules(ranges);
        self.service_rules(&[], ranges);
    }

    /// Creates the chain of exemptions, which must not exist, ahead of the rules that redirect or reject.
    pub(super) fn create_reserved_chain(&mut self) {
        self.push(NEW_CHAIN, CREATE | libc::NLM_F_EXCL, |a| a.text(3, reserved::CHAIN));
        self.set(SetId::Balancers);
        for chain in [EXTERNAL, SEND_REFUSAL] {
            self.add_rule(chain, PREPEND, |rule| rule.verdict(Verdict::Jump(reserved::CHAIN)));
        }
        // The destination of a reply is a client's address and port, which a Service can name too.
        self.add_rule(REFUSE, PREPEND, |rule| {
            rule.has_state(ESTABLISHED_OR_RELATED);
            rule.verdict(Verdict::Return);
        });
    }

    pub(super) fn replace_reserved_rules(&mut self, ranges: &RuleConfig) {
        self.push(DELETE_RULE, 0, |a| a.text(2, reserved::CHAIN));
        reserved::write_rules(self, ranges);
    }

    /// Keeps loopback addresses private to the host, although pod links that serve localhost have `route_localnet`.
    /// Replies pass, since they get their loopback address later, when NAT is reversed.
    fn loopback_rules(&mut self) {
        let loopback = self.family.loopback();
        self.rule(LOOPBACK_GUARD, |rule| {
            rule.destination_in(loopback, true);
            rule.is_pod_link(Meta::InputName);
            rule.verdict(Verdict::Drop);
        });
        self.rule(LOOPBACK_GUARD, |rule| {
            rule.source_in(loopback, true);
            rule.is_pod_link(Meta::InputName);
            rule.verdict(Verdict::Drop);
        });
        // DNAT comes before routing, which would discard such a packet from another machine.
        self.rule("prerouting", |rule| {
            rule.destination_in(loopback, true);
            rule.verdict(Verdict::Return);
        });
    }

    /// Applies changes to the sets, and rewrites the dispatch rules if needed.
    pub(crate) fn apply(&mut self, changes: &Changes, new: &Tables, ranges: &RuleConfig) {
        changes.new_sets.iter().for_each(|id| self.set(*id));
        changes.removed.iter().for_each(|(id, elements)| self.elements(DELETE_ELEMENT, *id, elements));
        changes.added.iter().for_each(|(id, elements)| self.elements(NEW_ELEMENT, *id, elements));
        if changes.rewrite_rules {
            for chain in [SERVICES, EXTERNAL, EXTERNAL_LOCAL, NODE_PORTS, NODE_PORTS_LOCAL, NODE_PORTS_LOOPBACK] {
                self.push(DELETE_RULE, 0, |a| a.text(2, chain));
            }
            self.rule(EXTERNAL, |rule| rule.verdict(Verdict::Jump(reserved::CHAIN)));
            self.service_rules(&new.dispatch_sets(), ranges);
        }
        for id in &changes.deleted_sets {
            self.push(DELETE_SET, 0, |a| a.text(2, &id.to_string()));
        }
    }

    /// Writes the service lookup rules: cluster IPs, then external IPs, then node ports.
    fn service_rules(&mut self, sets: &[SetId], ranges: &RuleConfig) {
        let loopback = self.family.loopback();
        self.dispatch(SERVICES, sets, TrafficClass::Internal, false);
        for id in sets {
            if let SetId::Slots { class: TrafficClass::AllPorts, count, .. } = *id {
                self.rule(SERVICES, |rule| {
                    rule.destination_address(REGISTER);
                    let slot = rule.after_addresses(1);
                    rule.random(slot, count);
                    rule.look_up(&id.to_string(), REGISTER, slot + 1);
                    rule.dnat_address(slot + 1);
                });
            }
        }
        self.rule(SERVICES, |rule| rule.verdict(Verdict::Jump(EXTERNAL)));
        self.rule(SERVICES, |rule| {
            ranges.skip_dns(rule);
            // IPv6 has no `route_localnet`. A client of localhost is refused, and tries IPv4.
            if ranges.family() == IpFamily::V6 {
                rule.destination_in(loopback, false);
            }
            rule.destination_is_local();
            let frontend = load_frontend(rule, false);
            rule.not_in_set(&SetId::Excluded.to_string(), frontend);
            rule.verdict(Verdict::Jump(NODE_PORTS));
        });
        self.guard_rules(ranges);
        self.rule(NODE_PORTS, |rule| {
            rule.source_in(loopback, true);
            rule.verdict(Verdict::Jump(NODE_PORTS_LOOPBACK));
        });
        self.dispatch(NODE_PORTS_LOOPBACK, sets, TrafficClass::Loopback, true);
        for (chain, local, any_address) in [(EXTERNAL, EXTERNAL_LOCAL, false), (NODE_PORTS, NODE_PORTS_LOCAL, true)] {
            // Traffic from pods and from the node itself counts as internal, and may reach any endpoint.
            self.rule(chain, |rule| {
                rule.source_in(ranges.cluster, false);
                rule.source_is_not_local();
                rule.verdict(Verdict::Jump(local));
            });
            self.dispatch(local, sets, TrafficClass::ExternalLocal, any_address);
            self.rule(local, |rule| {
                let frontend = load_frontend(rule, any_address);
                rule.in_set(&SetId::Dropped.to_string(), frontend);
                rule.verdict(Verdict::Drop);
            });
            self.dispatch(chain, sets, TrafficClass::Pods, any_address);
            self.dispatch(chain, sets, TrafficClass::External, any_address);
        }
    }

    /// Writes the rules that exempt host listeners and enforce `loadBalancerSourceRanges`.
    fn guard_rules(&mut self, ranges: &RuleConfig) {
        if ranges.has_socket_match {
            // Host listeners on a node address, such as sshd, take precedence over Services.
            self.rule(EXTERNAL, |rule| {
                rule.source_is_not_local();
                rule.destination_is_local();
                rule.has_local_socket();
                rule.verdict(Verdict::Return);
            });
        }
        for (chain, any_address) in [(EXTERNAL, false), (NODE_PORTS, true)] {
            self.rule(chain, |rule| {
                rule.source_address(REGISTER);
                let frontend = load_frontend(rule, any_address);
                rule.in_set(&SetId::Guarded.to_string(), frontend);
                rule.not_in_set(&SetId::Allowed.to_string(), REGISTER);
                rule.verdict(Verdict::Drop);
            });
        }
    }

    /// Writes the map lookup rules for one traffic class. The registers hold, in order: client address, service
    /// address, protocol, port, slot or endpoint tag, and endpoint. Consecutive registers form the concatenated keys.
    /// IPv6 needs all of them, so a register is reused as scratch space before or after its turn.
    fn dispatch(&mut self, chain: &str, sets: &[SetId], selected: TrafficClass, any_address: bool) {
        let words = self.family.bytes() / 4;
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
                masquerade::is_veth(rule, Meta::InputKind);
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
                self.rule(chain, |rule| {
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
                self.rule(chain, |rule| {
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
    fn reject_rules(&mut self, ranges: &RuleConfig) {
        self.rule(REFUSE, |rule| {
            rule.has_dnat_status();
            rule.verdict(Verdict::Return);
        });
        let matchers: [&dyn Fn(&mut Rule<'_, '_>); 4] = [
            // Other ports of an announced load balancer address.
            &|rule| {
                rule.meta(Meta::OutputName, REGISTER);
                rule.compare(REGISTER, true, &interface_name(super::SERVICE_LINK));
            },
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
                rule.destination_is_local();
                let frontend = load_frontend(rule, false);
                rule.not_in_set(&SetId::Excluded.to_string(), frontend);
                let frontend = load_frontend(rule, true);
                rule.in_set(&SetId::Refused.to_string(), frontend);
            },
        ];
        for matcher in matchers {
            self.rule(REFUSE, |rule| {
                matcher(rule);
                rule.verdict(Verdict::Jump(SEND_REFUSAL));
            });
        }
        self.rule(SEND_REFUSAL, |rule| rule.reject_with_tcp_reset());
        self.rule(SEND_REFUSAL, |rule| rule.reject_with_icmp());
    }

    /// Adds a message. The first attribute of every message type is the table name.
    fn push(&mut self, kind: u16, flags: i32, fill: impl FnOnce(&mut Attributes<'_>)) {
        nftables::push(&mut self.batch, (self.family as u8, self.table.name), kind, flags, fill);
    }

    fn chain(&mut self, name: &str, hook: Option<(&str, u32, i32)>) {
        self.push(NEW_CHAIN, CREATE, |a| {
            a.text(3, name);
            if let Some((kind, hook, priority)) = hook {
                a.nest(4, |a| {
                    a.number_be(1, hook);
                    a.number_be(2, priority as u32);
                });
                a.number_be(5, 1); // policy accept
                a.text(7, kind);
            }
        });
    }

    pub(super) fn rule(&mut self, chain: &str, fill: impl FnOnce(&mut Rule<'_, '_>)) {
        self.add_rule(chain, APPEND, fill);
    }

    fn add_rule(&mut self, chain: &str, position: i32, fill: impl FnOnce(&mut Rule<'_, '_>)) {
        let family = self.family;
        self.push(NEW_RULE, position, |a| {
            a.text(2, chain);
            a.nest(4, |a| fill(&mut Rule(a, family)));
        });
    }

    fn set(&mut self, id: SetId) {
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
        let flags = if id == SetId::Allowed { INTERVAL_SET_FLAGS } else { 0 };
        self.create_set(&id.to_string(), flags, key, value);
    }

    /// Creates the session affinity map: client address, service address, protocol and port → endpoint tag. Rules add
    /// its elements, which expire.
    fn affinity_map(&mut self) {
        const TIMEOUT_AND_DYNAMIC: u32 = 0x10 | 0x20;
        self.create_set(AFFINITY_MAP, TIMEOUT_AND_DYNAMIC, &[Address, Address, Protocol, Port], &[Number]);
    }

    /// Creates a set, or a map if `value` is not empty.
    fn create_set(&mut self, name: &str, flags: u32, key: &[Field], value: &[Field]) {
        const IS_MAP: u32 = 8;
        let family = self.family;
        let describe = |a: &mut Attributes<'_>, attribute: u16, fields: &[Field]| {
            let (kind, length) = Field::concatenate(fields, family);
            a.number_be(attribute, kind);
            a.number_be(attribute + 1, length);
        };
        let flags = if value.is_empty() { flags } else { flags | IS_MAP };
        // The kernel requires a set ID for references within a transaction, although the rules use names.
        let identifier = self.batch.len();
        self.push(NEW_SET, CREATE, |a| {
            a.text(2, name);
            a.number_be(3, flags);
            describe(a, 4, key);
            if !value.is_empty() {
                describe(a, 6, value);
            }
            if flags & INTERVAL_SET_FLAGS != 0 {
                // Concatenated intervals need the length of each field.
                a.nest(9, |a| {
                    a.nest(2, |a| key.iter().for_each(|part| a.nest(1, |a| a.number_be(1, part.length(family)))));
                });
            }
            a.number_be(10, identifier);
        });
    }

    fn elements(&mut self, kind: u16, id: SetId, elements: &[(Element, Option<Target>)]) {
        let flags = if kind == NEW_ELEMENT { CREATE } else { 0 };
        let name = id.to_string();
        let value_bytes = |target: &Target| match id {
            SetId::Slots { class: TrafficClass::AllPorts, .. } => octets(target.address),
            SetId::Slots { affinity: Some(_), .. } => target.tag().to_ne_bytes().to_vec(),
            _ => target_bytes(target),
        };
        for chunk in elements.chunks(MAX_ELEMENTS_PER_MESSAGE) {
            self.push(kind, flags, |a| {
                a.text(2, &name);
                a.nest(3, |a| {
                    for (element, target) in chunk {
                        a.nest(1, |a| {
                            a.nest(1, |a| a.put(1, &key_bytes(element)));
                            if let Element::Clients(range, frontend) = element {
                                a.nest(10, |a| a.put(1, &client_bytes(last_address(*range), frontend)));
                            }
                            if let Some(target) = target.filter(|_| kind == NEW_ELEMENT) {
                                a.nest(2, |a| a.put(1, &value_bytes(&target)));
                            }
                        });
                    }
                });
            });
        }
    }
}

/// Returns a transaction that replaces the whole table.
pub(crate) fn replace_all(table: Table, tables: &Tables, ranges: &RuleConfig) -> Batch {
    let mut transaction = Transaction::new(ranges.family(), table);
    transaction.delete_table();
    transaction.create_skeleton(ranges);
    transaction.apply(&Tables::default().changes_to(tables), tables, ranges);
    transaction.finish()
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
            let batch = replace_all(TABLE, &Tables::default(), &ranges);
            let uses_socket = batch.bytes().windows(7).any(|bytes| bytes == b"socket\0");
            assert_eq!(uses_socket, has_socket_match);
        }
    }
}
