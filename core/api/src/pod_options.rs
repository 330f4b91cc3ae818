//! Settings of a pod that Kubernetes does not have, as JSON in the annotation [`ANNOTATION`].
//!
//! Invariant: whatever gives access to the host's devices also needs a `hostPath` volume, so that admission policies
//! that know nothing of this annotation still see it.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::api::core::v1::{Pod, PodSpec};

/// The annotation. It is immutable on a pod.
pub const ANNOTATION: &str = "corten.dev/pod-options";
/// Label of the nodes that implement the annotation, with the value `true`.
pub const NODE_LABEL: &str = "corten.dev/pod-options";
/// The `hostPath` that devices and device rules need.
pub const DEVICE_DIR: &str = "/dev";
/// The names of resource limits.
pub const ULIMITS: [&str; 16] = [
    "as",
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nice",
    "nofile",
    "nproc",
    "rss",
    "rtprio",
    "rttime",
    "sigpending",
    "stack",
];
/// The limits that, when raised, take memory or CPU time from other pods.
const SHARED_ULIMITS: [&str; 5] = ["memlock", "msgqueue", "nice", "rtprio", "sigpending"];
const TMPFS_FLAGS: [&str; 10] = ["rw", "ro", "exec", "noexec", "suid", "nosuid", "dev", "nodev", "noatime", "relatime"];
const TMPFS_KEYS: [&str; 6] = ["size", "mode", "uid", "gid", "nr_inodes", "nr_blocks"];
/// Size limit of the annotation.
const MAX_BYTES: usize = 32 << 10;
/// The kernel's limit for a host name and a domain name.
const MAX_NAME_BYTES: usize = 64;

/// The settings. Those of containers apply to all but the ephemeral ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct PodOptions {
    /// Resolves names as a Docker container does.
    pub resolver: Option<Resolver>,
    /// The labels of a pod on the same node and in the same namespace, whose network this one uses.
    pub network_of: BTreeMap<String, String>,
    /// A host name that need not be a DNS label.
    pub hostname: Option<String>,
    /// NIS domain name.
    pub domain_name: Option<String>,
    /// `user[:group]`, by name or number, in place of the image's.
    pub user: Option<String>,
    /// Uses the node's UTS namespace.
    pub host_uts: Option<bool>,
    /// Uses the node's cgroup namespace.
    pub host_cgroup: Option<bool>,
    /// Allows every namespaced sysctl in the pod's security context.
    pub unsafe_sysctls: Option<bool>,
    /// Leaves out the `KUBERNETES_*` variables.
    pub omit_api_variables: Option<bool>,
    /// Lets the pod of a ReplicaSet end, after which it is not replaced.
    pub finish: Option<Finish>,
    /// Gets no connections as a Service's fallback before it listens on one of these TCP ports; on any, if there are none.
    pub await_listener: Option<Vec<u16>>,
    /// The node's Docker socket, if the pod mounts it, also shows the compose services of this namespace and of those that
    /// share a network with it. The node may read their pods and logs.
    pub docker_view: Option<bool>,
    /// Resource limits of processes, by name.
    pub ulimits: BTreeMap<String, Ulimit>,
    /// Devices of the host.
    pub devices: Vec<Device>,
    /// Rules of the device cgroup, such as `c 188:* rwm`.
    pub device_rules: Vec<String>,
    /// The options of a new tmpfs for each container start, by mount path. It replaces the volume there.
    pub tmpfs: BTreeMap<String, Vec<String>>,
    /// The mount paths of volumes that, while empty, get the image's files at that path.
    pub fill: Vec<String>,
    /// OOM score adjustment.
    pub oom_score_adj: Option<i32>,
    /// The OOM killer ends single processes instead of the container.
    pub single_process_oom: Option<bool>,
    /// Maximum number of processes.
    pub pids_limit: Option<u32>,
    /// Relative CPU weight.
    pub cpu_shares: Option<u32>,
    /// Allowed CPUs, such as `0-3,7`.
    pub cpuset: Option<String>,
}

/// The view of DNS at 127.0.0.11.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Resolver {
    /// The [networks](crate::networks) whose members the pod finds, each with the pod's fixed address there.
    pub networks: BTreeMap<String, Option<Ipv4Addr>>,
    /// The servers for other names, in place of the node's.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub servers: Vec<IpAddr>,
    /// Other names do not resolve, except through `servers`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub internal: Option<bool>,
}

/// When a container is not restarted: after it has exited with 0 by itself, or has used up its restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Finish {
    /// Limit for the restarts after failures.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_restarts: Option<u32>,
}

/// A resource limit; -1 is unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ulimit {
    /// The limit in force.
    pub soft: i64,
    /// The limit to which a process may raise that.
    pub hard: i64,
}

/// A device node of the host, or a directory of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Device {
    /// Path on the host.
    pub source: String,
    /// Path in the container.
    pub target: String,
    /// Any of `r`, `w` and `m`.
    pub access: String,
}

/// A rule of the device cgroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceRule<'a> {
    /// `a` (all), `b` (block) or `c` (character).
    pub kind: &'a str,
    /// Major number; -1 for any.
    pub major: i32,
    /// Minor number; -1 for any.
    pub minor: i32,
    /// Any of `r`, `w` and `m`.
    pub access: &'a str,
}

impl<'a> DeviceRule<'a> {
    /// Parses a rule such as `c 188:* rwm`.
    #[must_use]
    pub fn parse(rule: &'a str) -> Option<Self> {
        let [kind @ ("a" | "b" | "c"), numbers, access] = rule.split(' ').collect::<Vec<_>>()[..] else { return None };
        let number = |text: &str| if text == "*" { Some(-1) } else { text.parse().ok().filter(|number| *number >= 0) };
        let (major, minor) = numbers.split_once(':')?;
        is_access(access).then_some(Self { kind, major: number(major)?, minor: number(minor)?, access })
    }
}

impl PodOptions {
    /// Parses the annotation.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.len() > MAX_BYTES {
            return Err(format!("must be at most {MAX_BYTES} bytes"));
        }
        let options: Self = serde_json::from_str(text).map_err(|error| error.to_string())?;
        options.check().map(|()| options)
    }

    /// Returns the annotation of a pod, which is checked against its spec.
    pub fn try_of(pod: &Pod) -> Result<Self, String> {
        let text = pod.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION));
        text.zip(pod.spec.as_ref()).map_or_else(|| Ok(Self::default()), |(text, spec)| Self::parse_for(text, spec))
    }

    /// Like [`Self::try_of`], for a pod that was admitted. Invalid options count as none.
    #[must_use]
    pub fn of(pod: &Pod) -> Self {
        Self::try_of(pod).unwrap_or_default()
    }

    /// Parses the annotation of a pod or template with this spec.
    pub fn parse_for(text: &str, spec: &PodSpec) -> Result<Self, String> {
        let options = Self::parse(text)?;
        let paths = spec.volumes.iter().flatten().filter_map(|volume| volume.host_path.as_ref());
        if options.docker_view == Some(true) && paths.clone().count() == 0 {
            return Err("dockerView needs a hostPath volume of the Docker socket".to_owned());
        }
        if options.uses_devices() && !paths.clone().any(|source| source.path == DEVICE_DIR) {
            return Err(format!("devices and deviceRules need a hostPath volume of {DEVICE_DIR}"));
        }
        let has_network = options.resolver.is_some() || !options.network_of.is_empty();
        if has_network && (spec.host_network == Some(true) || spec.host_users == Some(false)) {
            return Err("resolver and networkOf cannot be combined with hostNetwork or hostUsers: false".to_owned());
        }
        let contexts = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        let mut rules = contexts.filter_map(|container| container.security_context.as_ref()?.run_as_non_root);
        let of_pod = spec.security_context.as_ref().and_then(|context| context.run_as_non_root);
        if options.user.is_some() && (of_pod == Some(true) || rules.any(|is_required| is_required)) {
            return Err("user cannot be combined with runAsNonRoot, which needs a number".to_owned());
        }
        Ok(options)
    }

    /// Returns the annotation. It has only what is set, so that a new field does not change it.
    #[must_use]
    pub fn to_annotation(&self) -> String {
        let unset = json!(Self::default());
        let mut all = json!(self);
        all.as_object_mut().into_iter().for_each(|fields| fields.retain(|name, value| unset[name] != *value));
        all.to_string()
    }

    /// Whether the pod needs a `hostPath` volume of [`DEVICE_DIR`].
    #[must_use]
    pub fn uses_devices(&self) -> bool {
        !self.devices.is_empty() || !self.device_rules.is_empty()
    }

    /// Returns the settings that affect the node or other pods, which the baseline Pod Security Standard forbids.
    #[must_use]
    pub fn privileged(&self) -> Vec<String> {
        let flags = [
            ("hostUts", self.host_uts == Some(true)),
            ("hostCgroup", self.host_cgroup == Some(true)),
            ("dockerView", self.docker_view == Some(true)),
            ("devices", !self.devices.is_empty()),
            ("deviceRules", !self.device_rules.is_empty()),
            ("the tmpfs option dev", self.tmpfs.values().flatten().any(|option| option == "dev")),
            ("oomScoreAdj", self.oom_score_adj.is_some()),
            ("cpuShares", self.cpu_shares.is_some()),
            ("cpuset", self.cpuset.is_some()),
        ];
        let limits = self.ulimits.keys().filter(|name| SHARED_ULIMITS.contains(&name.as_str()));
        let set = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name.to_owned());
        set.chain(limits.map(|name| format!("ulimits.{name}"))).collect()
    }

    /// Checks the values.
    pub fn check(&self) -> Result<(), String> {
        let ensure = |holds: bool, why: String| if holds { Ok(()) } else { Err(why) };
        for name in self.hostname.iter().chain(&self.domain_name) {
            let why = format!("`{name}` is not a name of up to {MAX_NAME_BYTES} letters, digits, `.`, `_` and `-`");
            ensure(crate::networks::is_name(name) && name.len() <= MAX_NAME_BYTES, why)?;
        }
        for (name, limit) in &self.ulimits {
            ensure(ULIMITS.contains(&name.as_str()), format!("`{name}` is not one of {}", ULIMITS.join(", ")))?;
            let is_ordered = limit.soft.cast_unsigned() <= limit.hard.cast_unsigned();
            let why = format!("the limits of {name} must be numbers or -1, and the soft one at most the hard one");
            ensure(limit.soft >= -1 && limit.hard >= -1 && is_ordered, why)?;
        }
        for Device { source, access, .. } in &self.devices {
            let why = format!("the device `{source}` is not below {DEVICE_DIR}");
            ensure(is_path(source) && std::path::Path::new(source).starts_with(DEVICE_DIR), why)?;
            ensure(is_access(access), format!("the permissions `{access}` are not any of r, w and m"))?;
        }
        for rule in &self.device_rules {
            ensure(DeviceRule::parse(rule).is_some(), format!("`{rule}` is not a rule such as `c 188:* rwm`"))?;
        }
        for path in self.tmpfs.keys().chain(&self.fill).chain(self.devices.iter().map(|device| &device.target)) {
            ensure(is_path(path), format!("`{path}` is not an absolute path without `..`"))?;
        }
        for option in self.tmpfs.values().flatten() {
            ensure(is_tmpfs_option(option), format!("`{option}` is not an option of tmpfs"))?;
        }
        for address in self.resolver.iter().flat_map(|resolver| resolver.networks.values().flatten()) {
            ensure(crate::networks::is_address(*address), format!("{address} cannot be the address of a container"))?;
        }
        let adjustment = self.oom_score_adj.unwrap_or(0);
        ensure((-1000..=1000).contains(&adjustment), format!("the OOM score {adjustment} is not from -1000 to 1000"))?;
        let shares = self.cpu_shares.unwrap_or(2);
        ensure((2..=262_144).contains(&shares), format!("{shares} CPU shares are not from 2 to 262144"))?;
        let cpus = self.cpuset.as_deref().unwrap_or("0");
        let is_list = cpus.split([',', '-']).all(|number| number.parse::<u16>().is_ok());
        ensure(is_list, format!("`{cpus}` is not a list of CPUs such as 0-3,7"))?;
        ensure(self.resolver.is_none() || self.network_of.is_empty(), "networkOf excludes resolver".to_owned())
    }
}

/// Whether a tmpfs can have this mount option.
#[must_use]
pub fn is_tmpfs_option(option: &str) -> bool {
    let is_value = |value: &str| !value.is_empty() && value.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'%');
    option
        .split_once('=')
        .map_or_else(|| TMPFS_FLAGS.contains(&option), |(key, value)| TMPFS_KEYS.contains(&key) && is_value(value))
}

fn is_access(text: &str) -> bool {
    (1..=3).contains(&text.len()) && text.chars().all(|letter| "rwm".contains(letter))
}

fn is_path(path: &str) -> bool {
    path.starts_with('/') && !path.contains('\0') && path.split('/').all(|part| part != "..")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_options_are_refused() {
        let device = |source: &str| json!({"devices": [{"source": source, "target": "/d", "access": "r"}]});
        for (options, expected) in [
            (json!({"hostname": "A_b.c", "ulimits": {"nofile": {"soft": 1, "hard": -1}}}), "Ok("),
            (json!({"other": 1}), "unknown field `other`"),
            (json!({"hostname": "a\nb"}), "is not a name"),
            (json!({"ulimits": {"files": {"soft": 1, "hard": 1}}}), "`files` is not one of"),
            (json!({"ulimits": {"core": {"soft": -1, "hard": 1}}}), "at most the hard one"),
            (device("/dev/../etc"), "is not below /dev"),
            (device("/dev/fuse"), "need a hostPath volume"),
            (json!({"deviceRules": ["c 1:* rwm"]}), "need a hostPath volume"),
            (json!({"dockerView": true}), "needs a hostPath volume"),
            (json!({"deviceRules": ["c 1 rwm"]}), "is not a rule"),
            (json!({"tmpfs": {"/a": ["size=1m,dev"]}}), "is not an option"),
            (json!({"fill": ["a"]}), "absolute path"),
            (json!({"cpuset": "0\n"}), "list of CPUs"),
        ] {
            let result = format!("{:?}", PodOptions::parse_for(&options.to_string(), &PodSpec::default()));
            assert!(result.contains(expected), "{options}: {result}");
        }
    }
}
