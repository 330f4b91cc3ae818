//! Pod sysctls.

use std::fmt;

/// Safe sysctls: any pod may set them, because they affect neither other pods nor the node.
///
/// Source: <https://kubernetes.io/docs/tasks/administer-cluster/sysctl-cluster/#safe-and-unsafe-sysctls>
pub const SAFE: [&str; 12] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// The Linux namespace that a sysctl belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Namespace {
    /// System V IPC and message queues.
    Ipc,
    /// The network.
    Net,
}

impl fmt::Display for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ipc => "IPC",
            Self::Net => "Net",
        })
    }
}

impl Namespace {
    /// Returns `None` for a sysctl that is not namespaced.
    #[must_use]
    pub fn for_sysctl(name: &str) -> Option<Self> {
        let ipc = ["kernel.shm", "kernel.msg", "fs.mqueue."];
        if name == "kernel.sem" || ipc.iter().any(|prefix| name.starts_with(prefix)) {
            return Some(Self::Ipc);
        }
        name.starts_with("net.").then_some(Self::Net)
    }
}

/// Normalizes a name to dot separators. The first separator determines the notation.
#[must_use]
pub fn dotted(name: &str) -> String {
    if name.find(['.', '/']).is_some_and(|at| name[at..].starts_with('/')) {
        swap_separators(name)
    } else {
        name.to_owned()
    }
}

/// Exchanges dots and slashes.
#[must_use]
pub fn swap_separators(name: &str) -> String {
    let other = |letter| match letter {
        '.' => '/',
        '/' => '.',
        letter => letter,
    };
    name.chars().map(other).collect()
}

/// Validates an allowed unsafe sysctl: a name, or a prefix ending in `*`. Fails if it is not namespaced.
pub fn pattern(text: &str) -> Result<String, String> {
    let name = dotted(text);
    match Namespace::for_sysctl(name.trim_end_matches('*')) {
        Some(_) => Ok(name),
        None => Err(format!("the sysctls {text:?} are not known to be namespaced")),
    }
}
