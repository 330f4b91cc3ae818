//! A running virtual machine, controlled over SSH.

use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::system;
use crate::run::{Background, output, target, wait_for};

/// How the guest reaches the loopback interface of QEMU's network namespace.
pub(super) const HOST_ADDRESS: &str = "10.0.2.2";
/// Forwarded to port 8080 of the guest's network interface.
pub(super) const WEB_URL: &str = "http://127.0.0.1:8080";
/// Forwarded to its port 8081.
pub(super) const CONTAINER_URL: &str = "http://127.0.0.1:8081";
const NETWORK: &str = "user,model=virtio-net-pci,hostfwd=tcp:127.0.0.1:2222-:22,hostfwd=tcp:127.0.0.1:8080-:8080,\
                       hostfwd=tcp:127.0.0.1:8081-:8081";
const BOOT_TIMEOUT: Duration = Duration::from_secs(400);
const COMMAND_TIMEOUT: &str = "400";

pub(super) struct Guest {
    _qemu: Background,
}

impl Guest {
    /// Boots a machine with 1 GiB of memory. Its console is written to `target/vm/console.log`.
    pub(super) fn boot() -> Result<Self> {
        let mut qemu = system::qemu("1G", "");
        qemu.args(["-nic", NETWORK, "-serial", "stdio"]);
        let guest = Self { _qemu: Background::start(&mut qemu, &target().join("vm/console.log"))? };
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

    fn boot_id(&self) -> Result<String> {
        output(&mut self.ssh("cat /proc/sys/kernel/random/boot_id"))
    }

    fn ssh(&self, script: &str) -> Command {
        let mut ssh = Command::new("timeout");
        ssh.args([COMMAND_TIMEOUT, "ssh", "-F", "none", "-p", "2222", "-i"]).arg(system::ssh_key());
        ssh.args(["-oBatchMode=yes", "-oConnectTimeout=15", "-oServerAliveInterval=15", "-oLogLevel=ERROR"]);
        ssh.args(["-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null", "-oKexAlgorithms=curve25519-sha256"]);
        ssh.arg("root@127.0.0.1").arg(format!("set -eo pipefail\n{script}"));
        ssh
    }
}
