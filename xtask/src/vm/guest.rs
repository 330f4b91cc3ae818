//! A running virtual machine, controlled over SSH.

use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::system::System;
use crate::run::{Background, output, run, target, wait_for};

/// How the guest reaches the loopback interface of QEMU's network namespace.
pub(super) const HOST_ADDRESS: &str = "10.0.2.2";
/// Forwarded to port 8080 of the server's network interface.
pub(super) const WEB_URL: &str = "http://127.0.0.1:8080";
/// Forwarded to its port 8081.
pub(super) const CONTAINER_URL: &str = "http://127.0.0.1:8081";
/// QEMU's DHCP server assigns these in order.
pub(super) const SERVER_ADDRESS: &str = "10.0.2.15";
pub(super) const WORKER_ADDRESS: &str = "10.0.2.16";
const SERVER_SSH_PORT: u16 = 2222;
const WORKER_SSH_PORT: u16 = 2223;
/// QEMU's gateway also responds to frames for other machines, so a bridge must keep those from it.
const CREATE_BRIDGE: &str = "ip link add lan up type bridge ageing_time 8640000
    for tap in gateway server worker; do ip tuntap add $tap mode tap; ip link set $tap master lan up; done";
const BOOT_TIMEOUT: Duration = Duration::from_secs(400);
const COMMAND_TIMEOUT: &str = "400";

pub(super) struct Guest {
    pub(super) system: System,
    ssh_port: u16,
    _qemu: Background,
}

impl Guest {
    /// Boots the first machine, which provides the network. The caller must have a network namespace of its own.
    pub(super) fn boot_server(system: System) -> Result<Self> {
        let forwarded = [
            (SERVER_SSH_PORT, SERVER_ADDRESS, 22),
            (WORKER_SSH_PORT, WORKER_ADDRESS, 22),
            (8080, SERVER_ADDRESS, 8080),
            (8081, SERVER_ADDRESS, 8081),
        ];
        let rules = forwarded.map(|(from, address, to)| format!(",hostfwd=tcp:127.0.0.1:{from}-{address}:{to}"));
        run(Command::new("sh").args(["-ec", CREATE_BRIDGE]))?;
        let gateway = [format!("user{}", rules.concat()), tap("gateway")];
        Self::boot(system, "server", SERVER_SSH_PORT, "52:54:00:00:00:01", &gateway)
    }

    /// Boots a second machine in the network of this one.
    pub(super) fn boot_worker(&self) -> Result<Self> {
        Self::boot(self.system, "worker", WORKER_SSH_PORT, "52:54:00:00:00:02", &[])
    }

    /// The machine has 1 GiB of memory. Its console is written to `target/vm/NAME.log`.
    fn boot(system: System, name: &str, ssh_port: u16, mac: &str, gateway: &[String]) -> Result<Self> {
        let mut qemu = system.qemu("1G", "");
        qemu.args(["-serial", "stdio", "-nic", &format!("{},model=virtio-net-pci,mac={mac}", tap(name))]);
        for (index, backend) in gateway.iter().enumerate() {
            qemu.args(["-netdev", &format!("{backend},id=backend{index}")]);
            qemu.args(["-netdev", &format!("hubport,id=port{index},hubid=0,netdev=backend{index}")]);
        }
        let qemu = Background::start(&mut qemu, &target().join(format!("vm/{name}.log")))?;
        let guest = Self { system, ssh_port, _qemu: qemu };
        wait_for("the boot", BOOT_TIMEOUT, || guest.boot_id())?;
        Ok(guest)
    }

    pub(super) fn reboot(&self) -> Result<()> {
        let before = self.boot_id()?;
        self.run("systemd-run --on-active=2 --timer-property=AccuracySec=1 systemctl reboot")?;
        wait_for("the reboot", BOOT_TIMEOUT, || {
            ensure!(self.boot_id()? != before, "the machine has not shut down");
            Ok(())
        })
    }

    /// Runs a script as root and prints it with its output. Fails at the first command that fails.
    pub(super) fn run(&self, script: &str) -> Result<String> {
        script.lines().for_each(|line| eprintln!("guest# {}", line.trim()));
        output(&mut self.ssh(script)).inspect(|text| eprint!("{text}"))
    }

    pub(super) fn upload(&self, file: &Path, destination: &str) -> Result<()> {
        output(self.ssh(&format!("install -D /dev/stdin '{destination}'")).stdin(File::open(file)?)).map(drop)
    }

    pub(super) fn boot_id(&self) -> Result<String> {
        output(&mut self.ssh("cat /proc/sys/kernel/random/boot_id"))
    }

    fn ssh(&self, script: &str) -> Command {
        let mut ssh = Command::new("timeout");
        ssh.args([COMMAND_TIMEOUT, "ssh", "-F", "none", "-p", &self.ssh_port.to_string(), "-i"])
            .arg(self.system.ssh_key());
        ssh.args(["-oBatchMode=yes", "-oConnectTimeout=15", "-oServerAliveInterval=15", "-oLogLevel=ERROR"]);
        ssh.args(["-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null", "-oKexAlgorithms=curve25519-sha256"]);
        ssh.arg("root@127.0.0.1").arg(format!("set -eo pipefail\n{script}"));
        ssh
    }
}

fn tap(name: &str) -> String {
    format!("tap,ifname={name},script=no,downscript=no")
}
