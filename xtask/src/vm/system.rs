//! The Debian installation that the virtual machine boots.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::download::debian;
use crate::run::{run, step, target};

pub(super) const SUITE: &str = "bookworm";
const PACKAGES: &str = "linux-image-amd64,systemd-sysv,dbus,udev,apparmor,nfs-kernel-server,iproute2,nftables,procps,\
                        ifupdown,isc-dhcp-client,openssh-server,ufw,ca-certificates,curl,xfsprogs,btrfs-progs";
const FILES: [(&str, &str); 5] = [
    ("etc/systemd/system/tests.service", include_str!("../../vm/tests.service")),
    ("etc/network/interfaces.d/eth0", "allow-hotplug eth0\niface eth0 inet dhcp\n"),
    ("etc/hostname", "debian\n"),
    ("etc/hosts", "127.0.0.1 localhost debian\n"),
    ("etc/resolv.conf", ""),
];
const KERNEL_OPTIONS: &str = "root=/dev/vda rw console=ttyS0 net.ifnames=0 panic=-1 mitigations=off";

fn directory() -> PathBuf {
    target().join("vm").join(SUITE)
}

/// The private key of root's SSH login.
pub(super) fn ssh_key() -> PathBuf {
    directory().join("key")
}

/// Installs the system, unless an up-to-date installation exists.
pub(super) fn prepare() -> Result<()> {
    let directory = directory();
    let (tree, stamp, recipe) = (directory.join("tree"), directory.join("recipe"), format!("{PACKAGES} {FILES:?}"));
    if fs::read_to_string(&stamp).is_ok_and(|installed| installed == recipe) {
        return Ok(());
    }
    let _ = fs::remove_dir_all(&directory);
    fs::create_dir_all(&directory)?;
    bootstrap(&["--variant=minbase", "--include", PACKAGES], &tree)?;
    for (path, content) in FILES {
        fs::write(tree.join(path), content)?;
    }
    run(Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(ssh_key()))?;
    fs::create_dir_all(tree.join("root/.ssh"))?;
    fs::copy(ssh_key().with_extension("pub"), tree.join("root/.ssh/authorized_keys"))?;
    run(Command::new("mkfs.ext4").args(["-q", "-d"]).args([tree, directory.join("disk")]).arg("20G"))?;
    Ok(fs::write(stamp, recipe)?)
}

/// Installs Debian into a directory or a tar file, in a mount namespace so that an interruption leaves no mounts.
pub(super) fn bootstrap(options: &[&str], destination: &Path) -> Result<()> {
    step(format!("bootstrap Debian {SUITE}"));
    // apt verifies as the user _apt, who cannot read a checkout in /root.
    let keyring = tempfile::tempdir()?;
    run(Command::new("cp").arg("-rT").arg(debian::keyring()).arg(keyring.path()))?;
    run(Command::new("chmod").args(["-R", "a+rX"]).arg(keyring.path()))?;
    run(Command::new("unshare")
        .args(["--mount", "mmdebstrap", "--keyring"])
        .arg(keyring.path())
        .args(options)
        .arg(SUITE)
        .arg(destination)
        .arg(debian::source(SUITE)?))
}

/// The command that boots the system.
pub(super) fn qemu(memory: &str, kernel_options: &str) -> Command {
    let directory = directory();
    let mut qemu = Command::new("qemu-system-x86_64");
    qemu.args(["-accel", "tcg", "-cpu", "Nehalem", "-smp", "2", "-m", memory, "-display", "none"]);
    qemu.args(["-device", "virtio-rng-pci", "-append", &format!("{KERNEL_OPTIONS} {kernel_options}")]);
    qemu.arg("-kernel").arg(directory.join("tree/vmlinuz")).arg("-initrd").arg(directory.join("tree/initrd.img"));
    qemu.arg("-drive").arg(format!("file={},format=raw,if=virtio,snapshot=on", directory.join("disk").display()));
    qemu
}
