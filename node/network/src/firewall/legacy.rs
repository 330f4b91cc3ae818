//! The filter tables of iptables-legacy and ip6tables-legacy. They are read from the kernel and changed through
//! the restore programs, which hold the xtables lock.
//!
//! Layouts are those of linux/netfilter_ipv4/ip_tables.h and linux/netfilter_ipv6/ip6_tables.h.

use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;

use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto, socket_with};

use super::accept::Accept;
use super::model::{Action, Chains, Condition, Hook, Rule, Side};
use super::{Backend, Table, program, xtables};
use crate::IpFamily;
use crate::netlink::{text, u16_at, u32_at};

const TABLE: &str = "filter";
const GET_INFO: i32 = 64;
const GET_ENTRIES: i32 = 65;
/// Size of the header of a match or target.
const EXTENSION_HEADER_SIZE: usize = 32;

/// The size of an entry without its extensions, and the offsets of its flags and of the offset of its target.
fn layout(family: IpFamily) -> (usize, usize, usize) {
    family.select((112, 82, 88), (168, 131, 140))
}

/// Whether the table exists. Reading one that does not would create it.
pub(super) fn is_in_use(family: IpFamily) -> bool {
    std::fs::read_to_string(format!("/proc/thread-self/net/{}_tables_names", family.select("ip", "ip6")))
        .is_ok_and(|names| names.lines().any(|name| name == TABLE))
}

/// Reads the tables that exist.
pub(super) fn read(families: &[IpFamily]) -> io::Result<Vec<Table>> {
    families.iter().copied().filter(|family| is_in_use(*family)).map(read_table).collect()
}

fn read_table(family: IpFamily) -> io::Result<Table> {
    let (domain, level) = family.select((AddressFamily::INET, libc::SOL_IP), (AddressFamily::INET6, libc::SOL_IPV6));
    let socket = socket_with(domain, SocketType::RAW, SocketFlags::CLOEXEC, Some(ipproto::RAW))?;
    let mut info = [0; 84];
    info[..TABLE.len()].copy_from_slice(TABLE.as_bytes());
    crate::sys::get_option(socket.as_fd(), level, GET_INFO, &mut info)?;
    let (header, size) = (36_usize.next_multiple_of(align_of::<u64>()), u32_at(&info, 80));
    let mut entries = vec![0; header + size as usize];
    entries[..TABLE.len()].copy_from_slice(TABLE.as_bytes());
    entries[32..36].copy_from_slice(&size.to_ne_bytes());
    crate::sys::get_option(socket.as_fd(), level, GET_ENTRIES, &mut entries)?;
    let chains = read_chains(family, &info, &entries[header..]).ok_or(io::ErrorKind::InvalidData)?;
    Ok(Table { backend: Backend::Legacy, family: family as u8, name: TABLE.to_owned(), chains })
}

/// User-defined chains are named by their offset, which is how jumps refer to them.
fn read_chains(family: IpFamily, info: &[u8], entries: &[u8]) -> Option<Chains> {
    let (size, _, target_offset) = layout(family);
    let built_in = [(Hook::Input, "INPUT"), (Hook::Forward, "FORWARD"), (Hook::Output, "OUTPUT")];
    let (mut chains, mut current, mut offset) = (Chains::new(), String::new(), 0);
    while offset < entries.len() {
        let next = offset + usize::from(u16_at(entries, offset + target_offset + 2)).max(size);
        let (entry, target) =
            entries.get(offset..next)?.split_at_checked(u16_at(entries, offset + target_offset).into())?;
        if let Some((hook, name)) =
            built_in.iter().find(|(hook, _)| u32_at(info, 36 + 4 * *hook as usize) as usize == offset)
        {
            current = (*name).to_owned();
            chains.entry(current.clone()).or_default().hook = Some(*hook);
        }
        if extension_name(target)? == "ERROR" {
            current = next.to_string();
        } else {
            chains.entry(current.clone()).or_default().rules.push(read_rule(family, entry, target)?);
        }
        offset = next;
    }
    for chain in chains.values_mut() {
        // The last entry is the policy.
        chain.drops_by_default = chain.rules.pop()?.action == Action::Deny;
    }
    Some(chains)
}

fn read_rule(family: IpFamily, entry: &[u8], target: &[u8]) -> Option<Rule> {
    // The flags for fragments, which only IPv4 has, and for a goto.
    let (fragment, goto) = family.select((1, 2), (0, 4));
    let (size, flags_offset, _) = layout(family);
    let (ip, mut matches) = entry.split_at_checked(size)?;
    // Two addresses and their masks, then two interface names and theirs.
    let length = family.bytes() as usize;
    let (addresses, interfaces) = ip.split_at(4 * length);
    let protocol = u16_at(interfaces, 64) as u8;
    let flags = ip[flags_offset];
    let is_negated = |bit: usize| ip[flags_offset + 1] >> bit & 1 != 0;
    let mut rule = Rule::default();
    for (index, side) in [Side::Source, Side::Destination].into_iter().enumerate() {
        let [network, mask] = [index, index + 2].map(|field| &addresses[length * field..][..length]);
        rule.conditions.push((Condition::address(side, family, network, mask), is_negated(3 + index)));
        let compared = interfaces[32 + 16 * index..][..16].iter().take_while(|mask| **mask != 0).count();
        if compared > 0 {
            let name = &interfaces[16 * index..][..compared];
            rule.conditions.push((Condition::interface(side, name), is_negated(index)));
        }
    }
    rule.conditions.extend((protocol != 0).then_some((Condition::Protocol(protocol), is_negated(6))));
    rule.conditions.extend((flags & fragment != 0).then_some((Condition::Unrelated, is_negated(5))));
    while !matches.is_empty() {
        let (extension, rest) = matches.split_at_checked(u16_at(matches, 0).into())?;
        xtables::read_match(&mut rule, &extension_name(extension)?, extension.get(EXTENSION_HEADER_SIZE..)?);
        matches = rest;
    }
    rule.action = match (extension_name(target)?.as_str(), u32_at(target, EXTENSION_HEADER_SIZE) as i32) {
        ("", -1) => Action::Deny,
        ("", -2) => Action::Accept,
        ("", -5) => Action::Return,
        ("", offset) if flags & goto != 0 => Action::Goto(offset.to_string()),
        ("", offset) => Action::Jump(offset.to_string()),
        (name, _) => xtables::read_target(name),
    };
    Some(rule)
}

fn extension_name(extension: &[u8]) -> Option<String> {
    extension.get(2..EXTENSION_HEADER_SIZE - 1).map(text)
}

/// Replaces our rules in a chain, in one transaction.
pub(super) fn write(table: &Table, name: &str, rules: &[(usize, Accept)]) -> io::Result<()> {
    let chain = &table.chains[name];
    let spec = |accept: &Accept| format!("{} -m comment --comment \"{}\"", accept.iptables(), accept.comment());
    let mut script = format!("*{TABLE}\n");
    for accept in chain.rules.iter().filter_map(Accept::from_rule) {
        script += &format!("-D {name} {}\n", spec(&accept));
    }
    for (before, accept) in rules.iter().rev() {
        let number = 1 + chain.rules[..*before].iter().filter(|rule| Accept::from_rule(rule).is_none()).count();
        script += &format!("-I {name} {number} {}\n", spec(accept));
    }
    program::run(&restore_program(table)?, &["--noflush", "--wait"], &(script + "COMMIT\n")).map(drop)
}

/// Finds the program that changes the table.
pub(super) fn restore_program(table: &Table) -> io::Result<PathBuf> {
    program::find(&format!("{}-legacy-restore", table.program()))
}
