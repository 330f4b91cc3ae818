//! The table `corten-overlay` of each family: source NAT to the node's gateway address, and the filters of the tunnel.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use super::Overlay;
use super::entries::Addresses;
use super::link::VNI;
use super::nodes::Peer;
use super::plan::{Mesh, accepts_any_source, gateway};
use super::underlay::Confinement;
use crate::family::{octets, single};
use crate::netlink::{Message, Socket};
use crate::nftables::expressions::{Meta, REGISTER, Rule, Verdict};
use crate::nftables::{self, Field, NEW_ELEMENT, Transaction};
use crate::services::MASQUERADE_MARK;
use crate::{Config, IpFamily, Protocol, Range};

const TABLE: &str = "corten-overlay";
/// The bit of the packet mark that selects [`super::NODE_TABLE`].
pub(crate) const NODE_MARK: u32 = 0x1000;
/// The set of the tunnel's other ends.
const PEERS: &str = "peers";
/// Those of them that are at this node's site.
const SITE: &str = "site";
/// The set of [`Confinement::peers`].
const CONFINED: &str = "confined";
/// The set of the node IPs that are routed through the tunnel.
const NODES: &str = "nodes";
/// Before connection tracking.
const RAW_PRIORITY: i32 = -300;
/// After the DNAT of the service rules.
const MARK_PRIORITY: i32 = -90;
/// Before the masquerading of the service rules.
const NAT_PRIORITY: i32 = 90;

/// The contents of the table.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Contents {
    family: IpFamily,
    cluster: Range,
    /// `None` until the node has its IPv6 pod CIDR.
    local: Option<Range>,
    mode: Overlay,
    port: u16,
    address: Option<IpAddr>,
    /// Set if packets from other sites may arrive at it.
    external_address: Option<IpAddr>,
    accepts_any_source: bool,
    peers: BTreeSet<IpAddr>,
    site: BTreeSet<IpAddr>,
    nodes: BTreeSet<IpAddr>,
    /// The kubelets at other sites that only marked packets reach through the tunnel.
    kubelets: BTreeSet<(IpAddr, u16)>,
    confinement: Confinement,
}

impl Contents {
    pub(super) fn new(
        config: &Config,
        family: IpFamily,
        mesh: &Mesh,
        nodes: &Addresses,
        confinement: &Confinement,
    ) -> Self {
        let in_family = |address: &IpAddr| family.contains(*address);
        let tunnelled = mesh.peers.iter().filter(|_| config.overlay.is_tunnel());
        let kubelets = mesh.peers.iter().filter(|peer| peer.is_remote()).flat_map(|peer| {
            let marked = nodes.of(peer).filter(|(address, table)| in_family(address) && *table == super::NODE_TABLE);
            marked.filter_map(|(address, _)| Some((address, peer.kubelet_port?)))
        });
        let external = config.external_ip.filter(|_| mesh.peers.iter().any(Peer::is_remote));
        Self {
            family,
            cluster: config.cluster_range(family),
            local: family.find_range(mesh.ranges()),
            mode: config.overlay,
            port: config.overlay_port,
            address: config.address(family),
            external_address: family.find(external.map(IpAddr::V4)),
            accepts_any_source: accepts_any_source(config.overlay, &mesh.peers),
            peers: tunnelled.clone().filter_map(Peer::endpoint).filter(in_family).collect(),
            site: tunnelled.filter_map(Peer::internal_endpoint).filter(in_family).collect(),
            nodes: nodes.all().filter(in_family).collect(),
            kubelets: kubelets.collect(),
            confinement: Confinement {
                link: confinement.link.clone(),
                peers: confinement.peers.iter().copied().filter(in_family).collect(),
            },
        }
    }

    /// Writes the table in one transaction. See [`Transaction::rewriting`] for `replace`.
    pub(super) fn write(&self, socket: &Socket, replace: bool) -> io::Result<()> {
        let mut table = Transaction::rewriting(self.family, TABLE, replace);
        self.local.into_iter().for_each(|local| self.source_nat(&mut table, local));
        if self.mode.is_tunnel() {
            self.filter(&mut table);
        }
        if self.mode == Overlay::Wireguard {
            self.address.into_iter().for_each(|address| self.set_source(&mut table, address));
            self.local.into_iter().for_each(|local| self.mark_node_traffic(&mut table, local));
        }
        table.commit(socket)
    }

    /// Gives connections to remote pods the node's gateway address, unless they come from a pod and need no
    /// masquerading. With any other source, the reply would take another path and fail reverse path filtering.
    fn source_nat(&self, table: &mut Transaction, local: Range) {
        let translate = |rule: &mut Rule<'_, '_>| {
            rule.destination_in(self.cluster, true);
            rule.destination_in(local, false);
            // The encapsulated packet would inherit the mark.
            rule.change_mark(MASQUERADE_MARK, false, REGISTER);
            rule.snat(gateway(local));
        };
        table.chain("postrouting", "nat", libc::NF_INET_POST_ROUTING, NAT_PRIORITY);
        table.rule("postrouting", |rule| {
            rule.has_mark(MASQUERADE_MARK);
            translate(rule);
        });
        table.rule("postrouting", |rule| {
            rule.source_in(self.cluster, false);
            translate(rule);
        });
        if !self.nodes.is_empty() {
            table.rule("postrouting", |rule| {
                rule.name_is(Meta::OutputName, self.mode.link(), true);
                rule.destination_in(self.cluster, false);
                rule.change_mark(MASQUERADE_MARK, false, REGISTER);
                rule.snat(gateway(local));
            });
        }
    }

    /// Ends the rule unless the packet is one of the tunnel's. Other VXLAN networks may share the port.
    fn is_overlay(&self, rule: &mut Rule<'_, '_>) {
        const TRANSPORT: u32 = libc::NFT_PAYLOAD_TRANSPORT_HEADER as u32;
        rule.port_is(Protocol::Udp, self.port);
        if self.mode == Overlay::Vxlan {
            rule.payload(TRANSPORT, 12, 3, REGISTER);
            rule.compare(REGISTER, true, &VNI.to_be_bytes()[1..]);
        } else {
            rule.payload(TRANSPORT, 8, 1, REGISTER);
            rule.compare(REGISTER, false, &[8]); // the flags of VXLAN
        }
    }

    /// Accepts overlay packets only from other nodes. Exempts those of VXLAN from connection tracking and hence from NAT.
    fn filter(&self, table: &mut Transaction) {
        let addresses = self.address.into_iter().chain(self.external_address);
        let is_from_peer = |rule: &mut Rule<'_, '_>, address| {
            self.is_overlay(rule);
            rule.destination_in(single(address), true);
            rule.source_address(REGISTER);
            rule.in_set(PEERS, REGISTER);
        };
        fill_set(table, PEERS, &self.peers);
        fill_set(table, CONFINED, &self.confinement.peers);
        table.chain("output", "filter", libc::NF_INET_LOCAL_OUT, RAW_PRIORITY);
        if self.mode == Overlay::Vxlan {
            table.chain("prerouting", "filter", libc::NF_INET_PRE_ROUTING, RAW_PRIORITY);
            for address in addresses.clone() {
                table.rule("prerouting", |rule| {
                    is_from_peer(rule, address);
                    rule.expression("notrack", |_| {});
                });
            }
            table.rule("output", |rule| {
                self.is_overlay(rule);
                destination_in_set(rule, PEERS);
                rule.expression("notrack", |_| {});
            });
        }
        table.rule("output", |rule| {
            // Without a known link, no packet may leave.
            if !self.confinement.link.is_empty() {
                rule.name_is(Meta::OutputName, &self.confinement.link, false);
            }
            self.is_overlay(rule);
            destination_in_set(rule, CONFINED);
            discard(rule);
        });
        table.chain("input", "filter", libc::NF_INET_LOCAL_IN, 0);
        // A pod can forge its source address.
        table.rule("input", |rule| {
            self.is_overlay(rule);
            rule.is_pod_link(Meta::InputName);
            discard(rule);
        });
        if !self.accepts_any_source {
            for address in addresses {
                table.decide("input", Verdict::Accept, |rule| is_from_peer(rule, address));
            }
            table.rule("input", |rule| {
                self.is_overlay(rule);
                discard(rule);
            });
        }
        // Masquerading would give a forwarded packet this node's address, which the peer trusts.
        table.chain("forward", "filter", libc::NF_INET_FORWARD, 0);
        table.rule("forward", |rule| {
            self.is_overlay(rule);
            destination_in_set(rule, PEERS);
            discard(rule);
        });
    }

    /// Sends WireGuard's packets within the site from the node IP. WireGuard has no setting for its source address.
    fn set_source(&self, table: &mut Transaction, address: IpAddr) {
        fill_set(table, SITE, &self.site);
        table.rule("output", |rule| {
            rule.source_in(single(address), false);
            self.is_overlay(rule);
            destination_in_set(rule, SITE);
            rule.load_address(address);
            rule.expression("payload", |a| {
                a.number_be(5, REGISTER);
                a.number_be(2, libc::NFT_PAYLOAD_NETWORK_HEADER as u32);
                a.number_be(3, self.family.select(12, 8)); // the offset and the length of the source address
                a.number_be(4, self.family.bytes());
                if self.family == IpFamily::V4 {
                    a.number_be(6, libc::NFT_PAYLOAD_CSUM_INET as u32);
                    a.number_be(7, 10); // the offset of the IP checksum
                }
                a.number_be(8, 1); // the UDP checksum changes too
            });
        });
    }

    /// Sends the connections of pods and Services to other nodes' own addresses through the tunnel, or nowhere.
    fn mark_node_traffic(&self, table: &mut Transaction, local: Range) {
        let mark = |rule: &mut Rule<'_, '_>| {
            destination_in_set(rule, NODES);
            // A reply must return the way its request came.
            rule.expression("ct", |a| {
                a.number_be(1, REGISTER);
                a.number_be(2, libc::NFT_CT_DIRECTION as u32);
            });
            rule.compare(REGISTER, true, &[0]);
            rule.change_mark(NODE_MARK, true, REGISTER);
        };
        fill_set(table, NODES, &self.nodes);
        table.chain("to-nodes", "filter", libc::NF_INET_PRE_ROUTING, MARK_PRIORITY);
        table.rule("to-nodes", |rule| {
            rule.source_in(local, true);
            mark(rule);
        });
        table.rule("to-nodes", |rule| {
            rule.has_dnat_status();
            mark(rule);
        });
        // So the kubelet port need not be open between sites.
        for (address, port) in &self.kubelets {
            table.chain("to-kubelets", "route", libc::NF_INET_LOCAL_OUT, MARK_PRIORITY);
            table.rule("to-kubelets", |rule| {
                rule.port_is(Protocol::Tcp, *port);
                rule.destination_in(single(*address), true);
                mark(rule);
            });
        }
        table.rule("forward", |rule| {
            rule.has_mark(NODE_MARK);
            destination_in_set(rule, NODES);
            rule.name_is(Meta::OutputName, self.mode.link(), false);
            discard(rule);
        });
    }
}

fn discard(rule: &mut Rule<'_, '_>) {
    rule.count();
    rule.verdict(Verdict::Drop);
}

/// Creates a set if it is missing, and replaces its elements.
fn fill_set(table: &mut Transaction, name: &str, addresses: &BTreeSet<IpAddr>) {
    table.set(name, 0, &[Field::Address], &[]);
    table.empty_set(name);
    let keys: Vec<_> = addresses.iter().copied().map(octets).collect();
    table.elements(NEW_ELEMENT, name, &keys, |list, key| list.nest(1, |a| a.nest(1, |a| a.put(1, key))));
}

fn destination_in_set(rule: &mut Rule<'_, '_>, set: &str) {
    rule.destination_address(REGISTER);
    rule.in_set(set, REGISTER);
}

/// Whether an nftables message concerns the table.
pub(super) fn is_about_table(message: &Message) -> bool {
    nftables::is_about(message, &[TABLE])
}

/// Removes the tables that exist. Blocks.
pub(crate) fn remove_tables(families: &[IpFamily]) -> io::Result<()> {
    nftables::delete_tables(families, &[TABLE])
}
