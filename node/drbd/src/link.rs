//! Starts and stops the relay of a volume. It holds the lock of its setup file for as long as it runs.

use std::fs::{self, File, TryLockError};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use corten_base::Random;
use rustix::process::{Pid, WaitOptions, waitpid};
use sha2::{Digest, Sha256};

use crate::Host;
use crate::relay::{RELAY_PROGRAM, Setup};

/// Only root can listen on it.
const LOOPBACK_PORT: u16 = 788;

/// Returns DRBD's addresses for a new attempt, which the relay of an earlier one does not know.
pub(crate) fn new_addresses() -> [SocketAddrV4; 2] {
    let [a, b, c, ..] = Random::system().bytes16();
    [1, 2].map(|end| SocketAddrV4::new(Ipv4Addr::new(127, a | 0x80, b, c & !3 | end), LOOPBACK_PORT))
}

/// Returns the secret with which DRBD refuses other local users. Only those who can read the volume's record know it.
pub(crate) fn secret(setup: &Setup) -> String {
    let mut certificates = [&*setup.identity.certificate, &setup.peer.certificate];
    certificates.sort_unstable();
    hex::encode(&Sha256::digest(certificates.concat())[..24])
}

/// Returns the relay's PID.
pub(crate) fn start(host: &Host, volume: &str, setup: &Setup) -> io::Result<u32> {
    let path = path(&host.run_dir, volume);
    corten_base::write_atomic(&path, &serde_json::to_vec(setup)?[..], 0o600)?;
    let file = File::open(&path)?;
    file.lock()?;
    let mut command = Command::new(&host.program);
    command.arg0(RELAY_PROGRAM).arg(volume).current_dir("/").env_clear();
    let pid = command.stdin(file).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?.id();
    if let Err(error) = (host.move_to_cgroup)(pid) {
        tracing::warn!(%error, "cannot move {RELAY_PROGRAM} to its own cgroup; systemd may stop it with corten");
    }
    reap(pid);
    Ok(pid)
}

/// Reaps a relay when it exits. It is still a child if corten has re-executed itself.
pub(crate) fn reap(pid: u32) {
    if let Some(pid) = Pid::from_raw(pid.cast_signed()) {
        std::thread::spawn(move || waitpid(Some(pid), WaitOptions::empty()));
    }
}

pub(crate) fn is_running(run_dir: &Path, volume: &str) -> bool {
    File::open(path(run_dir, volume)).is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}

/// Ends a relay that is not connected. One that is ends with DRBD's connection.
pub(crate) fn stop(run_dir: &Path, volume: &str) -> io::Result<()> {
    match fs::remove_file(path(run_dir, volume)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn path(run_dir: &Path, volume: &str) -> PathBuf {
    run_dir.join(format!("{volume}.relay"))
}
