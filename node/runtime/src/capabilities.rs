//! Computes a container's capabilities.

use corten_spec::ContainerSpec;

use crate::types::{Error, Result};

/// Names of all capabilities, by number.
const CAPABILITIES: [&str; 41] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "KILL",
    "SETGID",
    "SETUID",
    "SETPCAP",
    "LINUX_IMMUTABLE",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_ADMIN",
    "NET_RAW",
    "IPC_LOCK",
    "IPC_OWNER",
    "SYS_MODULE",
    "SYS_RAWIO",
    "SYS_CHROOT",
    "SYS_PTRACE",
    "SYS_PACCT",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_NICE",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "MKNOD",
    "LEASE",
    "AUDIT_WRITE",
    "AUDIT_CONTROL",
    "SETFCAP",
    "MAC_OVERRIDE",
    "MAC_ADMIN",
    "SYSLOG",
    "WAKE_ALARM",
    "BLOCK_SUSPEND",
    "AUDIT_READ",
    "PERFMON",
    "BPF",
    "CHECKPOINT_RESTORE",
];

/// `CAP_MKNOD`.
pub(crate) const MKNOD: u32 = 27;

/// containerd's default capabilities.
const DEFAULT: [&str; 14] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "FSETID",
    "FOWNER",
    "MKNOD",
    "NET_RAW",
    "SETGID",
    "SETUID",
    "SETFCAP",
    "SETPCAP",
    "NET_BIND_SERVICE",
    "SYS_CHROOT",
    "KILL",
    "AUDIT_WRITE",
];

/// Returns the container's capabilities by number. Those that this process lacks cannot be granted and are omitted.
pub fn for_container(spec: &ContainerSpec) -> Result<Vec<u32>> {
    let mut granted: Vec<&str> = if spec.privileged || has_all(&spec.cap_add) {
        CAPABILITIES.to_vec()
    } else if has_all(&spec.cap_drop) {
        Vec::new()
    } else {
        DEFAULT.to_vec()
    };
    for name in spec.cap_add.iter().map(|name| normalize(name)).filter(|name| name != "ALL") {
        let known = CAPABILITIES.iter().find(|candidate| **candidate == name);
        let known = known.ok_or_else(|| Error::new("CreateContainerError", format!("unknown capability {name:?}")))?;
        if !granted.contains(known) {
            granted.push(known);
        }
    }
    if !spec.privileged {
        granted.retain(|capability| !spec.cap_drop.iter().any(|name| normalize(name) == **capability));
    }
    let permitted = rustix::thread::capabilities(None).map(|sets| sets.permitted.bits()).unwrap_or(u64::MAX);
    let numbers = CAPABILITIES
        .iter()
        .zip(0_u32..)
        .filter(|(name, number)| granted.contains(name) && permitted & (1 << number) != 0);
    Ok(numbers.map(|(_, number)| number).collect())
}

/// Removes the additions that containerd ignores and Docker does not: unknown names, and `ALL` if it is also dropped.
pub(crate) fn apply_cri_rules(spec: &mut ContainerSpec) {
    let drops_all = has_all(&spec.cap_drop);
    spec.cap_add.retain(|name| match normalize(name).as_str() {
        "ALL" => !drops_all,
        known if CAPABILITIES.contains(&known) => true,
        _ => {
            tracing::warn!(
                pod = spec.pod_uid,
                container = spec.name,
                capability = name,
                "ignoring an unknown capability"
            );
            false
        }
    });
}

fn has_all(names: &[String]) -> bool {
    names.iter().any(|name| name.eq_ignore_ascii_case("ALL"))
}

fn normalize(name: &str) -> String {
    name.to_uppercase().trim_start_matches("CAP_").to_owned()
}

/// Returns the number of a capability given its full name, such as `CAP_KILL`.
pub(crate) fn number(name: &str) -> Option<u32> {
    let plain = name.strip_prefix("CAP_")?;
    CAPABILITIES.iter().zip(0..).find(|(candidate, _)| **candidate == plain).map(|(_, number)| number)
}

/// The full names of all capabilities.
pub(crate) fn names() -> Vec<String> {
    CAPABILITIES.iter().map(|name| format!("CAP_{name}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_match_the_kernel() {
        let at = |name: &str| CAPABILITIES.iter().position(|candidate| *candidate == name);
        assert_eq!(at("MKNOD"), Some(MKNOD as usize));
        assert_eq!([number("CAP_MKNOD"), number("MKNOD"), number("CAP_NONE")], [Some(MKNOD), None, None]);
        assert_eq!((at("SYS_ADMIN"), at("SYSLOG"), at("CHECKPOINT_RESTORE")), (Some(21), Some(34), Some(40)));
    }

    #[test]
    fn pods_ignore_unknown_capabilities_and_drop_all_before_adding() {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        for (drop, expected) in [(&["ALL"][..], &["CAP_KILL"][..]), (&[], &["all", "CAP_KILL"])] {
            let cap_add = names(&["all", "FLY", "CAP_KILL"]);
            let mut spec = ContainerSpec { cap_add, cap_drop: names(drop), ..ContainerSpec::default() };
            apply_cri_rules(&mut spec);
            assert_eq!(spec.cap_add, expected);
        }
    }
}
