//! Installs Debian into a directory or a tar file, for any architecture.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::system::oldest_cpu;
use crate::architecture::Architecture;
use crate::download::debian;
use crate::run::{self, step};
use crate::setup;

const BINFMT: &str = "/proc/sys/fs/binfmt_misc";

/// Runs mmdebstrap, in a mount namespace so that an interruption leaves no mounts.
pub(super) fn run(suite: &str, architecture: Architecture, options: &[&str], destination: &Path) -> Result<()> {
    setup::programs(&[("mmdebstrap", "mmdebstrap")])?;
    let is_foreign = architecture != Architecture::host()?;
    if is_foreign {
        setup::programs(&[(&format!("qemu-{architecture}-static"), "qemu-user-static"), ("arch-test", "arch-test")])?;
    }
    step(format!("bootstrap Debian {suite} for {architecture}"));
    // apt verifies as the user _apt, who cannot read a checkout in /root.
    let keyring = tempfile::tempdir()?;
    run::run(Command::new("cp").arg("-rT").arg(debian::keyring()).arg(keyring.path()))?;
    run::run(Command::new("chmod").args(["-R", "a+rX"]).arg(keyring.path()))?;
    // QEMU's default for arm64 emulates pointer authentication, which makes Debian 13's programs five times slower.
    let mut mmdebstrap = Command::new("env");
    mmdebstrap.args([&format!("QEMU_CPU={}", oldest_cpu(architecture)), "mmdebstrap"]);
    mmdebstrap.args(["--architectures", architecture.debian(), "--keyring"]).arg(keyring.path()).args(options);
    mmdebstrap.arg(suite).arg(std::path::absolute(destination)?).arg(debian::source(suite)?);
    // Under systemd, QEMU's package registers the emulator for the whole machine.
    if is_foreign && !Path::new(BINFMT).join(format!("qemu-{architecture}")).exists() {
        return run_with_emulator(&mmdebstrap, architecture);
    }
    run::run(Command::new("unshare").arg("--mount").arg(mmdebstrap.get_program()).args(mmdebstrap.get_args()))
}

/// Registers the emulator only in a new user namespace, which needs Linux 6.7.
fn run_with_emulator(command: &Command, architecture: Architecture) -> Result<()> {
    // The shell gets its capabilities when it is executed again, after its IDs are mapped.
    let script = format!(
        "echo; read -r _
         exec sh -ec 'mount -t binfmt_misc none {BINFMT}
                      cat /usr/lib/binfmt.d/qemu-{architecture}.conf >{BINFMT}/register
                      exec \"$@\" >&2' sh \"$@\""
    );
    let mut unshare = Command::new("unshare");
    unshare.args(["--user", "--mount", "sh", "-ec", &script, "sh"]).arg(command.get_program()).args(command.get_args());
    let mut child = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("cannot run unshare")?;
    let (stdin, stdout) = child.stdin.take().zip(child.stdout.take()).context("unshare has no pipes")?;
    let mapped = BufReader::new(stdout).read_line(&mut String::new()).and_then(|_| {
        for map in ["uid_map", "gid_map"] {
            fs::write(format!("/proc/{}/{map}", child.id()), "0 0 65536")?;
        }
        writeln!({ stdin })
    });
    let status = child.wait()?;
    mapped.context("cannot create a user namespace")?;
    ensure!(status.success(), "the bootstrap for {architecture} failed: {status}");
    Ok(())
}
