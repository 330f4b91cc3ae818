//! The Debian installations that the virtual machine boots.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use super::bootstrap;
use crate::architecture::Architecture;
use crate::run::{run, target};
use crate::setup;

/// The node's tests run only here, so it also has their file systems.
pub(super) const DEFAULT: System = System {
    name: "debian-12",
    suite: "bookworm",
    architecture: Architecture::X86_64,
    packages: "linux-image-amd64,ifupdown,isc-dhcp-client,nfs-kernel-server,xfsprogs,btrfs-progs,wireguard-tools,\
               drbd-utils,dmsetup",
    network_manager: None,
    files: &[
        ("etc/network/interfaces.d/eth0", "allow-hotplug eth0\niface eth0 inet dhcp\n"),
        ("etc/resolv.conf", ""),
        ("etc/systemd/system/tests.service", include_str!("../../vm/tests.service")),
    ],
};
const SYSTEMS: [System; 3] = [
    DEFAULT,
    System {
        name: "debian-13",
        suite: "trixie",
        architecture: Architecture::X86_64,
        packages: "linux-image-cloud-amd64,network-manager,kubectl",
        network_manager: Some("NetworkManager"),
        files: &[("etc/resolv.conf", "")],
    },
    System {
        name: "debian-13-arm64",
        suite: "trixie",
        architecture: Architecture::Aarch64,
        packages: "linux-image-cloud-arm64,systemd-resolved,kubectl",
        network_manager: Some("systemd-networkd"),
        files: &[("etc/systemd/network/eth0.network", "[Match]\nName=eth0\n\n[Network]\nDHCP=ipv4\n")],
    },
];
const PACKAGES: &str =
    "systemd-sysv,dbus,udev,apparmor,iproute2,nftables,procps,openssh-server,sudo,ufw,ca-certificates,curl";
const FILES: [(&str, &str); 2] = [("etc/hostname", "debian\n"), ("etc/hosts", "127.0.0.1 localhost debian\n")];
const KERNEL_OPTIONS: &str = "root=/dev/vda rw net.ifnames=0 panic=-1 mitigations=off";

/// A release of Debian on an architecture.
#[derive(Clone, Copy, Debug)]
pub(super) struct System {
    pub(super) name: &'static str,
    suite: &'static str,
    pub(super) architecture: Architecture,
    /// In addition to [`PACKAGES`].
    packages: &'static str,
    /// The service that configures the network and watches all links. ifupdown has none.
    pub(super) network_manager: Option<&'static str>,
    /// In addition to [`FILES`].
    files: &'static [(&'static str, &'static str)],
}

impl System {
    pub(super) fn named(name: &str) -> Result<Self> {
        let system = SYSTEMS.into_iter().find(|system| system.name == name);
        system.with_context(|| format!("unknown system {name:?}: use {}", SYSTEMS.map(|it| it.name).join(", ")))
    }

    pub(super) fn has_kubectl(&self) -> bool {
        self.packages.contains("kubectl")
    }

    /// The private key of root's SSH login.
    pub(super) fn ssh_key(&self) -> PathBuf {
        self.directory().join("key")
    }

    /// Installs the emulator and the system, unless an up-to-date installation exists.
    pub(super) fn prepare(&self) -> Result<()> {
        let emulator = self.emulator();
        setup::programs(&[
            (&emulator.program, emulator.package),
            ("mkfs.ext4", "e2fsprogs"),
            ("ssh", "openssh-client"),
        ])?;
        let directory = self.directory();
        let (tree, stamp) = (directory.join("tree"), directory.join("recipe"));
        let recipe = format!("{self:?} {PACKAGES} {FILES:?}");
        if fs::read_to_string(&stamp).is_ok_and(|installed| installed == recipe) {
            return Ok(());
        }
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir_all(&directory)?;
        let packages = format!("--include={PACKAGES},{}", self.packages);
        let enable = self.network_manager.map(|unit| format!("--customize-hook=chroot \"$1\" systemctl enable {unit}"));
        let options = Vec::from_iter(["--variant=minbase", &packages].into_iter().chain(enable.as_deref()));
        bootstrap::run(self.suite, self.architecture, &options, &tree)?;
        for (path, content) in FILES.iter().chain(self.files) {
            fs::write(tree.join(path), content)?;
        }
        run(Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(self.ssh_key()))?;
        fs::create_dir_all(tree.join("root/.ssh"))?;
        fs::copy(self.ssh_key().with_extension("pub"), tree.join("root/.ssh/authorized_keys"))?;
        run(Command::new("mkfs.ext4").args(["-q", "-d"]).args([tree, directory.join("disk")]).arg("20G"))?;
        Ok(fs::write(stamp, recipe)?)
    }

    /// The command that boots the system.
    pub(super) fn qemu(&self, memory: &str, kernel_options: &str) -> Command {
        let directory = self.directory();
        let Emulator { program, machine, console, .. } = self.emulator();
        let cpu = oldest_cpu(self.architecture);
        let mut qemu = Command::new(program);
        qemu.args(["-accel", "tcg", "-machine", machine, "-cpu", cpu, "-smp", "2", "-m", memory, "-display", "none"]);
        qemu.args(["-device", "virtio-rng-pci", "-append"]);
        qemu.arg(format!("{KERNEL_OPTIONS} console={console} {kernel_options}"));
        qemu.arg("-kernel").arg(directory.join("tree/vmlinuz")).arg("-initrd").arg(directory.join("tree/initrd.img"));
        qemu.arg("-drive").arg(format!("file={},format=raw,if=virtio,snapshot=on", directory.join("disk").display()));
        qemu
    }

    pub(super) fn directory(&self) -> PathBuf {
        target().join("vm").join(self.name)
    }

    fn emulator(&self) -> Emulator {
        let program = format!("qemu-system-{}", self.architecture);
        match self.architecture {
            Architecture::X86_64 => Emulator { program, package: "qemu-system-x86", machine: "pc", console: "ttyS0" },
            Architecture::Aarch64 => {
                Emulator { program, package: "qemu-system-arm", machine: "virt", console: "ttyAMA0" }
            }
        }
    }
}

/// Returns QEMU's name for the oldest processor that a release must run on.
pub(super) fn oldest_cpu(architecture: Architecture) -> &'static str {
    match architecture {
        Architecture::X86_64 => "Nehalem",
        // The Raspberry Pi 4's, which has no extension of ARMv8.1 or later.
        Architecture::Aarch64 => "cortex-a72",
    }
}

struct Emulator {
    program: String,
    package: &'static str,
    machine: &'static str,
    console: &'static str,
}
