//! nftables expressions, the steps of a rule. They operate on sixteen 32-bit registers, of which an IPv6 address takes
//! four.
//!
//! Numbers are those of linux/netfilter/nf_tables.h. A rule is a sequence of expressions. A failed lookup or comparison
//! ends the rule, and evaluation continues with the next one.

use std::net::IpAddr;

use crate::family::{first_address, octets};
use crate::netlink::Attributes;
use crate::{IpFamily, Protocol, Range};

/// The first 32-bit register (`NFT_REG32_00`); the others are consecutive.
pub(crate) const REGISTER: u32 = 8;

/// The status bit of a connection whose destination was translated.
pub(crate) const STATUS_DNAT: u32 = 0x20;
/// The state bits of a packet that does not open a connection.
pub(crate) const ESTABLISHED_OR_RELATED: u32 = 2 | 4;
/// The state bit of a packet that opens a connection.
pub(crate) const NEW: u32 = 8;

const EXPRESSION_NAME: u16 = 1;
const EXPRESSION_DATA: u16 = 2;
const LIST_ELEMENT: u16 = 1;
const VALUE: u16 = 1; // NFTA_DATA_VALUE
const VERDICT: u16 = 2; // NFTA_DATA_VERDICT

/// The verdict of a rule.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Verdict {
    Accept,
    Drop,
    Return,
    /// Evaluates another chain, then returns.
    Jump(&'static str),
}

/// Packet metadata keys (`NFT_META_*`).
#[derive(Clone, Copy, Debug)]
pub(crate) enum Meta {
    Mark = 3,
    InputName = 6,
    OutputName = 7,
    SocketUser = 10,
    Protocol = 16,
    InputKind = 26,
    OutputKind = 27,
}

/// Writes the expressions of one rule, for packets of one family.
pub(crate) struct Rule<'a, 'b>(pub(crate) &'a mut Attributes<'b>, pub(crate) IpFamily);

impl Rule<'_, '_> {
    /// The register after these many addresses.
    pub(crate) fn after_addresses(&self, count: u32) -> u32 {
        REGISTER + count * self.1.bytes() / 4
    }

    /// Loads a constant address into the first register.
    pub(crate) fn load_address(&mut self, address: IpAddr) {
        self.expression("immediate", |a| {
            a.number_be(1, REGISTER);
            a.nest(2, |a| a.put(VALUE, &octets(address)));
        });
    }

    /// Loads the source and the destination address, as one key.
    pub(crate) fn both_addresses(&mut self) {
        self.source_address(REGISTER);
        self.destination_address(self.after_addresses(1));
    }

    pub(crate) fn expression(&mut self, name: &str, fill: impl FnOnce(&mut Attributes<'_>)) {
        self.0.nest(LIST_ELEMENT, |a| {
            a.text(EXPRESSION_NAME, name);
            a.nest(EXPRESSION_DATA, fill);
        });
    }

    pub(crate) fn payload(&mut self, base: u32, offset: u32, len: u32, to: u32) {
        self.expression("payload", |a| {
            a.number_be(1, to);
            a.number_be(2, base);
            a.number_be(3, offset);
            a.number_be(4, len);
        });
    }

    /// Loads the source address.
    pub(crate) fn source_address(&mut self, to: u32) {
        self.payload(1, self.1.select(12, 8), self.1.bytes(), to);
    }

    /// Loads the destination address.
    pub(crate) fn destination_address(&mut self, to: u32) {
        self.payload(1, self.1.select(16, 24), self.1.bytes(), to);
    }

    /// Loads the destination port.
    pub(crate) fn destination_port(&mut self, to: u32) {
        self.payload(2, 2, 2, to);
    }

    /// Ends the rule unless the packet has this protocol and destination port.
    pub(crate) fn port_is(&mut self, protocol: Protocol, port: u16) {
        self.protocol_is(protocol);
        self.destination_port_is(port);
    }

    pub(crate) fn protocol_is(&mut self, protocol: Protocol) {
        self.meta(Meta::Protocol, REGISTER);
        self.compare(REGISTER, true, &[protocol as u8]);
    }

    pub(crate) fn destination_port_is(&mut self, port: u16) {
        self.destination_port(REGISTER);
        self.compare(REGISTER, true, &port.to_be_bytes());
    }

    /// Loads packet metadata.
    pub(crate) fn meta(&mut self, key: Meta, to: u32) {
        self.expression("meta", |a| {
            a.number_be(1, to);
            a.number_be(2, key as u32);
        });
    }

    /// Sets the packet's mark.
    pub(crate) fn set_mark(&mut self, from: u32) {
        self.expression("meta", |a| {
            a.number_be(2, Meta::Mark as u32);
            a.number_be(3, from);
        });
    }

    /// Loads a random number below `modulus`.
    pub(crate) fn random(&mut self, to: u32, modulus: u32) {
        self.expression("numgen", |a| {
            a.number_be(1, to);
            a.number_be(2, modulus);
            a.number_be(3, 1); // random, not round-robin: services that are called alternately would always get the same slot
            a.number_be(4, 0);
        });
    }

    /// Ends the rule unless a conntrack field has one of these bits.
    pub(crate) fn conntrack_has(&mut self, key: i32, bits: u32) {
        self.expression("ct", |a| {
            a.number_be(1, REGISTER);
            a.number_be(2, key as u32);
        });
        self.mask(REGISTER, bits);
        self.compare(REGISTER, false, &[0; 4]);
    }

    /// Ends the rule unless a register equals (or differs from) a value.
    pub(crate) fn compare(&mut self, register: u32, equal: bool, value: &[u8]) {
        self.expression("cmp", |a| {
            a.number_be(1, register);
            a.number_be(2, u32::from(!equal));
            a.nest(3, |a| a.put(VALUE, value));
        });
    }

    /// Computes `register & mask ^ flip`.
    pub(crate) fn bitwise(&mut self, register: u32, mask: &[u8], flip: &[u8]) {
        self.expression("bitwise", |a| {
            a.number_be(1, register);
            a.number_be(2, register);
            a.number_be(3, mask.len() as u32);
            a.nest(4, |a| a.put(VALUE, mask));
            a.nest(5, |a| a.put(VALUE, flip));
            a.number_be(6, 0);
        });
    }

    /// Clears the bits of a register that are not in `bits`, which is in host byte order.
    pub(crate) fn mask(&mut self, register: u32, bits: u32) {
        self.bitwise(register, &bits.to_ne_bytes(), &[0; 4]);
    }

    /// Clears the bits of a loaded address that are beyond a prefix.
    pub(crate) fn mask_address(&mut self, register: u32, prefix: u8) {
        self.bitwise(register, &octets(self.1.mask(prefix)), &octets(self.1.unspecified()));
    }

    /// Ends the rule unless the key that starts at register `from` is in a set.
    pub(crate) fn in_set(&mut self, set: &str, from: u32) {
        self.expression("lookup", |a| {
            a.text(1, set);
            a.number_be(2, from);
        });
    }

    /// Ends the rule if the key that starts at register `from` is in a set.
    pub(crate) fn not_in_set(&mut self, set: &str, from: u32) {
        self.expression("lookup", |a| {
            a.text(1, set);
            a.number_be(2, from);
            a.number_be(5, 1);
        });
    }

    /// Ends the rule unless a local socket is listening for the packet. Only meaningful for incoming packets: an
    /// outgoing packet always has its sender's socket.
    pub(crate) fn has_local_socket(&mut self) {
        self.expression("socket", |a| {
            a.number_be(1, 0); // NFT_SOCKET_TRANSPARENT; without a socket the rule ends here
            a.number_be(2, REGISTER);
        });
        self.compare(REGISTER, true, &[0]);
    }

    /// Loads a value from a map. Ends the rule if the key is missing.
    pub(crate) fn look_up(&mut self, map: &str, from: u32, to: u32) {
        self.expression("lookup", |a| {
            a.text(1, map);
            a.number_be(2, from);
            a.number_be(3, to);
        });
    }

    /// Adds a map element with a timeout, or refreshes the timeout if the element exists.
    pub(crate) fn update_element(&mut self, map: &str, from: u32, value: u32, seconds: u32) {
        self.dynset(1, map, from, value, Some(seconds));
    }

    /// Deletes an element from a map, if it exists.
    pub(crate) fn delete_element(&mut self, map: &str, from: u32, value: u32) {
        self.dynset(2, map, from, value, None);
    }

    pub(crate) fn dynset(&mut self, operation: u32, map: &str, from: u32, value: u32, seconds: Option<u32>) {
        self.expression("dynset", |a| {
            a.text(1, map);
            a.number_be(3, operation);
            a.number_be(4, from);
            a.number_be(5, value);
            if let Some(seconds) = seconds {
                a.put(6, &(u64::from(seconds) * 1000).to_be_bytes());
            }
        });
    }

    /// Applies DNAT to the address and port in two registers.
    pub(crate) fn dnat(&mut self, address: u32, port: u32) {
        self.nat(libc::NFT_NAT_DNAT, address, Some(port));
    }

    /// Changes the connection's destination address, and keeps its port.
    pub(crate) fn dnat_address(&mut self, address: u32) {
        self.nat(libc::NFT_NAT_DNAT, address, None);
    }

    /// Changes the connection's source address.
    pub(crate) fn snat(&mut self, address: IpAddr) {
        self.load_address(address);
        self.nat(libc::NFT_NAT_SNAT, REGISTER, None);
    }

    fn nat(&mut self, kind: i32, address: u32, port: Option<u32>) {
        let family = self.1;
        self.expression("nat", |a| {
            a.number_be(1, kind as u32);
            a.number_be(2, family as u32);
            a.number_be(3, address);
            port.into_iter().for_each(|port| a.number_be(5, port));
        });
    }

    /// Masquerades the connection: SNAT to this node's address.
    pub(crate) fn masquerade(&mut self) {
        self.expression("masq", |_| {});
    }

    /// Rejects the packet.
    pub(crate) fn reject(&mut self, reject_type: u32, code: u8) {
        self.expression("reject", |a| {
            a.number_be(1, reject_type);
            a.put(2, &[code]);
        });
    }

    /// Rejects a TCP packet with a reset. Ends the rule for other protocols.
    pub(crate) fn reject_with_tcp_reset(&mut self) {
        self.protocol_is(Protocol::Tcp);
        self.reject(1, 0);
    }

    /// Rejects the packet with ICMP port unreachable.
    pub(crate) fn reject_with_icmp(&mut self) {
        self.reject(0, self.1.select(3, 4));
    }

    /// Issues a verdict.
    pub(crate) fn verdict(&mut self, verdict: Verdict) {
        let (code, chain) = match verdict {
            Verdict::Accept => (1, None),
            Verdict::Drop => (0, None),
            Verdict::Jump(chain) => (-3, Some(chain)),
            Verdict::Return => (-5_i32, None),
        };
        self.expression("immediate", |a| {
            a.number_be(1, 0);
            a.nest(2, |a| {
                a.nest(VERDICT, |a| {
                    a.number_be(1, code as u32);
                    if let Some(chain) = chain {
                        a.text(2, chain);
                    }
                });
            });
        });
    }

    /// Ends the rule unless the source address is inside (or outside) of a range.
    pub(crate) fn source_in(&mut self, range: Range, inside: bool) {
        self.source_address(REGISTER);
        self.compare_range(range, inside);
    }

    /// Ends the rule unless the destination address is inside (or outside) of a range.
    pub(crate) fn destination_in(&mut self, range: Range, inside: bool) {
        self.destination_address(REGISTER);
        self.compare_range(range, inside);
    }

    fn compare_range(&mut self, range: Range, inside: bool) {
        self.mask_address(REGISTER, range.1);
        self.compare(REGISTER, inside, &octets(first_address(range)));
    }

    /// Ends the rule unless the destination is (or is not) an address of this node.
    pub(crate) fn destination_is_local(&mut self, local: bool) {
        self.is_local(2, local);
    }

    /// Ends the rule unless the source is (or is not) an address of this node.
    pub(crate) fn source_is_local(&mut self, local: bool) {
        self.is_local(1, local);
    }

    fn is_local(&mut self, side: u32, local: bool) {
        self.fib(3, side); // NFT_FIB_RESULT_ADDRTYPE
        self.compare(REGISTER, local, &u32::from(libc::RTN_LOCAL).to_ne_bytes());
    }

    /// Loads a result of a route lookup.
    fn fib(&mut self, result: u32, flags: u32) {
        self.expression("fib", |a| {
            a.number_be(1, REGISTER);
            a.number_be(2, result);
            a.number_be(3, flags);
        });
    }

    /// Ends the rule if the route to the source address leads through the input interface.
    pub(crate) fn fails_reverse_path_check(&mut self) {
        self.fib(1, 1 | 8); // NFT_FIB_RESULT_OIF, NFTA_FIB_F_SADDR | NFTA_FIB_F_IIF
        self.compare(REGISTER, true, &[0; 4]);
    }

    /// Ends the rule unless the connection had this destination before DNAT.
    pub(crate) fn original_destination_is(&mut self, address: IpAddr, protocol: Protocol, port: u16) {
        self.original_destination();
        self.compare(REGISTER, true, &octets(address));
        self.protocol_is(protocol); // `nft` infers the type of the port from it
        self.conntrack_original(libc::NFT_CT_PROTO_DST, REGISTER);
        self.compare(REGISTER, true, &port.to_be_bytes());
    }

    /// Ends the rule unless the destination address before DNAT was inside (or outside) of a range.
    pub(crate) fn original_destination_in(&mut self, range: Range, inside: bool) {
        self.original_destination();
        self.compare_range(range, inside);
    }

    fn original_destination(&mut self) {
        self.conntrack_original(self.1.select(libc::NFT_CT_DST_IP, libc::NFT_CT_DST_IP6), REGISTER);
    }

    /// Loads a field of the connection's original direction.
    fn conntrack_original(&mut self, key: i32, to: u32) {
        self.expression("ct", |a| {
            a.number_be(1, to);
            a.number_be(2, key as u32);
            a.put(3, &[0]); // IP_CT_DIR_ORIGINAL
        });
    }

    /// Ends the rule unless DNAT was applied to the connection.
    pub(crate) fn has_dnat_status(&mut self) {
        self.conntrack_has(libc::NFT_CT_STATUS, STATUS_DNAT);
    }

    /// Ends the rule unless the connection is in one of these states.
    pub(crate) fn has_state(&mut self, states: u32) {
        self.conntrack_has(libc::NFT_CT_STATE, states);
    }

    /// Ends the rule unless the input (or output) interface has corten's name prefix.
    pub(crate) fn is_pod_link(&mut self, name: Meta) {
        self.meta(name, REGISTER);
        self.compare(REGISTER, true, crate::links::PREFIX.as_bytes());
    }

    /// Ends the rule unless the name or kind of the input or output interface is (or is not) `name`.
    pub(crate) fn name_is(&mut self, key: Meta, name: &str, equal: bool) {
        self.meta(key, REGISTER);
        self.compare(REGISTER, equal, &interface_name(name));
    }

    /// Ends the rule unless an iptables extension matches.
    pub(crate) fn xtables_match(&mut self, name: &str, revision: u32, data: &[u8]) {
        self.expression("match", |a| {
            a.text(1, name);
            a.number_be(2, revision);
            a.put(3, data);
        });
    }

    /// Counts the packet.
    pub(crate) fn count(&mut self) {
        self.expression("counter", |_| {});
    }

    /// Ends the rule unless the mark has a bit.
    pub(crate) fn has_mark(&mut self, bit: u32) {
        self.meta(Meta::Mark, REGISTER);
        self.bitwise(REGISTER, &bit.to_ne_bytes(), &[0; 4]);
        self.compare(REGISTER, true, &bit.to_ne_bytes());
    }

    /// Sets or clears a bit of the packet mark, using `register` as scratch space.
    pub(crate) fn change_mark(&mut self, bit: u32, set: bool, register: u32) {
        self.meta(Meta::Mark, register);
        let flip = if set { bit } else { 0 };
        self.bitwise(register, &(!bit).to_ne_bytes(), &flip.to_ne_bytes());
        self.set_mark(register);
    }
}

/// Pads an interface name or kind to the length that the kernel compares.
pub(crate) fn interface_name(name: &str) -> [u8; libc::IFNAMSIZ] {
    std::array::from_fn(|index| name.as_bytes().get(index).copied().unwrap_or(0))
}
