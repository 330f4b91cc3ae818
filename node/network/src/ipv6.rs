//! The host's IPv6 settings, which have no netlink interface. Blocks.

use std::fs;
use std::io;
use std::path::Path;

use crate::problems::{NO_IPV6, Problem};

const SETTINGS: &str = "/proc/sys/net/ipv6/conf";
/// The kernel removes IPv6 from a link with a smaller MTU.
pub(crate) const MIN_MTU: u32 = 1280;

/// Reports a kernel without IPv6.
pub(crate) fn check_support() -> Option<Problem> {
    (!Path::new(SETTINGS).exists()).then(|| Problem {
        reason: NO_IPV6,
        message: "the kernel has no IPv6, so this node's pods have only IPv4, and cannot use IPv6 Services".to_owned(),
        remedy: "remove ipv6.disable=1 from the kernel's command line and from /etc/modprobe.d, and reboot".to_owned(),
    })
}

/// Turns IPv6 on for one of corten's links, also on a host that has it off for all others.
pub(crate) fn enable(link: &str) -> io::Result<()> {
    // A router advertisement would let a container change the host's routes.
    set(link, "accept_ra", "0")?;
    set(link, "disable_ipv6", "0")
}

/// Turns IPv6 on for the loopback link, which blackhole routes and the node's connections to itself need.
pub(crate) fn enable_loopback() -> io::Result<()> {
    set("lo", "disable_ipv6", "0")
}

/// Makes the host ignore the IPv6 packets of a link, which no rule would filter.
pub(crate) fn disable(link: &str) {
    let _ = set(link, "disable_ipv6", "1"); // the kernel may have no IPv6, or the settings be read-only
}

/// Turns forwarding on if it is off.
///
/// That makes the kernel delete the routes from router advertisements, and ignore further ones, on each link whose
/// `accept_ra` is not 2. So the links that accept them now, and those that are yet to appear, get that value first.
/// The links whose names start with `own_prefix` do not.
pub(crate) fn enable_forwarding(own_prefix: &str) -> io::Result<()> {
    if get("all", "forwarding")? != "0" {
        return Ok(());
    }
    for entry in fs::read_dir(SETTINGS)? {
        let link = entry?.file_name().to_string_lossy().into_owned();
        let has = |name, value| get(&link, name).is_ok_and(|found| found == value);
        if !link.starts_with(own_prefix) && has("accept_ra", "1") && has("forwarding", "0") {
            set(&link, "accept_ra", "2")?;
        }
    }
    set("all", "forwarding", "1")?;
    tracing::info!("set net.ipv6.conf.all.forwarding=1, and accept_ra=2 on links that accept router advertisements");
    Ok(())
}

/// Changes a setting of a link in this thread's network namespace, unless it has the value.
pub(crate) fn set(link: &str, name: &str, value: &str) -> io::Result<()> {
    if get(link, name).is_ok_and(|found| found == value) {
        return Ok(());
    }
    let path = format!("{SETTINGS}/{link}/{name}");
    fs::write(&path, value).map_err(|error| io::Error::new(error.kind(), format!("cannot write {path}: {error}")))
}

fn get(link: &str, name: &str) -> io::Result<String> {
    Ok(fs::read_to_string(format!("{SETTINGS}/{link}/{name}"))?.trim().to_owned())
}
