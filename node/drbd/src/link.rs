//! Starts and stops the relay of a volume. It holds the lock of its setup file for as long as it runs.

use std::fs::{self, File, TryLockError};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};

use corten_base::{Random, if_found};
use sha2::{Digest, Sha256};

use crate::relay::Setup;
use crate::{Host, process};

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

/// Returns the PID of the relay's process.
pub(crate) fn start(host: &Host, volume: &str, setup: &Setup) -> io::Result<u32> {
    let path = path(&host.run_dir, volume);
    corten_base::write_atomic(&path, &serde_json::to_vec(setup)?[..], 0o600)?;
    let file = File::open(&path)?;
    file.lock()?;
    process::start_relay(host, &file)
}

pub(crate) fn is_running(run_dir: &Path, volume: &str) -> bool {
    File::open(path(run_dir, volume)).is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Ends the relay, and with it the connection.
pub(crate) fn stop(run_dir: &Path, volume: &str) -> io::Result<()> {
    if_found(fs::remove_file(path(run_dir, volume))).map(drop)
}

fn path(run_dir: &Path, volume: &str) -> PathBuf {
    run_dir.join(format!("{volume}.relay"))
}
