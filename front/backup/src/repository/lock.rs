//! restic's locks, which rustic_core does not take. They keep a prune, ours or restic's, from deleting what another
//! process relies on.
//!
//! Format: <https://restic.readthedocs.io/en/stable/100_references.html#locks>

use std::io::Read;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Context;
use corten_base::Timestamp;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::backend::Backend;
use super::keys::Cipher;

const DIRECTORY: &str = "locks";
const RENEW_AFTER: Duration = Duration::from_secs(4 * 60);
const STALE_AFTER: Duration = Duration::from_secs(30 * 60);
/// Leaves time for a write that has started, and for clocks that differ.
const VALID_FOR: Duration = Duration::from_secs(15 * 60);
/// The first byte of a compressed file.
const COMPRESSED: u8 = 2;

#[derive(Serialize, Deserialize)]
struct Holder {
    time: Timestamp,
    exclusive: bool,
    hostname: String,
    #[serde(default)]
    username: String,
    pid: i32,
}

/// Another process has a lock that excludes ours.
#[derive(Debug)]
pub(crate) struct Locked(String);

impl std::fmt::Display for Locked {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let remedy = "try again later, or if that process has died, delete the files in the repository's `locks`";
        write!(formatter, "the repository is in use by {}: {remedy}", self.0)
    }
}

impl std::error::Error for Locked {}

/// A lock that is renewed until it is dropped.
pub(crate) struct Lock(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

impl Lock {
    pub(super) fn acquire(backend: &Arc<Backend>, cipher: Cipher, exclusive: bool) -> anyhow::Result<Self> {
        // Of two processes that write and then read, at least one sees the other.
        let mut name = write(backend, &cipher, exclusive)?;
        let checked = check_others(backend, &cipher, &name, exclusive);
        let (running, stopped) = mpsc::channel();
        let backend = Arc::clone(backend);
        let renew = move || {
            while stopped.recv_timeout(RENEW_AFTER) == Err(RecvTimeoutError::Timeout) {
                let is_held = backend.locked_until.lock().is_some_and(|end| Timestamp::now() < end);
                if is_held && let Ok(renewed) = write(&backend, &cipher, exclusive) {
                    let _ = backend.files.delete(&std::mem::replace(&mut name, renewed));
                }
            }
            let _ = backend.files.delete(&name);
        };
        let lock = Self(Some((running, std::thread::spawn(renew))));
        checked.map(|()| lock)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Some((running, thread)) = self.0.take() {
            drop(running);
            let _ = thread.join();
        }
    }
}

fn write(backend: &Backend, cipher: &Cipher, exclusive: bool) -> anyhow::Result<String> {
    let time = Timestamp::now();
    let pid = std::process::id().cast_signed();
    let holder = Holder { time, exclusive, hostname: hostname(), username: "corten".to_owned(), pid };
    let bytes = cipher.encrypt(&serde_json::to_vec(&holder)?)?;
    let name = format!("{DIRECTORY}/{}", hex::encode(Sha256::digest(&bytes)));
    backend.files.put(&name, vec![bytes.into()])?;
    *backend.locked_until.lock() = Some(time + VALID_FOR);
    Ok(name)
}

/// Fails if another lock is in the way, and removes the stale ones.
fn check_others(backend: &Backend, cipher: &Cipher, own: &str, exclusive: bool) -> anyhow::Result<()> {
    let names = backend.files.list(DIRECTORY)?.into_iter().filter(|(name, size)| name.len() == 64 && *size > 0);
    for name in names.map(|(name, _)| format!("{DIRECTORY}/{name}")).filter(|name| name != own) {
        // It may have been renewed under another name.
        let Some(bytes) = backend.files.get(&name, None)? else { return check_others(backend, cipher, own, exclusive) };
        let location = backend.files.location().join(&name);
        let holder = decode(cipher, &bytes).with_context(|| format!("the lock {location} is damaged: delete it"))?;
        if holder.is_stale() {
            backend.files.delete(&name)?;
        } else if exclusive || holder.exclusive {
            return Err(Locked(format!("process {} on {}", holder.pid, holder.hostname.escape_debug())).into());
        }
    }
    Ok(())
}

fn decode(cipher: &Cipher, bytes: &[u8]) -> Option<Holder> {
    let plain = cipher.decrypt(bytes)?;
    match plain.split_first()? {
        (&COMPRESSED, rest) => serde_json::from_reader(zstd::Decoder::new(rest).ok()?.take(64 << 10)).ok(),
        _ => serde_json::from_slice(&plain).ok(),
    }
}

impl Holder {
    fn is_stale(&self) -> bool {
        let is_dead = |pid| test_kill_process(pid) == Err(rustix::io::Errno::SRCH);
        self.time + STALE_AFTER < Timestamp::now()
            || (self.hostname == hostname() && Pid::from_raw(self.pid.max(0)).is_some_and(is_dead))
    }
}

fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
