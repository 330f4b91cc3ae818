//! iptables extensions, which have the same binary form in iptables-legacy and iptables-nft. Pure.
//!
//! Layouts are those of linux/netfilter/xt_*.h.

use super::model::{Action, Condition, Rule};
use crate::netlink::{text, u16_at, u32_at};

pub(super) const CONNTRACK_REVISION: u32 = 3;
// Offsets in struct xt_conntrack_mtinfo3.
const MATCH_FLAGS: usize = 146;
const INVERT_FLAGS: usize = 148;
const STATE_MASK: usize = 150;
const BY_STATE: u16 = 1;
/// Marks a conntrack match that was written as `-m state`.
const STATE_ALIAS: u16 = 1 << 13;

/// Adds a match extension to a rule.
pub(super) fn read_match(rule: &mut Rule, name: &str, data: &[u8]) {
    const LOCAL: u16 = 1 << libc::RTN_LOCAL;
    const INVERT_DESTINATION: u32 = 2;
    rule.conditions.push(match name {
        "comment" => {
            rule.comment = text(data);
            return;
        }
        "conntrack" if u16_at(data, MATCH_FLAGS) & !STATE_ALIAS == BY_STATE => {
            (Condition::State(u16_at(data, STATE_MASK)), u16_at(data, INVERT_FLAGS) & BY_STATE != 0)
        }
        "state" => (Condition::State(u32_at(data, 0) as u16), false),
        "addrtype" if (u16_at(data, 0), u16_at(data, 2)) == (0, LOCAL) => {
            (Condition::ToHost, u32_at(data, 4) & INVERT_DESTINATION != 0)
        }
        "limit" => (Condition::RateLimit, false),
        _ => (Condition::Unknown, false),
    });
}

/// The action of a target extension.
pub(super) fn read_target(name: &str) -> Action {
    match name {
        "REJECT" => Action::Deny,
        "LOG" | "NFLOG" => Action::Log,
        _ => Action::Continue,
    }
}

/// The data of `-m tcp --dport` and `-m udp --dport`: the range of source ports, that of destination ports, and flags.
pub(super) fn destination_port(port: u16) -> Vec<u8> {
    let mut data = [0, u16::MAX, port, port].map(u16::to_ne_bytes).concat();
    data.resize(12_usize.next_multiple_of(align_of::<u64>()), 0);
    data
}

/// The data of `-m conntrack --ctstate`.
pub(super) fn conntrack(states: u16) -> Vec<u8> {
    let mut data = vec![0; 164_usize.next_multiple_of(align_of::<u64>())];
    data[MATCH_FLAGS..][..2].copy_from_slice(&BY_STATE.to_ne_bytes());
    data[STATE_MASK..][..2].copy_from_slice(&states.to_ne_bytes());
    data
}
