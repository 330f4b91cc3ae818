//! firewalld 2.2 and later, which locks its table against other programs: pod links join its trusted zone.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::program;
use crate::links::PREFIX;

pub(super) const TABLE: &str = "firewalld";
const ZONE: &str = "--zone=trusted";

/// Adds pod links to the trusted zone, in the runtime configuration only.
pub(super) fn trust() -> io::Result<()> {
    program::run(&client()?, &[ZONE, &format!("--add-interface={PREFIX}+")], "").map(drop)
}

/// Undoes [`trust`], unless the administrator has made it permanent.
pub(super) fn untrust() -> io::Result<()> {
    // Without a client nothing was added.
    let Ok(client) = client() else { return Ok(()) };
    let pattern = format!("{PREFIX}+");
    let permanent = program::run(&client, &["--permanent", ZONE, "--list-interfaces"], "")?;
    if !permanent.split_whitespace().any(|name| name == pattern) {
        program::run(&client, &[ZONE, &format!("--remove-interface={pattern}")], "")?;
    }
    Ok(())
}

/// The equivalent of [`trust`] for a shell.
pub(super) fn command(permanent: bool) -> String {
    format!("firewall-cmd{} {ZONE} --add-interface={PREFIX}+", if permanent { " --permanent" } else { "" })
}

/// Finds firewall-cmd, provided that it would reach the firewalld of this network namespace. The system bus is a file,
/// so from another namespace it would reconfigure the host.
pub(super) fn client() -> io::Result<PathBuf> {
    let identity = |path: PathBuf| fs::metadata(path).map(|file| (file.dev(), file.ino())).ok();
    let shares = |process: &Path, file: &str| {
        let current = identity(Path::new("/proc/thread-self").join(file));
        current.is_some() && current == identity(process.join(file))
    };
    let daemons: Vec<PathBuf> = fs::read_dir("/proc")?
        .flatten()
        .map(|entry| entry.path())
        .filter(|process| fs::read(process.join("comm")).is_ok_and(|name| name == b"firewalld\n"))
        .filter(|process| fs::metadata(process).is_ok_and(|directory| directory.uid() == 0))
        .filter(|process| shares(process, "root/run/dbus/system_bus_socket"))
        .collect();
    if daemons.is_empty() || !daemons.iter().all(|process| shares(process, "ns/net")) {
        return Err(io::Error::other("the firewalld of this network namespace is not on the system bus"));
    }
    program::find("firewall-cmd")
}
