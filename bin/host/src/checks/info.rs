//! Collects the host information that the checks evaluate. Read-only.

use std::fs;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::Path;

use corten_base::mountinfo::{self, Mount};
use corten_base::{Clock, Timestamp};
use corten_config::Settings;
use corten_roles::options::Engines;
use ipnet::{IpNet, Ipv4Net};
use rustix::fs::StatVfsMountFlags;
use rustix::mount::{FsOpenFlags, fsopen};
use rustix::thread::CapabilitySet;

use crate::address;

pub(super) struct HostInfo {
    /// As `uname -r` prints it.
    pub(super) kernel: String,
    pub(super) has_overlayfs: bool,
    /// Namespace types that the kernel lacks or that a sysctl limits to zero.
    pub(super) missing_namespaces: Vec<&'static str>,
    pub(super) capabilities: CapabilitySet,
    pub(super) is_in_user_namespace: bool,
    pub(super) cgroup_controllers: Vec<String>,
    pub(super) cgroups_read_only: bool,
    /// Type of the file system that holds containers' writable layers.
    pub(super) data_file_system: String,
    pub(super) run_free_bytes: Option<u64>,
    pub(super) has_ca_bundle: bool,
    pub(super) now: Timestamp,
    pub(super) ca_valid_from: Option<Timestamp>,
    pub(super) has_node_ip: bool,
    /// Also true if the node has no second address.
    pub(super) has_second_ip: bool,
    /// Directly connected networks and their interfaces, without the cluster's own.
    pub(super) networks: Vec<(IpNet, String)>,
}

pub(super) fn read(settings: &Settings) -> HostInfo {
    let mounts = mountinfo::read().unwrap_or_default();
    let (cgroup_controllers, cgroups_read_only) = cgroups(&mounts);
    let existing = |path: &Path| path.ancestors().find_map(|path| path.canonicalize().ok()).unwrap_or_default();
    let run = rustix::fs::statvfs(existing(&settings.paths.run_dir)).ok().filter(|disk| disk.f_blocks > 0);
    let is_missing = |kind: &&str| {
        !Path::new("/proc/self/ns").join(kind).exists()
            || read_text(format!("/proc/sys/user/max_{kind}_namespaces")).trim() == "0"
    };
    HostInfo {
        kernel: rustix::system::uname().release().to_string_lossy().into_owned(),
        // Unlike /proc/filesystems, this also finds a module that is not loaded yet.
        has_overlayfs: fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC).err() != Some(rustix::io::Errno::NODEV),
        missing_namespaces: ["mnt", "pid", "net", "ipc", "uts"].into_iter().filter(is_missing).collect(),
        capabilities: rustix::thread::capabilities(None).map_or(CapabilitySet::all(), |sets| sets.effective),
        // The initial namespace maps all IDs. A kernel without user namespaces has no such file.
        is_in_user_namespace: read_text("/proc/self/uid_map")
            .split_whitespace()
            .nth(2)
            .is_some_and(|ids| ids != "4294967295"),
        cgroup_controllers,
        cgroups_read_only,
        data_file_system: mountinfo::containing(&mounts, &existing(&settings.paths.engine().data_dir))
            .map_or_else(String::new, |mount| mount.file_system.clone()),
        run_free_bytes: run
            .map(|disk| if disk.f_files > 0 && disk.f_ffree == 0 { 0 } else { disk.f_bfree * disk.f_frsize }),
        has_ca_bundle: corten_http::system_ca_certificates() > 0,
        now: Clock::system().now(),
        ca_valid_from: ca_valid_from(settings),
        has_node_ip: address::is_local(settings.node.ip),
        has_second_ip: settings.node.second_ip.is_none_or(address::is_local),
        networks: networks(settings),
    }
}

/// Returns the time from which this machine can use the cluster's CA, if it has one.
fn ca_valid_from(settings: &Settings) -> Option<Timestamp> {
    let path = settings.paths.pki_dir().join("ca.crt");
    match corten_pki::valid_from(&fs::read_to_string(&path).unwrap_or_default()) {
        // A worker does not check the validity of its trust anchor, and passes it to no client.
        Some(_) if settings.node.server.is_some() => Some(Timestamp::UNIX_EPOCH),
        Some(start) => Some(start),
        None => fs::metadata(path).and_then(|file| file.modified()).ok()?.try_into().ok(),
    }
}

fn read_text(path: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

/// The controllers of all visible hierarchies, and whether one of them is read-only.
fn cgroups(mounts: &[Mount]) -> (Vec<String>, bool) {
    let (mut controllers, mut read_only) = (Vec::new(), false);
    for mount in mounts {
        let names = match &*mount.file_system {
            "cgroup" if mount.target.join("cgroup.procs").exists() => mount.options.replace(',', " "),
            "cgroup2" if mount.target.join("cgroup.procs").exists() => {
                read_text(mount.target.join("cgroup.controllers"))
            }
            _ => continue,
        };
        controllers.extend(names.split_whitespace().map(str::to_owned));
        read_only |=
            rustix::fs::statvfs(&mount.target).is_ok_and(|disk| disk.f_flag.contains(StatVfsMountFlags::RDONLY));
    }
    (controllers, read_only)
}

fn networks(settings: &Settings) -> Vec<(IpNet, String)> {
    /// Shorter prefixes are default routes, which VPN clients split in halves.
    const MIN_PREFIX: u8 = 8;
    let ipv4 = read_text("/proc/net/route");
    let ipv6 = settings.network.ranges.ipv6.map(|_| read_text("/proc/net/ipv6_route")).unwrap_or_default();
    let all = ipv4.lines().filter_map(ipv4_network).chain(ipv6.lines().filter_map(ipv6_network));
    let foreign =
        all.filter(|(network, interface)| !interface.starts_with("corten") && network.prefix_len() >= MIN_PREFIX);
    foreign.map(|(network, interface)| (network, interface.to_owned())).collect()
}

/// Parses a line of `/proc/net/route`, whose addresses are hexadecimal in host byte order, if it has no gateway.
fn ipv4_network(line: &str) -> Option<(IpNet, &str)> {
    let address = |hex: &str| u32::from_str_radix(hex, 16).ok().map(|number| Ipv4Addr::from(number.to_ne_bytes()));
    let fields: Vec<&str> = line.split_whitespace().collect();
    let &[interface, destination, "00000000", _, _, _, _, mask, ..] = fields.as_slice() else { return None };
    let network = Ipv4Net::with_netmask(address(destination)?, address(mask)?).ok()?;
    (interface != "*").then_some((network.into(), interface))
}

/// The same for `/proc/net/ipv6_route`, which has the routes of all tables. Those that reject packets are on `lo`.
fn ipv6_network(line: &str) -> Option<(IpNet, &str)> {
    let address = |hex: &str| u128::from_str_radix(hex, 16).ok().map(Ipv6Addr::from);
    let fields: Vec<&str> = line.split_whitespace().collect();
    let &[destination, length, _, _, gateway, _, _, _, _, interface] = fields.as_slice() else { return None };
    let network = IpNet::new(address(destination)?.into(), u8::from_str_radix(length, 16).ok()?).ok()?;
    (interface != "lo" && address(gateway)?.is_unspecified()).then_some((network, interface))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directly_connected_ipv6_networks_count() {
        let route = |gateway: u128, interface: &str| {
            let line = format!(
                "fd000042{:024x} 40 {:032x} 00 {gateway:032x} 00000100 00000001 00000000 00000001 {interface}",
                0, 0
            );
            ipv6_network(&line).map(|(network, interface)| format!("{network} {interface}"))
        };
        assert_eq!(
            [route(0, "eth0"), route(1, "eth0"), route(0, "lo")],
            [Some("fd00:42::/64 eth0".into()), None, None]
        );
    }
}
