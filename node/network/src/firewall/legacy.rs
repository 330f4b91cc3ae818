//! The filter table of iptables-legacy. It is read from the kernel and changed through `iptables-legacy-restore`, which
//! holds the xtables lock.
//!
//! Layouts are those of linux/netfilter_ipv4/ip_tables.h.

use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;

use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto, socket_with};

use super::accept::Accept;
use super::model::{Action, Chain, Chains, Condition, Hook, Rule, Side};
use super::{Backend, Table, program, xtables};
use crate::netlink::{text, u16_at, u32_at};

const TABLE: &str = "filter";
const GET_INFO: i32 = 64;
const GET_ENTRIES: i32 = 65;
/// Size of struct ipt_entry.
const ENTRY_SIZE: usize = 112;
/// Size of the header of a match or target.
const EXTENSION_HEADER_SIZE: usize = 32;

/// Whether the table exists. Reading one that does not would create it.
pub(super) fn is_in_use() -> bool {
    std::fs::read_to_string("/proc/thread-self/net/ip_tables_names")
        .is_ok_and(|names| names.lines().any(|name| name == TABLE))
}

/// Reads the table, if it exists.
pub(super) fn read() -> io::Result<Option<Table>> {
    if !is_in_use() {
        return Ok(None);
    }
    let socket = socket_with(AddressFamily::INET, SocketType::RAW, SocketFlags::CLOEXEC, Some(ipproto::RAW))?;
    let mut info = [0; 84];
    info[..TABLE.len()].copy_from_slice(TABLE.as_bytes());
    crate::sys::get_ip_option(socket.as_fd(), GET_INFO, &mut info)?;
    let (header, size) = (36_usize.next_multiple_of(align_of::<u64>()), u32_at(&info, 80));
    let mut entries = vec![0; header + size as usize];
    entries[..TABLE.len()].copy_from_slice(TABLE.as_bytes());
    entries[32..36].copy_from_slice(&size.to_ne_bytes());
    crate::sys::get_ip_option(socket.as_fd(), GET_ENTRIES, &mut entries)?;
    let chains = read_chains(&info, &entries[header..]).ok_or(io::ErrorKind::InvalidData)?;
    Ok(Some(Table { backend: Backend::Legacy, family: crate::nftables::IP, name: TABLE.to_owned(), chains }))
}

/// User-defined chains are named by their offset, which is how jumps refer to them.
fn read_chains(info: &[u8], entries: &[u8]) -> Option<Chains> {
    let built_in = [(Hook::Input, "INPUT"), (Hook::Forward, "FORWARD"), (Hook::Output, "OUTPUT")];
    let (mut chains, mut current, mut offset) = (Chains::new(), String::new(), 0);
    while offset < entries.len() {
        let next = offset + usize::from(u16_at(entries, offset + 90)).max(ENTRY_SIZE);
        let (entry, target) = entries.get(offset..next)?.split_at_checked(u16_at(entries, offset + 88).into())?;
        if let Some((hook, name)) =
            built_in.iter().find(|(hook, _)| u32_at(info, 36 + 4 * *hook as usize) as usize == offset)
        {
            current = (*name).to_owned();
            chains.entry(current.clone()).or_default().hook = Some(*hook);
        }
        if extension_name(target)? == "ERROR" {
            current = next.to_string();
        } else {
            chains.entry(current.clone()).or_default().rules.push(read_rule(entry, target)?);
        }
        offset = next;
    }
    for chain in chains.values_mut() {
        // The last entry is the policy.
        chain.drops_by_default = chain.rules.pop()?.action == Action::Deny;
    }
    Some(chains)
}

fn read_rule(entry: &[u8], target: &[u8]) -> Option<Rule> {
    const FRAGMENT: u8 = 1;
    const GOTO: u8 = 2;
    let (ip, mut matches) = entry.split_at_checked(ENTRY_SIZE)?;
    let (protocol, flags, is_negated) = (u16_at(ip, 80) as u8, ip[82], |bit: usize| ip[83] >> bit & 1 != 0);
    let mut rule = Rule::default();
    for (index, side) in [Side::Source, Side::Destination].into_iter().enumerate() {
        let address = Condition::address(side, &ip[4 * index..][..4], &ip[8 + 4 * index..][..4]);
        rule.conditions.push((address, is_negated(3 + index)));
        let compared = ip[48 + 16 * index..][..16].iter().take_while(|mask| **mask != 0).count();
        if compared > 0 {
            rule.conditions.push((Condition::interface(side, &ip[16 + 16 * index..][..compared]), is_negated(index)));
        }
    }
    rule.conditions.extend((protocol != 0).then_some((Condition::Protocol(protocol), is_negated(6))));
    rule.conditions.extend((flags & FRAGMENT != 0).then_some((Condition::Unrelated, is_negated(5))));
    while !matches.is_empty() {
        let (extension, rest) = matches.split_at_checked(u16_at(matches, 0).into())?;
        xtables::read_match(&mut rule, &extension_name(extension)?, extension.get(EXTENSION_HEADER_SIZE..)?);
        matches = rest;
    }
    rule.action = match (extension_name(target)?.as_str(), u32_at(target, EXTENSION_HEADER_SIZE) as i32) {
        ("", -1) => Action::Deny,
        ("", -2) => Action::Accept,
        ("", -5) => Action::Return,
        ("", offset) if flags & GOTO != 0 => Action::Goto(offset.to_string()),
        ("", offset) => Action::Jump(offset.to_string()),
        (name, _) => xtables::read_target(name),
    };
    Some(rule)
}

fn extension_name(extension: &[u8]) -> Option<String> {
    extension.get(2..EXTENSION_HEADER_SIZE - 1).map(text)
}

/// Replaces our rules in a chain, in one transaction.
pub(super) fn write(name: &str, chain: &Chain, rules: &[(usize, Accept)]) -> io::Result<()> {
    let spec = |accept: &Accept| format!("{} -m comment --comment \"{}\"", accept.iptables(), accept.comment());
    let mut script = format!("*{TABLE}\n");
    for accept in chain.rules.iter().filter_map(Accept::from_rule) {
        script += &format!("-D {name} {}\n", spec(&accept));
    }
    for (before, accept) in rules.iter().rev() {
        let number = 1 + chain.rules[..*before].iter().filter(|rule| Accept::from_rule(rule).is_none()).count();
        script += &format!("-I {name} {number} {}\n", spec(accept));
    }
    program::run(&restore_program()?, &["--noflush", "--wait"], &(script + "COMMIT\n")).map(drop)
}

/// Finds the program that changes the table.
pub(super) fn restore_program() -> io::Result<PathBuf> {
    program::find("iptables-legacy-restore")
}
