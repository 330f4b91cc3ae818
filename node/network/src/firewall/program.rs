//! Runs a firewall's own command-line tool.

use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, PidfdFlags, pidfd_open};

const TIMEOUT: Timespec = Timespec { tv_sec: 15, tv_nsec: 0 };
const MAX_OUTPUT_BYTES: u64 = 4 << 20;
const MAX_ERROR_CHARS: usize = 4096;

/// Searches PATH and the system directories, which PATH may lack.
pub(super) fn find(name: &str) -> io::Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin", "/usr/bin"].map(PathBuf::from));
    let found = directories.map(|directory| directory.join(name)).find(|file| file.is_absolute() && file.is_file());
    found.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("{name} is not installed")))
}

/// Runs a program to completion and returns its output.
pub(super) fn run(program: &Path, arguments: &[&str], input: &str) -> io::Result<String> {
    // Files, unlike pipes, never block either side.
    let file = || memfd_create("firewall", MemfdFlags::CLOEXEC).map(std::fs::File::from);
    let (mut stdin, mut output) = (file()?, file()?);
    stdin.write_all(input.as_bytes())?;
    stdin.rewind()?;
    let mut command = Command::new(program);
    command.args(arguments).env_remove("DBUS_SYSTEM_BUS_ADDRESS");
    let mut child = command.stdin(stdin).stdout(output.try_clone()?).stderr(output.try_clone()?).spawn()?;
    let exited = pidfd_open(Pid::from_child(&child), PidfdFlags::empty()).and_then(|pidfd| {
        rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], Some(&TIMEOUT)))
    });
    if exited != Ok(1) {
        child.kill()?;
    }
    let status = child.wait()?;
    if exited? == 0 {
        return Err(io::Error::other(format!("{} timed out after {} s", program.display(), TIMEOUT.tv_sec)));
    }
    let mut bytes = Vec::new();
    output.rewind()?;
    output.take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes).trim().to_owned();
    if status.success() {
        Ok(text)
    } else {
        let text: String = text.replace('\n', " ").chars().take(MAX_ERROR_CHARS).collect();
        Err(io::Error::other(format!("{} failed ({status}): {text}", program.display())))
    }
}
