//! The host checks: pure functions from host information to problems.

use corten_admin_api::problem::Problem;
use corten_admin_api::problem::Severity::{Error, Fatal, Warning};
use corten_config::Settings;
use rustix::thread::CapabilitySet;

use super::info::HostInfo;

/// The first version with `mount_setattr`.
const MIN_KERNEL: (u32, u32) = (5, 12);
const CONTROLLERS: [&str; 4] = ["cpu", "cpuset", "memory", "pids"];
/// Needed to set up containers, enter them and serve DNS. The process does not start without SYS_ADMIN and NET_ADMIN.
const CAPABILITIES: [CapabilitySet; 11] = [
    CapabilitySet::CHOWN,
    CapabilitySet::DAC_OVERRIDE,
    CapabilitySet::FOWNER,
    CapabilitySet::KILL,
    CapabilitySet::SETGID,
    CapabilitySet::SETUID,
    CapabilitySet::SETPCAP,
    CapabilitySet::NET_BIND_SERVICE,
    CapabilitySet::SYS_CHROOT,
    CapabilitySet::SYS_PTRACE,
    CapabilitySet::MKNOD,
];
/// File systems that cannot be the upper layer of an overlay. FUSE types start with `fuse`.
const UNSUPPORTED_FILE_SYSTEMS: [&str; 12] =
    ["overlay", "aufs", "nfs", "nfs4", "cifs", "smb3", "ceph", "9p", "vboxsf", "ecryptfs", "vfat", "exfat"];
const MIN_RUN_FREE_BYTES: u64 = 256 << 10;
/// 2025-01-01. An earlier clock was never set, and a CA created by it could already have expired.
const MIN_CLOCK_SECONDS: i64 = 1_735_689_600;

/// All problems, the most severe first.
pub(super) fn evaluate(facts: &HostInfo, settings: &Settings) -> Vec<Problem> {
    let mut found = vec![
        kernel(facts),
        namespaces(facts),
        cgroups(facts),
        clock(facts),
        run_directory(facts, settings),
        node_address(facts, settings),
        address_ranges(facts, settings),
    ];
    if settings.paths.external_runtime.is_none() {
        found.extend([privileges(facts), overlayfs(facts, settings), ca_bundle(facts)]);
    }
    let mut problems: Vec<Problem> = found.into_iter().flatten().collect();
    problems.sort_by_key(|problem| problem.severity);
    problems
}

fn kernel(facts: &HostInfo) -> Option<Problem> {
    let mut numbers = facts.kernel.split(|c: char| !c.is_ascii_digit()).map_while(|part| part.parse::<u32>().ok());
    let (major, minor) = MIN_KERNEL;
    ((numbers.next()?, numbers.next()?) < MIN_KERNEL).then(|| {
        let message = format!("Linux {} is too old to run containers", facts.kernel);
        Problem::new(Fatal, "KernelTooOld", message, format!("upgrade the kernel to {major}.{minor} or later"))
    })
}

fn namespaces(facts: &HostInfo) -> Option<Problem> {
    let kind = facts.missing_namespaces.first()?;
    let remedy = format!("run `sysctl user.max_{kind}_namespaces=15000`, or use a kernel that has them");
    Some(Problem::new(Fatal, "NamespacesUnavailable", format!("{kind} namespaces cannot be created"), remedy))
}

fn privileges(facts: &HostInfo) -> Option<Problem> {
    let missing = CAPABILITIES.into_iter().collect::<CapabilitySet>().difference(facts.capabilities);
    let names: Vec<String> = missing.iter_names().map(|(name, _)| format!("CAP_{name}")).collect();
    let message = if facts.is_in_user_namespace {
        "corten runs in a user namespace, where it cannot create the devices of containers".to_owned()
    } else if names.is_empty() {
        return None;
    } else {
        format!("containers cannot work without {}", names.join(", "))
    };
    let remedy = "run it as root with all capabilities: on the host, in a virtual machine or in a privileged container";
    Some(Problem::new(Error, "InsufficientPrivileges", message, remedy))
}

fn cgroups(facts: &HostInfo) -> Option<Problem> {
    if facts.cgroups_read_only {
        let remedy = "mount /sys/fs/cgroup read-write; a container that runs corten must be privileged";
        return Some(Problem::new(Fatal, "CgroupsReadOnly", "cgroups are mounted read-only", remedy));
    }
    let has = |name: &str| facts.cgroup_controllers.iter().any(|controller| controller == name);
    let missing: Vec<&str> = CONTROLLERS.into_iter().filter(|name| !has(name)).collect();
    let remedy = match missing.len() {
        0 => return None,
        count if count == CONTROLLERS.len() => {
            "mount cgroup2 at /sys/fs/cgroup (`ip netns exec` hides cgroups; `nsenter --net` does not)".to_owned()
        }
        _ => format!(
            "add `cgroup_enable={}` to the kernel command line (/boot/firmware/cmdline.txt on a Raspberry Pi) and reboot",
            missing.join(" cgroup_enable=")
        ),
    };
    let message = format!("pod limits are not enforced without the cgroup controllers: {}", missing.join(", "));
    Some(Problem::new(Warning, "CgroupControllersMissing", message, remedy))
}

fn clock(facts: &HostInfo) -> Option<Problem> {
    let (now, remedy) = (facts.now, "set the clock, for example with `timedatectl set-ntp true`");
    let Some(start) = facts.ca_valid_from else {
        let message = format!("the clock says {now:.0}, so new certificates would be invalid");
        return (now.as_second() < MIN_CLOCK_SECONDS).then(|| Problem::new(Fatal, "ClockNotSet", message, remedy));
    };
    (now < start || now.as_second() < MIN_CLOCK_SECONDS).then(|| {
        let message = format!("the clock says {now:.0}, when the cluster's CA is not valid yet, so TLS fails");
        let remedy = format!("{remedy}; if it is correct, restart corten, which backdates the CA");
        Problem::new(Error, "ClockBehind", message, remedy)
    })
}

fn run_directory(facts: &HostInfo, settings: &Settings) -> Option<Problem> {
    (facts.run_free_bytes? < MIN_RUN_FREE_BYTES).then(|| {
        let message = format!("the file system of {} is full, so pods cannot start", settings.paths.run_dir.display());
        Problem::new(Error, "RunDirectoryFull", message, "free space there, or remount it with a larger size")
    })
}

fn node_address(facts: &HostInfo, settings: &Settings) -> Option<Problem> {
    if let Some(second) = settings.node.second_ip.filter(|_| facts.has_node_ip && !facts.has_second_ip) {
        let message = format!("no interface has the node's second address {second}");
        let remedy = "restore the address, or start corten with another --node-ip";
        return Some(Problem::new(Warning, "NodeAddressMissing", message, remedy));
    }
    (!facts.has_node_ip).then(|| {
        let message = format!("no interface has the node's address {}", settings.node.ip);
        let remedy = "restore the address, or start corten with another --node-ip; a public address behind NAT belongs in \
                      --node-external-ip";
        Problem::new(Error, "NodeAddressMissing", message, remedy)
    })
}

fn address_ranges(facts: &HostInfo, settings: &Settings) -> Option<Problem> {
    let pods = settings.network.ranges.cluster_cidrs().into_iter().map(|range| ("--cluster-cidr", range));
    let services = settings.network.ranges.service_cidrs().into_iter().map(|range| ("--service-cidr", range));
    pods.chain(services).find_map(|(option, range)| {
        let (network, interface) =
            facts.networks.iter().find(|(network, _)| range.contains(network) || network.contains(&range))?;
        // The more specific route wins: either the cluster's traffic is diverted, or some other hosts are hidden.
        let severity = if range.contains(network) { Error } else { Warning };
        let message = format!("{option} {range} overlaps the network {network} on {interface}");
        let remedy = format!("remove that network, or create the cluster with another {option}");
        Some(Problem::new(severity, "AddressRangeOverlap", message, remedy))
    })
}

fn overlayfs(facts: &HostInfo, settings: &Settings) -> Option<Problem> {
    if !facts.has_overlayfs {
        let remedy = "run `modprobe overlay`; after a kernel upgrade, reboot first";
        return Some(Problem::new(Fatal, "OverlayfsUnavailable", "the kernel has no overlayfs", remedy));
    }
    let kind = facts.data_file_system.as_str();
    (UNSUPPORTED_FILE_SYSTEMS.contains(&kind) || kind.starts_with("fuse")).then(|| {
        let kind = if kind == "overlay" { "overlayfs" } else { kind };
        let message =
            format!("--data-dir {} is on {kind}, which cannot hold containers", settings.paths.data_dir.display());
        let remedy = "choose a directory on ext4, XFS or Btrfs; in a container, mount a volume there";
        Problem::new(Fatal, "UnsupportedFileSystem", message, remedy)
    })
}

fn ca_bundle(facts: &HostInfo) -> Option<Problem> {
    let message = "no system CA certificates were found, so pulls from public registries fail";
    (!facts.has_ca_bundle)
        .then(|| Problem::new(Warning, "CABundleMissing", message, "install the ca-certificates package"))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[track_caller]
    fn check(change: impl FnOnce(&mut HostInfo), expected: &str) {
        let mut facts = HostInfo {
            kernel: "6.1.0-28-amd64".into(),
            has_overlayfs: true,
            missing_namespaces: Vec::new(),
            capabilities: CapabilitySet::all() - CapabilitySet::SYS_RESOURCE,
            is_in_user_namespace: false,
            cgroup_controllers: CONTROLLERS.map(String::from).into(),
            cgroups_read_only: false,
            data_file_system: "ext4".into(),
            run_free_bytes: Some(50 << 20),
            has_ca_bundle: true,
            now: "2026-06-01T00:00:00Z".parse().unwrap(),
            ca_valid_from: None,
            has_node_ip: true,
            has_second_ip: true,
            networks: vec![("192.168.1.0/24".parse().unwrap(), "eth0".into())],
        };
        change(&mut facts);
        let mut settings = Settings::with_dirs(Path::new("/data"), Path::new("/run"));
        settings.node.second_ip = "2001:db8::1".parse().ok();
        settings.network.ranges.ipv6 = Some(corten_config::network::Ipv6Ranges {
            cluster_cidr: "fd00:42::/56".parse().unwrap(),
            service_cidr: "fd00:43::/112".parse().unwrap(),
        });
        let problems = evaluate(&facts, &settings);
        let found: Vec<_> =
            problems.iter().map(|problem| format!("{:?} {}", problem.severity, problem.reason)).collect();
        assert_eq!(found.join(", "), expected);
    }

    #[test]
    fn kernel_versions_are_compared_numerically() {
        for release in ["5.12.0", "5.15.0-91-generic", "6.6.51+rpt-rpi-v8", "10.0-rc1"] {
            check(|facts| facts.kernel = release.into(), "");
        }
        for release in ["5.4.0-200-generic", "5.11.22", "4.18.0-553.el8_10.x86_64"] {
            check(|facts| facts.kernel = release.into(), "Fatal KernelTooOld");
        }
    }

    #[test]
    fn each_defect_is_reported() {
        check(|facts| facts.has_overlayfs = false, "Fatal OverlayfsUnavailable");
        check(|facts| facts.missing_namespaces = vec!["net"], "Fatal NamespacesUnavailable");
        check(|facts| facts.cgroup_controllers.retain(|name| name != "memory"), "Warning CgroupControllersMissing");
        check(|facts| facts.capabilities.remove(CapabilitySet::MKNOD), "Error InsufficientPrivileges");
        check(|facts| facts.is_in_user_namespace = true, "Error InsufficientPrivileges");
        check(|facts| facts.cgroups_read_only = true, "Fatal CgroupsReadOnly");
        check(|facts| facts.data_file_system = "fuse.sshfs".into(), "Fatal UnsupportedFileSystem");
        check(|facts| facts.run_free_bytes = Some(0), "Error RunDirectoryFull");
        check(|facts| facts.has_ca_bundle = false, "Warning CABundleMissing");
        check(|facts| facts.now = corten_base::Timestamp::UNIX_EPOCH, "Fatal ClockNotSet");
        check(|facts| facts.ca_valid_from = "2026-05-31T12:00:00Z".parse().ok(), "");
        check(|facts| facts.ca_valid_from = "2026-06-03T00:00:00Z".parse().ok(), "Error ClockBehind");
        check(|facts| facts.has_node_ip = false, "Error NodeAddressMissing");
        check(|facts| facts.has_second_ip = false, "Warning NodeAddressMissing");
        check(|facts| facts.networks[0].0 = "fd00:42::/64".parse().unwrap(), "Error AddressRangeOverlap");
        check(|facts| facts.networks[0].0 = "10.42.0.0/24".parse().unwrap(), "Error AddressRangeOverlap");
        check(|facts| facts.networks[0].0 = "10.0.0.0/8".parse().unwrap(), "Warning AddressRangeOverlap");
    }
}
