//! Installs missing packages of the machine's distribution, which apt verifies with the machine's keys.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};

use crate::requirements::is_root;
use crate::run::{is_on_path, output, run, step};

/// Programs that the tests run, and the packages that provide them.
const PROGRAMS: [(&str, &str); 14] = [
    ("btrfs", "btrfs-progs"),
    ("curl", "curl"),
    ("gcc", "gcc"),
    ("git", "git"),
    ("h2load", "nghttp2-client"),
    ("ip", "iproute2"),
    ("mount", "mount"),
    ("nft", "nftables"),
    ("nsenter", "util-linux"),
    ("openssl", "openssl"),
    ("ps", "procps"),
    ("rpmbuild", "rpm"),
    ("systemctl", "systemd"),
    ("xz", "xz-utils"),
];
/// Files that builds need. gcc alone only recommends the C library's headers, and jemalloc is built with make.
const FILES: [(&str, &str); 3] = [
    ("/usr/include/stdlib.h", "libc6-dev"),
    ("/usr/bin/make", "make"),
    ("/usr/sbin/update-ca-certificates", "ca-certificates"),
];

/// Whether this process has updated the machine's package lists.
static IS_UPDATED: AtomicBool = AtomicBool::new(false);

/// Installs what builds and tests need.
pub(crate) fn machine() -> Result<()> {
    compiler()?;
    programs(&PROGRAMS)?;
    // nft prints protocols as numbers without it.
    files(&[("/etc/protocols", "netbase")])?;
    python()
}

/// Installs what a build needs besides the linker, which is present since it built this program.
pub(crate) fn compiler() -> Result<()> {
    files(&FILES)
}

/// Installs Python with virtual environments, which Debian's python3 package does not include.
pub(crate) fn python() -> Result<()> {
    let mut probe = Command::new("python3");
    probe.args(["-c", "import ensurepip, venv"]).stderr(Stdio::null());
    if probe.status().is_ok_and(|status| status.success()) { Ok(()) } else { packages(&["python3-venv"]) }
}

/// Installs the package of each program that is missing.
pub(crate) fn programs(needed: &[(&str, &str)]) -> Result<()> {
    missing(needed, is_on_path)
}

/// Installs the package of each file that is missing.
pub(crate) fn files(needed: &[(&str, &str)]) -> Result<()> {
    missing(needed, |file| Path::new(file).exists())
}

fn missing(needed: &[(&str, &str)], is_present: fn(&str) -> bool) -> Result<()> {
    let names: Vec<&str> = needed.iter().filter(|(item, _)| !is_present(item)).map(|&(_, package)| package).collect();
    if names.is_empty() { Ok(()) } else { packages(&names) }
}

/// Installs or upgrades packages.
pub(crate) fn packages(names: &[&str]) -> Result<()> {
    let list = names.join(" ");
    ensure!(is_on_path("apt-get"), "this system has no apt-get: install its equivalents of Debian's packages {list}");
    ensure!(is_root(), "packages are missing: run `apt-get install {list}` as root");
    step(format!("install {list}"));
    update()?;
    let install = ["install", "-q", "-y", "--no-install-recommends"];
    run(Command::new("apt-get").env("DEBIAN_FRONTEND", "noninteractive").args(install).args(names))
}

/// Returns the version of a package that [`packages`] would install, or `None` if the name is unknown or virtual.
pub(crate) fn candidate(package: &str) -> Result<Option<String>> {
    if !is_on_path("apt-get") {
        return Ok(None);
    }
    update()?;
    let policy = output(Command::new("apt-cache").env("LC_ALL", "C").args(["policy", package]))?;
    let version = policy.lines().find_map(|line| line.trim().strip_prefix("Candidate: "));
    Ok(version.filter(|version| *version != "(none)").map(str::to_owned))
}

fn update() -> Result<()> {
    if !IS_UPDATED.load(Ordering::Relaxed) {
        run(Command::new("apt-get").args(["update", "-q"]))?;
        IS_UPDATED.store(true, Ordering::Relaxed);
    }
    Ok(())
}
